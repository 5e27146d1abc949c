#!/bin/sh
# Stops the broker before a removal, but not before an upgrade.
# The .deb passes `remove` or `upgrade`; the .rpm how many versions stay.
set -e
case "$1" in
  remove | 0) ;;
  *) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
  systemctl --no-reload disable --now drave.service
fi
