#!/bin/sh
# After the files are there: makes the user and, after an upgrade, has a broker that runs go on with the new program.
# The .deb passes `configure` and the version before, if any; the .rpm how many versions are installed.
set -e
getent group drave >/dev/null || groupadd --system drave
getent passwd drave >/dev/null ||
  useradd --system --gid drave --home-dir /var/lib/drave --no-create-home --shell /usr/sbin/nologin drave
[ -d /var/lib/drave ] || install -d -o drave -g drave -m 750 /var/lib/drave

case "$1 $2" in
  'configure ' | '1 ') is_new=yes ;;
  configure\ * | [2-9]\ *) is_new= ;;
  *) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  [ -n "$is_new" ] || systemctl try-restart drave.service
fi
# What was installed by hand comes first, so the earlier program would run on unnoticed.
for own in /etc/systemd/system/drave.service /usr/local/bin/drave; do
  [ ! -f "$own" ] || echo "drave: $own is used in the place of the package's; to change over, remove it and restart the service"
done
# A broker that starts alone forms a cluster of its own, so it does not start before somebody has seen its settings.
[ -z "$is_new" ] || echo "drave: look at /etc/drave/node.toml, then: systemctl enable --now drave"
