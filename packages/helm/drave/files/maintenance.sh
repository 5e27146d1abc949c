#!/bin/sh
# Delays the broker while the value `maintenance` is set, and provides /tmp/recover meanwhile.
# args: the broker's options, none of which contains white space
if [ -e /etc/drave/settings/maintenance ]; then
  # Process 1 ignores signals that it does not handle.
  trap 'exit 0' TERM
  # `kubectl exec` sees neither the options nor the variables that this shell has exported.
  (
    umask 077
    printf '#!/bin/sh -f\n%s\nexec drave recover "$@" %s\n' "$(export -p)" "$*" >/tmp/recover.new
    chmod u+x /tmp/recover.new
    mv /tmp/recover.new /tmp/recover
  )
  echo "maintenance mode: the broker starts after a helm upgrade with --set maintenance=false"
  while [ -e /etc/drave/settings/maintenance ]; do sleep 1; done
  rm -f /tmp/recover
fi
