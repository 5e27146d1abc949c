#!/bin/sh
# Succeeds only if the cluster confirms that all brokers with an id of REPLICAS or more are drained.
# env: REPLICAS; for a rollback also SERVICE and FIRST_REMOVED_SERVICE, the DNS names of the
#      bootstrap Service and of the Service of broker REPLICAS
unknown=3
verdict=0
status=$(drave cluster status --timeout 15 --output json) || status=
printf '%s\n' "$status" | awk -v first="$REPLICAS" -v unknown="$unknown" '
  /": \[$/ { list = $1 }
  list ~ /"voters"/ && /^ *[0-9]+,?$/ {
    if ($1 + 0 < first) staying++; else { leaving++; removed[$1 + 0] = 1 }
  }
  list ~ /"cordoned"/ && /^ *[0-9]+,?$/ { cordoned[$1 + 0] = 1 }
  /^ *"controller_id": [0-9]/ { has_controller = 1 }
  /^ *"coordinators_under_replicated": 0/ { coordinators_in_sync = 1 }
  /^ *"id":/ { id = $2 + 0; if (id >= first) removed[id] = 1 }
  /^ *"state": "down"/ { down[id] = 1 }
  /^ *"replicas": 0/ { no_partitions[id] = 1 }
  # Every broker has the metadata group. Any other group is a partition or a coordinator group.
  /^ *"groups": [01],/ { no_groups[id] = 1 }
  END {
    # The status is stale without a controller, and filtered if it lists no voters.
    if (!has_controller || staying + leaving == 0) exit unknown
    for (id in removed) {
      # A broker that is down reports no groups, but its replicas would be out of sync.
      empty = no_partitions[id] && (no_groups[id] || down[id] && coordinators_in_sync)
      # Without the cordon of a drain, an empty broker can receive a replica at any time.
      if (empty && cordoned[id]) continue
      print "broker " id " is not drained: drave cluster drain " id
      # A broker that is down can be left over from an earlier scale-down.
      if (down[id]) doubtful = 1; else refused = 1
    }
    if (refused) exit 1
    if (doubtful) exit unknown
    if (leaving >= staying) {
      print "no majority of the voters would remain: drave cluster remove-voter"
      exit 1
    }
  }' || verdict=$?
[ "$verdict" = "$unknown" ] || exit "$verdict"

# A rollback must be able to repair an unavailable cluster, provided that it removes no broker. The
# Service of a broker exists even while its pod does not. getent does not distinguish an unknown
# name from a DNS failure, so a name that exists must resolve alongside it, several times.
removes_no_broker() {
  for _ in 1 2 3; do
    if getent hosts "$FIRST_REMOVED_SERVICE" || ! getent hosts "$SERVICE"; then return 1; fi
  done
}
if [ -n "${FIRST_REMOVED_SERVICE:-}" ] && removes_no_broker >/dev/null; then exit 0; fi
echo "the cluster did not confirm that all brokers with id $REPLICAS or higher are drained"
exit 1
