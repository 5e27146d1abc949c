#!/bin/sh
# Creates the user after an installation, and restarts a running broker after an upgrade.
# The .deb passes `configure` and any previous version. The .rpm passes the number of installed versions.
set -e
getent group drave >/dev/null || groupadd --system drave
getent passwd drave >/dev/null ||
  useradd --system --gid drave --home-dir /var/lib/drave --no-create-home --shell /usr/sbin/nologin drave
[ -d /var/lib/drave ] || install -d -o drave -g drave -m 750 /var/lib/drave
# An upgrade keeps the permissions of an existing file, on which the operator's scripts may depend.
config=/etc/drave/node.toml
case $(stat -c '%G %a' "$config" 2>/dev/null) in
  'root 640') chgrp drave "$config" ;;
  *\ 644) echo "drave: all users can read $config. If it contains passwords, run: chgrp drave $config && chmod 640 $config" ;;
esac

case "$1 $2" in
  'configure ' | '1 ') is_new=yes ;;
  configure\ * | [2-9]\ *) is_new= ;;
  *) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  [ -n "$is_new" ] || systemctl try-restart drave.service
fi
# A manual installation takes precedence, so the old version would keep running.
for own in /etc/systemd/system/drave.service /usr/local/bin/drave; do
  [ ! -f "$own" ] || echo "drave: $own overrides the package's file. To use the package, remove it and restart the service"
done
# A broker that starts alone forms a cluster of its own, so the operator starts it.
[ -z "$is_new" ] || echo "drave: look at /etc/drave/node.toml, then: systemctl enable --now drave"
