#!/bin/sh
# Prints the location of the data after a removal. The data and its user are kept, even by a purge.
set -e
case "$1" in
  remove | purge | 0) ;;
  *) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
fi
# After a purge, a new installation may form a new cluster.
[ "$1" != purge ] || rm -rf /var/lib/drave-cluster
if [ -d /var/lib/drave ]; then
  echo "drave: records are kept in /var/lib/drave; delete the directory if you no longer need them"
fi
