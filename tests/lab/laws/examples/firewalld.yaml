root: large
defaults:
  probes:
  - {run: reachable 198.51.100.7 23 80 5432 8080, prints: 80 5432}
  - {run: reachable 203.0.113.7 80 5432, prints: '80'}
  - {run: "grep -oE 'http|5432|8080' /etc/firewalld/zones/public.xml | xargs", prints: http 5432}
cases:
- name: a fresh host
  damages:
  # The poll that follows the start of a watch command may find the first damage.
  - {run: firewall-cmd --remove-service=http, noticed_by: poll}
  - run: firewall-cmd --remove-service=http
  - run: firewall-cmd --permanent --remove-service=http
  - run: firewall-cmd --add-port=8000-8100/tcp
  - run: systemctl stop firewalld
  reboot: true
- name: set up by hand
  before: |
    apt-get install -qq --no-install-recommends firewalld nftables netbase
    systemctl start firewalld; until firewall-cmd --state; do systemctl is-active firewalld; done
    firewall-cmd --add-rich-rule='rule family="ipv4" source address="198.51.100.9/24" port protocol="tcp" port="5432" accept'
    firewall-cmd --runtime-to-permanent
    firewall-cmd --add-service=http --add-service=smtp
  changes: ['firewalld_rule[web]']
  kept: |
    firewall-cmd --list-all
    systemctl show -p MainPID firewalld
