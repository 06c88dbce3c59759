# shellcheck shell=bash
# The example on a fresh host, and its repairs.
apt-get update -qq
present=$(version ca-certificates | wc -w)
rm -rf /etc/apt/keyrings
example
before=$(settings)
plan "plan: $((5 - present)) would change, $present ok" 'source is missing; key is missing; pin is missing'
is "$(settings)" "$before"
(umask 077 && apply "$((5 - present)) changed")
is "$(version webd)" 2.0
cmp /etc/apt/keyrings/mgmt-maker.gpg "$WWW/maker.gpg"
apt_is_content

start_service
# shellcheck disable=SC2034 # The condition that `eventually` evaluates reads $right.
right=$(settings) process=$(systemctl show -p MainPID webd)
repaired() {
  eval "$1"
  eventually '[[ $(settings) == "$right" ]] && converged'
}
# shellcheck disable=SC2164 # common.sh sets -e, and its trap reports the failure.
cd /etc/apt
repaired 'rm keyrings/mgmt-maker.gpg'
repaired "cat $WWW/other.gpg >>keyrings/mgmt-maker.gpg"
repaired 'chown daemon keyrings/mgmt-maker.gpg'
repaired 'rm preferences.d/*'
repaired 'sed -i s/stable/beta/ sources.list.d/*'
systemctl stop www.socket
repaired 'rm sources.list.d/*'
systemctl start www.socket
echo "deb $SERVER/debian stable main" >sources.list.d/again.list
eventually 'grep -q "^# deb" sources.list.d/again.list && converged'
is "$(version webd) $(systemctl show -p MainPID webd)" "2.0 $process"

sed -i 's/version 2\.\*/version 3.*/' /etc/mgmt/graph.d/site.yaml
eventually '[[ $(version webd) == 3.0 ]] && converged'
apt_is_content
