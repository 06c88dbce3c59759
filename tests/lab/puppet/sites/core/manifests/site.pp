# Every type that mgmt has a kind for, and one that only a module knows. prepare.sh makes the host that it starts from.
node default {
  include profile::files
  include profile::accounts
  include profile::edits
  include profile::daemon
  include profile::settings
}
