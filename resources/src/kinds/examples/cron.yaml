# Example: run a job every 15 minutes
resources:
  cron:
  - name: sync-reports
    schedule: '*/15 * * * *'
    cmd: rsync -a /srv/reports/ /mnt/archive/reports/
---
# Example: spread a daily job across many hosts
resources:
  cron:
  - name: upload-logs
    schedule: '@daily'
    cmd: /usr/local/bin/upload-logs
    delay: 2h                    # each run starts up to two hours late
---
# Example: use a crontab, so that cron mails the output
resources:
  cron:
  - name: disk-report
    schedule: 0 7 * * mon
    cmd: df -h
    crontab: true
    crontab_env: [MAILTO=ops@example.com]
