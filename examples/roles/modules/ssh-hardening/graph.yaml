# Strict settings for the SSH server and client. This module replaces the client's configuration file.
values:
  port: 22
  revoked_keys: []
  # Settings for both the server and the client.
  both:
    Ciphers: chacha20-poly1305@openssh.com,aes256-gcm@openssh.com,aes128-gcm@openssh.com,aes256-ctr,aes192-ctr,aes128-ctr
    MACs: hmac-sha2-512-etm@openssh.com,hmac-sha2-256-etm@openssh.com,umac-128-etm@openssh.com,hmac-sha2-512,hmac-sha2-256
    KexAlgorithms: sntrup761x25519-sha512@openssh.com,curve25519-sha256@libssh.org,diffie-hellman-group-exchange-sha256
    AddressFamily: inet
    HostbasedAuthentication: no
    PasswordAuthentication: no
    GSSAPIAuthentication: no
    Compression: no
  server:
    PermitRootLogin: no
    StrictModes: yes
    SyslogFacility: AUTH
    LogLevel: VERBOSE
    LoginGraceTime: 30s
    MaxAuthTries: 2
    MaxSessions: 10
    MaxStartups: '10:30:100'
    AuthenticationMethods: publickey
    PubkeyAuthentication: yes
    UsePAM: yes
    RevokedKeys: /etc/ssh/revoked_keys
    IgnoreRhosts: yes
    IgnoreUserKnownHosts: yes
    PermitEmptyPasswords: no
    KbdInteractiveAuthentication: no
    KerberosAuthentication: no
    KerberosOrLocalPasswd: no
    KerberosTicketCleanup: yes
    GSSAPICleanupCredentials: yes
    TCPKeepAlive: no
    ClientAliveInterval: 300
    ClientAliveCountMax: 3
    UseDNS: no
    PermitUserEnvironment: no
    PermitTunnel: no
    AllowTcpForwarding: no
    AllowAgentForwarding: no
    GatewayPorts: no
    X11Forwarding: no
    X11UseLocalhost: yes
    PrintMotd: no
    PrintLastLog: no
    Banner: none
    DebianBanner: no
  client:
    BatchMode: no
    CheckHostIP: yes
    StrictHostKeyChecking: ask
    ForwardAgent: no
    ForwardX11: no
    GSSAPIDelegateCredentials: no
    Tunnel: no
    PermitLocalCommand: no

resources:
  pkg:
  - name: openssh-server
  - name: openssh-client

  file:
  - path: /etc/ssh/revoked_keys
    content: "{{ revoked_keys|join('\n') }}"
    mode: '0600'
    notify:
    - svc[ssh.socket]
    - svc[ssh]
  # The single-item loop passes the settings as `own`, so both files can share one template.
  # sshd uses the first value that it reads, so this drop-in overrides the packaged file and later drop-ins.
  - for: "own in [server]"
    path: /etc/ssh/sshd_config.d/00-hardening.conf
    template: settings.j2
    mode: '0600'
    # Validates the new file (%) first, because a mistake could lock you out.
    # `sshd -t` needs /run/sshd, which systemd removes whenever the service stops.
    check: sh -c 'mkdir -p /run/sshd && sshd -t -f "$0"' %
    after:
    - pkg[openssh-server]
    notify:
    - svc[ssh.socket]
    - svc[ssh]
  - for: "own in [client]"
    path: /etc/ssh/ssh_config
    template: settings.j2
    mode: '0644'
    check: ssh -G -F % localhost
    after:
    - pkg[openssh-client]

  line:
  - name: no dynamic motd
    path: /etc/pam.d/sshd
    match: '^session.*pam_motd'
    state: absent
    after:
    - pkg[openssh-server]

  exec:
  - name: no short primes
    cmd: awk '$5 >= 2048' moduli > moduli.new && test -s moduli.new && mv moduli.new moduli
    shell: sh
    cwd: /etc/ssh
    # The command runs only if the file contains a prime shorter than 2048 bits.
    ifcmd: awk '$1 !~ /^#/ && $5 < 2048 { found = 1 } END { exit !found }' /etc/ssh/moduli
    after:
    - pkg[openssh-server]
    notify:
    - svc[ssh.socket]
    - svc[ssh]

  svc:
  # An active ssh.socket overrides the configured port. The socket is stopped only after all settings pass validation,
  # so that a mistake cannot lock you out.
  - name: ssh.socket
    state: stopped
    startup: disabled
    notify:
    - svc[ssh]
  - name: ssh
    state: running
    startup: enabled
    # A socket-activated sshd exits on reload. Open sessions survive a restart.
    refresh: restart
