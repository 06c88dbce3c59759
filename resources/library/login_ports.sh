# shellcheck shell=sh
# What the firewall kinds share: the ports by which operators and deploys reach the host.

# Prints the TCP ports. sshd may not listen itself, so its files count too.
access_ports() {
  if command -v ss >/dev/null; then
    output_of ss -ltnp | awk '/\("(sshd|mgmt)",/ && $4 !~ /^(127\.|\[::1\])/ { sub(/.*:/, "", $4); print $4 }'
  fi
  [ ! -e /etc/ssh/sshd_config ] || find -L /etc/ssh -type f \( -name sshd_config -o -path '*/sshd_config.d/*.conf' \) -exec awk '
    tolower($1) == "port" { print $2; is_given = 1 } END { if (!is_given) print 22 }' {} +
}

# Prints PORT/PROTOCOL for SSH and for the mesh.
login_ports() {
  access_ports | sed 's|$|/tcp|'
  if command -v ss >/dev/null; then
    output_of ss -lunp | awk '/\("mgmt",/ && $4 !~ /^(127\.|\[::1\])/ { sub(/.*:/, "", $4); print $4 "/udp" }'
  fi
}

refuse_lockout() { fail "it is the last rule that admits port $1, which SSH or the mesh uses: declare another rule for that port first"; }
