defaults:
  probes:
  - {run: reachable 198.51.100.7 22 23 443 5432 8080, prints: 22 443 5432}
  - {run: reachable 203.0.113.7 22 443, prints: ''}
  - {run: ufw status | sed q; systemctl is-enabled ufw, prints: "Status: active\nenabled"}
  - {run: iptables -S INPUT | grep -c ufw; ip6tables -S INPUT | grep -c ufw, prints: "6\n6"}
  - {run: ip6tables -S ufw6-user-input | grep -c 'dport 22 ', prints: '1'}
cases:
- name: a fresh host
  unknown_max: 0
  damages:
  # The poll that follows the start of a watch command may find the first damage.
  - {run: ufw disable, noticed_by: poll}
  - run: ufw disable
  - run: iptables -F
  - run: ip6tables -F INPUT
  - run: iptables -P INPUT ACCEPT
  - run: iptables -I ufw-user-input -p tcp --dport 23 -j ACCEPT
  - run: ufw delete allow 22/tcp; iptables -F; iptables -X
  - run: ufw default allow incoming
  - run: ufw allow 8080/tcp
  - run: ufw delete allow from ::/0 to any port 22 proto tcp
  - run: ufw delete deny from 203.0.113.0/24; ufw deny from 203.0.113.0/24
  - run: systemctl disable ufw
  reboot: true
- name: set up by hand
  before: |
    apt-get install -qq --no-install-recommends ufw
    ufw deny from 203.0.113.9/255.255.255.0
    ufw allow SSH
    ufw allow log 443,80/tcp comment web
    ufw allow from 198.51.100.9/24 to any port 5432 proto tcp
    ufw allow 25/tcp
    ufw --force enable
    iptables -N DOCKER; iptables -A FORWARD -j DOCKER
  expect: same
  kept: |
    iptables -S
    ip6tables -S
    stat -c %y /etc/ufw/*.rules
