protocol: 1
summary: keeps a self-signed TLS certificate and its private key
notes: |
  Creates the key if it is missing, and signs the certificate again if it is missing, belongs to another key, lacks one of
  `domains`, or expires within `renew_days`. An existing key is kept, whatever its type. An existing certificate keeps its
  subject, its other names and its extensions: to drop a name, remove the file. Give the resource a `notify` edge to the service
  that uses the certificate.

  A certificate that an authority has issued is never replaced or removed. So a self-signed certificate can serve until the
  real one is copied over it. Use `mgmt pause` while a slow command writes one of the files in place.

  Such a copy, and each later renewal, counts as a change and notifies the service. For that, each repair by root notes a checksum in
  /var/lib/mgmt-certificates. A certificate that has needed no repair yet has none: reload its service yourself.

  An issued certificate that expires within `renew_days` is a warning. One that has expired, or lacks one of `domains`, fails.
  Neither blocks or notifies the service, which may have other sites. One that does not match the key blocks it.

  Symbolic links, keys with a passphrase, and files with both a certificate and a key are not replaced either. A file
  that openssl cannot read is kept beside the new one, as `NAME.~1~`. Missing directories are created. Needs OpenSSL 3.
example: |
  resources:
    certificate:
    - path: /etc/ssl/shop.crt
      key: /etc/ssl/private/shop.key
      domains: [shop.example.com, 192.0.2.7]
parameters:
  path:
    type: path
    doc: The certificate, in PEM format. All users may read a new one.
    required: true
    key: true
  key:
    type: path
    doc: The private key, in PEM format. Each certificate needs its own.
    required: true
    compare: script
  domains:
    type: set
    doc: The host names and IP addresses for which it is valid. A name may start with `*.`.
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
    doc: How many days before its end the certificate is renewed, or an issued one is warned of. Less than `days`.
    default: 30
    compare: script
  key_type:
    type: [ec, rsa]
    doc: The type of a new key, P-256 or RSA with 3072 bits.
    default: ec
    compare: never
  key_owner:
    type: text
    doc: The owner of the key, by name or number. A new key otherwise belongs to root.
    match: '[A-Za-z0-9_][A-Za-z0-9_.@-]*'
  key_group:
    type: text
    doc: The group of the key, by name or number.
    match: '[A-Za-z0-9_][A-Za-z0-9_.@-]*'
  key_mode:
    type: text
    doc: The permission bits of the key as four digits. A new key otherwise gets 0600.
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
