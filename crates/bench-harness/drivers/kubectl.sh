#!/bin/sh
# The Kubernetes driver of `drave bench durability`. DRIVER_NAME is [NAMESPACE/]POD, whose default
# container runs the broker. DRIVER_STATE is "replace:CONTEXT" if the pod may be deleted, and
# otherwise "keep:CONTEXT". The context is kept because the user may switch it during a run.
# shellcheck disable=SC2016 # for Go templates, and for the shell in the pod
set -euf
verb=$1 id=$2 host=$3 name=${DRIVER_NAME:-}
state=${DRIVER_STATE:-keep:$(kubectl config current-context 2>/dev/null || true)}
advice="check kubectl's context (${state#*:}), or name the pod of broker $id with --driver-name $id=NAMESPACE/POD"
fail() { printf '%s\n' "$*" >&2 && exit 1; }
kube() { kubectl --context="${state#*:}" --namespace="$(printf %s "$name" | sed -n 's,/.*,,p')" "$@"; }
get() { kube get "pod/${name#*/}" --output "go-template=$1"; }
delete() { [ "${state%%:*}" = replace ] && kube delete "pod/${name#*/}" --timeout=240s; }
# Runs a script in the pod. A broker holds a lock file in each data directory: $data has lines of
# "PID DIRECTORY".
inside() {
  kube exec "pod/${name#*/}" -- sh -c 'cd /proc; data=$(for pid in $(grep -lsE "^(drave|java|kafka)" [0-9]*/comm); do
    ls -l "${pid%/*}/fd" | sed -nE "s,.* -> (/.*)/(LOCK|\.?lock)$,${pid%/*} \1,p"; done); pid=${data%% *}; '"$1" sh "${DRIVER_SECONDS:-120}"
}

# Prints the pods that a connection to the broker reaches. Names count only through their
# addresses, because another Kubernetes cluster can have the same names.
find_pods() {
  name=$(printf %s "$host" | sed -nE 's,.*\.([a-z0-9-]+)\.svc(\..*)?$,\1/,p')
  set -- get pods,services --output 'go-template={{range .items}}{{$it := .}}{{if eq .kind "Pod"}}{{if eq .status.phase "Running"}}
    pod {{.metadata.namespace}}/{{.metadata.name}} {{.status.hostIP}}{{if not .spec.hostNetwork}}{{range .status.podIPs}} {{.ip}}{{end}}{{end}}{{range .spec.containers}}{{range .env}}{{if eq .name "OUTSIDE_HOST"}}
    pod {{$it.metadata.namespace}}/{{$it.metadata.name}} {{or .value ""}}{{end}}{{end}}{{end}}{{end}}
    {{else}}{{with .spec.selector}}{{with $pod := index . "statefulset.kubernetes.io/pod-name"}}{{range $it.spec.ports}}
    service {{$it.metadata.namespace}}/{{$pod}} {{.port}} {{or .nodePort 0}}{{range $it.spec.clusterIPs}} {{.}}{{end}}
    {{- range $it.status.loadBalancer.ingress}} {{or .ip .hostname}}{{end}}{{end}}{{end}}{{end}}{{end}}{{end}}'
  rows=$([ -z "$name" ] && kube "$@" --all-namespaces 2>/dev/null) || rows=$(kube "$@") || fail "cannot list the pods and services: $advice"
  printf '%s\n' "$rows" | ID=$id TARGETS="$host $(getent ahosts -- "$host" || true)" awk '
    BEGIN { split(ENVIRON["TARGETS"], list); for (i in list) if (list[i] !~ /^(localhost|127\..*|::1)$/) targets[list[i]] }
    $1 == "pod" { gsub(/[{]id[}]/, ENVIRON["ID"]); if ($3 in targets) on_node[$2] }
    $1 == "service" && $4 == ENVIRON["DRIVER_PORT"] && $2 in on_node { print $2 }
    $1 == "pod" || $3 == ENVIRON["DRIVER_PORT"] { for (i = 4; i <= NF; i++) if ($i in targets) print $2 }' | sort -u
}

check() {
  [ -n "$name" ] || name=$(find_pods)
  [ "$(printf %s "$name" | wc -w)" = 1 ] || fail "no single pod serves $host:${DRIVER_PORT:-}: $advice"
  facts=$(get '{{.metadata.namespace}} {{.spec.restartPolicy}} {{range .metadata.ownerReferences}}{{if .controller}}{{.kind}}{{end}}{{end}}') ||
    fail "cannot read pod $name: $advice"
  name=${facts%% *}/${name#*/}
  data=$(inside 'echo "$data"') || fail "cannot run sh in pod $name, which needs the permission to create pods/exec: $advice"
  [ "$(echo "$data" | cut -d ' ' -f 1 | sort -u | wc -w)" = 1 ] || fail "pod $name does not run exactly one broker: $advice"
  other=$(inside 'tr "\0" " " <"$pid/cmdline"' | sed -nE 's/.* --node-id ([0-9]+) .*/\1/p')
  [ "${other:-$id}" = "$id" ] || fail "pod $name runs broker $other: $advice"
  claims=$(get '{{range $v := .spec.volumes}}{{range $.spec.containers}}{{range .volumeMounts}}{{if eq .name $v.name}}
    {{- if $v.persistentVolumeClaim}}claim{{else}}other{{end}} {{println .mountPath}}{{end}}{{end}}{{end}}{{end}}' | sed 's,/*$,,')
  mounts=$(inside 'echo "$data" | while read -r _ path; do df -P "$path" | sed -n "2s/.*% *//p"; done')
  no_kill='' no_stop='' no_pause=''
  for mount in ${mounts:-/}; do
    [ "$(printf '%s\n' "$claims" | grep -xF -e "claim $mount" -e "other $mount" | sort -u)" = "claim $mount" ] ||
      no_stop="the data of pod $name is not in a PersistentVolumeClaim"
    printf '%s\n' "$claims" | grep -qxF -e "claim $mount" -e "other $mount" || no_kill="the data of pod $name is not in a volume"
  done
  case $facts in *' StatefulSet' | *' StrimziPodSet') ;; *) no_stop="no StatefulSet would recreate pod $name" ;; esac
  case $facts in *' Always '*) ;; *) no_kill="the restartPolicy of pod $name is not Always" ;; esac
  kube auth can-i --quiet delete "pod/${name#*/}" || no_stop="you lack the permission to delete pod $name"
  [ "${data%% *}" != 1 ] || { no_pause="the broker is process 1 of pod $name, which ignores this signal: set shareProcessNamespace" && no_kill=$no_pause; }
  [ -n "$no_stop" ] || state=replace:${state#*:}
  printf '%s\n' "name=$name" "state=$state" "kill${no_kill:+: $no_kill}" "stop${no_stop:+: $no_stop}" "pause${no_pause:+: $no_pause}" \
    "reset: a pod shares the page cache of its node"
  printf '%s: a NetworkPolicy does not reliably interrupt open connections\n' isolate cut mute
}

# Kubernetes restarts a killed broker at once, but delays later restarts by 10 to 300 s
# (CrashLoopBackOff). Replacing the pod ends the delay.
start() {
  deadline=$(($(date +%s) + 280))
  while [ "$(date +%s)" -lt "$deadline" ]; do
    status=$(get '{{if .metadata.deletionTimestamp}}gone{{else}}{{range .status.containerStatuses}}
      {{- if and .restartCount (not .state.running)}}delayed{{end}}{{end}}{{end}}') || status=gone
    if [ "$status" != gone ] && inside '[ -n "$pid" ]'; then return; fi
    case $status in delayed*) if delete; then state=keep:${state#*:}; fi ;; esac
    sleep 1
  done
  fail "the broker in pod $name did not start: see kubectl describe pod"
}

case $verb in
  check | start) "$verb" ;;
  # The container may exit, and kill this shell, before the shell returns.
  kill) inside 'kill -KILL "$pid"' || [ $? = 137 ] ;;
  stop) delete || fail "cannot delete pod $name" ;;
  pause) inside 'kill -STOP "$pid" || exit
    (for _ in $(seq "$1"); do sleep 1; grep -q "^State:.[TD]" "$pid/status" || break; done; kill -CONT "$pid") </dev/null >/dev/null 2>&1 &' ;;
  # A liveness probe may have restarted the container.
  resume) inside 'kill -CONT "$pid"' || { start && inside 'kill -CONT "$pid"'; } ;;
  *) fail "the kubectl driver does not support $verb" ;;
esac
