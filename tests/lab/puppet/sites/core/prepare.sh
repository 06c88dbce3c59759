# shellcheck shell=sh
# What the host has before the site is applied.
mkdir -p /srv/old/directory /srv/old/tree/sub /srv/old/purged/sub /srv/old/shallow/sub
cd /srv/old || exit
for file in kept gone tree/sub/x purged/stray purged/sub/stray purged/a.keep shallow/near shallow/sub/far; do
  echo old >"$file"
done
ln -s kept link
printf 'First yes\n#Port 22\nGone 1\nLast yes\n' >lines
printf '; about\n[look]\n  colour=blue\n' >app.ini
useradd old -G audio
printf '[Service]\nExecStart=/bin/true\n' >/lib/systemd/system/unwanted.service
# Puppet puts the job of a user into the crontab of root if cron is installed in the same run.
apt-get install -qy cron
