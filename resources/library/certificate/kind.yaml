protocol: 1
summary: manages a self-signed TLS certificate and its private key
notes: |
  mgmt creates the key and parent directories if they are missing. It signs a new certificate if the current one is
  missing, does not match the key, lacks one of `domains`, or expires within `renew_days`. Use `notify` to reload the
  service that uses the certificate.

  An existing key is kept, even if it does not match `key_type`. Renewal preserves the certificate's subject and
  extensions, and any names that are not in `domains`. To drop a name, remove it from `domains` and delete the
  certificate file.

  ## CA-issued certificates

  mgmt never replaces or removes a certificate issued by a certificate authority (CA), so you can start with a
  self-signed certificate and copy the real one over it later. mgmt may mistake a half-written certificate or key for a
  broken one and replace it, so run `mgmt pause` before a slow copy or download.

  When you install or renew a CA-issued certificate, mgmt notifies the services in `notify`. To detect the new
  certificate, mgmt compares it with a checksum in /var/lib/mgmt-certificates. mgmt first saves that checksum when it
  creates or repairs the certificate or key as root. Until then, mgmt cannot detect a new certificate, so reload the
  service yourself.

  mgmt warns if a CA-issued certificate expires within `renew_days`. The resource fails if the certificate has expired
  or lacks one of `domains`. Despite this failure, mgmt still applies a dependent service, because that service may host
  other websites. mgmt does not notify the service. However, if the key does not match the certificate, the service is
  blocked (not applied).

  ## Limits and requirements

  mgmt never overwrites a symlink, a passphrase-protected key, or a file that contains both a certificate and a key. A
  certificate or key file that openssl cannot read is backed up as `NAME.~1~` and replaced. OpenSSL must be version 3.
example: |
  resources:
    certificate:
    - path: /etc/ssl/shop.crt
      key: /etc/ssl/private/shop.key
      domains: [shop.example.com, 192.0.2.7]
parameters:
  path:
    type: path
    doc: The certificate, in PEM format. Created world-readable.
    required: true
    key: true
  key:
    type: path
    doc: The private key, in PEM format. Each certificate needs its own key.
    required: true
    compare: script
  domains:
    type: set
    doc: The hostnames and IP addresses that the certificate covers. A name may start with `*.`.
    required: true
    match: '(\*\.)?[A-Za-z0-9_:][A-Za-z0-9_.:-]*'
    compare: subset
  state:
    type: [exists, absent]
    doc: Whether the certificate exists. The key is never removed.
    default: exists
  days:
    type: days
    doc: The lifetime of a new certificate.
    default: 365
    compare: never
  renew_days:
    type: days
    doc: How many days before expiry to renew, or to warn about a CA-issued certificate. Must be less than `days`.
    default: 30
    compare: script
  key_type:
    type: [ec, rsa]
    doc: The type of a new key, P-256 or 3072-bit RSA.
    default: ec
    compare: never
  key_owner:
    type: text
    doc: The key's owner, by name or UID. New keys default to root.
    match: '[^\x00-\x20:+-][^\x00-\x1f:]*'
  key_group:
    type: text
    doc: The key's group, by name or GID.
    match: '[^\x00-\x20:+-][^\x00-\x1f:]*'
  key_mode:
    type: text
    doc: The key's permissions, as four octal digits. New keys default to 0600.
    match: '0[0-7]{3}'
needs:
  programs: [openssl]
  users: [$p_key_owner]
  groups: [$p_key_group]
owns: [$p_path, $p_key]
watch:
  paths: [$p_path, $p_key]
  poll: 3600
predict: true
