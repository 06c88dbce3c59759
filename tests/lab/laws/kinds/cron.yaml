packages: [cron]
prepare: printf 'MAILTO=ops\n@yearly echo other\n' | crontab -
shell: |
  units=/etc/systemd/system
  timer() {
    test -e $units/mgmt-it.timer -o -e $units/mgmt-it.service -o -L $units/timers.target.wants/mgmt-it.timer || echo none
    systemctl is-active mgmt-it.timer
    systemctl is-enabled mgmt-it.timer 2>/dev/null | grep -x enabled
    systemctl show -P TimersCalendar mgmt-it.timer | grep -oP 'OnCalendar=\K[^;]*'
  }
defaults:
  declare: {schedule: 30 2 * * *, cmd: echo own}
  judge: timer
  kept: crontab -l | grep -E 'ops|other'
  # The units are written, and then the timer cannot start.
  obstacle: mkdir $units/mgmt-it.timer.d; printf '[Unit]\nAssertPathExists=/run/mended\n' >$units/mgmt-it.timer.d/a.conf
  recovery: touch /run/mended
cases:
- name: a timer
  prints: active enabled *-*-* 02:30:00
  probes: [{run: systemctl cat mgmt-it.service | grep -c 'ExecStart.*echo own', prints: '1'}]
  spellings: [{schedule: 30 02 * * *, accuracy: 1}]
  states:
  - declare: {schedule: '*/20 8,9 * * mon-fri', persistent: true, delay: 90, user: nobody}
    judge: timer; systemctl show -p Persistent,RandomizedDelayUSec,User mgmt-it.{timer,service} | sort
    prints: active enabled Mon..Fri *-*-* 08,09:00,20,40:00 Persistent=yes RandomizedDelayUSec=1min 30s User=nobody
  - {declare: {schedule: '@reboot', cmd: touch /run/booted}, judge: timer; test -e /run/booted && echo ran, prints: inactive enabled}
  damages:
  - systemctl stop mgmt-it.timer
  - systemctl disable mgmt-it.timer
  - rm $units/timers.target.wants/mgmt-it.timer
  - rm $units/mgmt-it.timer
  - sed -i s/02:30/03:30/ $units/mgmt-it.timer; systemctl daemon-reload
  - sed -i s/echo/true/ $units/mgmt-it.service; systemctl daemon-reload
  absent: {prints: none inactive}
  pruned: {prints: none inactive}
- name: the job runs as under cron
  declare: {schedule: '*-*-* *:*:0/2', cmd: 'echo "$(id -un) $HOME $(pwd) $SHELL 100%" >>/run/ticks'}
  judge: uniq /run/ticks
  prints: root /root /root /bin/sh 100%
  except: {rest: Each run of the job is an event., going_back: The judge reads what the job has written.}
  pruned: {judge: timer, prints: none inactive}
- name: the job reads /etc/environment, and leaves its background process running
  before: echo WORD=inherited >>/etc/environment
  declare: {cmd: '(sleep 0.5; echo first $WORD >/run/said) &'}
  judge: rm -f /run/said; systemctl start mgmt-it 2>/dev/null && sleep 1.5 && cat /run/said
  prints: first inherited
  states: [{declare: {cmd: echo second >/run/said}, prints: second}]
  reboot: true
  except: {rest: Each run of the job is an event., interruption: The judge starts the job without its timer.}
  pruned: {judge: timer, prints: none inactive}
- name: an entry in a crontab
  declare: {crontab: true}
  judge: crontab -l | grep -vE 'ops|other'
  prints: '# mgmt it 30 2 * * * echo own'
  states: [{declare: {schedule: '@daily', crontab_env: [A=1]}, prints: '# mgmt it A=1 @daily echo own'}]
  damages: [crontab -l | sed s/^30/40/ | crontab -, crontab -r]
  absent: {prints: ''}
  obstacle: null
  tools: [crontab]
  pruned: {prints: ''}
- name: a wrong schedule leaves the old timer
  before: "apply 'cron: [{name: it, schedule: daily, cmd: echo}]'"
  declare: {schedule: whenever}
  expect: failure
  run_says: whenever
  prints: active enabled *-*-* 00:00:00
- name: an unknown user
  declare: {user: stranger}
  expect: failure
  run_says: user stranger does not exist
  prints: none inactive
- name: an equal line in the crontab
  before: (printf '30  2 * * *\techo own\n'; crontab -l) | crontab -
  declare: {crontab: true}
  plan_says: without its marker
  judge: crontab -l
  prints: '# mgmt it 30 2 * * * echo own MAILTO=ops @yearly echo other'
  damages: [crontab -l | grep -v own | crontab -, crontab -l | grep -v mgmt | crontab -]
  obstacle: null
  tools: [crontab]
  except: {pruning: 'A pruned entry comes back at the end, and the judge sees the order.'}
- name: a job that Ansible wrote is shared
  before: "(crontab -l; printf '#Ansible: it\\n30 2 * * * echo own\\n') | crontab -"
  declare: {crontab: true}
  judge: crontab -l | grep -vE 'ops|other'
  prints: '# mgmt it #Ansible: it 30 2 * * * echo own'
  damages: [crontab -l | sed s/^30/40/ | crontab -]
  obstacle: null
  tools: [crontab]
  except: {pruning: The case of a plain entry covers it.}
- name: the same command in another place is reported and kept
  before: echo '0 3 * * * root echo  own >/dev/null 2>&1' >/etc/cron.d/old
  expect: warning
  plan_says: also runs from /etc/cron.d/old
  run_says: also runs from /etc/cron.d/old
  prints: active enabled *-*-* 02:30:00
  kept: cat /etc/cron.d/old
