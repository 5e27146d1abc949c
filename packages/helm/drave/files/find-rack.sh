#!/bin/sh
# Writes the value of a label of the pod's node to /tmp/rack.
# env: LABEL; NODE; RACK, the pod's own label of that name, if Kubernetes has copied it from the node
if [ -z "$RACK" ]; then
  api=/var/run/drave/api
  # The header comes from standard input, so that the token is not in the process list.
  object=$(printf 'Authorization: Bearer %s\n' "$(cat "$api/token")" |
    curl --silent --show-error --fail --noproxy '*' --max-time 30 --cacert "$api/ca.crt" \
      --header @- "https://kubernetes.default.svc/api/v1/nodes/$NODE?pretty=true") || {
    echo "cannot read node $NODE: the service account needs permission to get nodes" >&2
    exit 1
  }
  RACK=$(printf '%s\n' "$object" | awk -F '"' -v label="$LABEL" '
    /^    "labels": [{]$/ { inside = 1 }
    /^    [}]/ { inside = 0 }
    inside && $2 == label { print $4 }')
fi
if [ -z "$RACK" ]; then
  echo "node $NODE has no label $LABEL: label the node, or change rack.nodeLabel" >&2
  exit 1
fi
echo "$RACK" >/tmp/rack
