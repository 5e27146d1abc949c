#!/bin/sh
# The Docker and Podman driver of `drave bench durability`. DRIVER_NAME is a container.
# DRIVER_STATE is its id, followed by "NETWORK,FLAG,..." for reconnecting each of its networks.
# shellcheck disable=SC2016 # for Go templates, and for the shell in the container
set -euf
verb=$1 id=$2 host=$3 state=${DRIVER_STATE:-${DRIVER_NAME:-}}
container=${state%% *} networks=${state#"${state%% *}"}
fail() { printf '%s\n' "$*" >&2 && exit 1; }
engine=$(command -v docker || command -v podman) || fail "neither docker nor podman is installed"
inspect() { "$engine" container inspect --format "$1" -- "$container"; }
resolve() { getent ahosts -- "$1" | awk '{ print $1 }' | grep . || printf '%s\n' "$1"; }
connected() { inspect '{{range $n, $_ := .NetworkSettings.Networks}}{{println $n}}{{end}}' | grep -qxF -- "$1"; }

# Prints the containers that a connection to the broker reaches. Names count only through their
# addresses, because a local container can have the name or the port of a remote broker.
find_containers() {
  case $engine in
    *docker) url=$("$engine" context inspect --format '{{.Endpoints.docker.Host}}' 2>/dev/null) || url=${DOCKER_HOST:-} ;;
    *) url=${CONTAINER_HOST:-${CONTAINER_CONNECTION:+ssh://}} ;;
  esac
  case $url in
    tcp:* | ssh:*) here='' machine=$(resolve "$(printf %s "$url" | sed -E 's,^.*(//|@),,; s,(:[0-9]+)?(/.*)?$,,; s,[][],,g')") ;;
    *) here=1 machine=$(hostname -I 2>/dev/null) || true ;;
  esac
  running=$("$engine" ps --quiet) || fail "cannot list the containers: check your access to $engine"
  # shellcheck disable=SC2086 # a list of ids
  [ -z "$running" ] || "$engine" container inspect --format '{{$id := .ID}}{{range .NetworkSettings.Networks}}
    {{$id}} own {{.IPAddress}} {{.GlobalIPv6Address}}{{end}}{{range $bindings := .NetworkSettings.Ports}}{{range $bindings}}
    {{$id}} {{.HostPort}} {{.HostIP}}{{end}}{{end}}' $running |
    TARGETS=$(resolve "$host") MACHINE=$machine awk -v here="$here" '
      BEGIN { split(ENVIRON["TARGETS"], targets); split(ENVIRON["MACHINE"], list); for (i in list) machine[list[i]] }
      { for (i in targets) {
          to = targets[i]; on_machine = to in machine || here && to ~ /^(127\.[0-9.]+|::1)$/
          if ($2 == "own" && here && (to == $3 || to == $4)) print $1
          if ($2 == ENVIRON["DRIVER_PORT"] && on_machine && (to == $3 || $3 ~ /^(0\.0\.0\.0|::)?$/)) print $1
      } }' | sort -u
}

check() {
  advice="name the container of broker $id with --driver-name $id=CONTAINER"
  [ -n "$container" ] || container=$(find_containers)
  [ "$(printf %s "$container" | wc -w)" = 1 ] || fail "no single container of $engine serves $host:${DRIVER_PORT:-}: $advice"
  [ "$(inspect '{{.State.Status}}')" = running ] || fail "container $container is not running: $advice"
  name=$(inspect '{{.Name}}') && name=${name#/} container=$(inspect '{{.ID}}')
  # A broker holds a lock file in each data directory. Each line is "PID FILE_SYSTEM".
  data=$("$engine" exec "$container" sh -c 'cd /proc; for pid in $(grep -lsE "^(drave|java|kafka)" [0-9]*/comm); do
    ls -l "${pid%/*}/fd" | sed -nE "s,.* -> (/.*)/(LOCK|\.?lock)$,\1,p" |
      while read -r path; do echo "${pid%/*} $(stat -f -c %T "$path")"; done; done') || data=
  brokers=$(echo "$data" | cut -d ' ' -f 1 | sort -u | wc -w)
  [ "$brokers" = 1 ] || [ "$brokers${DRIVER_NAME:+ named}" = "0 named" ] || fail "found $brokers brokers in container $name: $advice"
  settings=$(inspect '{{json .Config}} {{json .HostConfig}} {{range .NetworkSettings.Networks}}{{json .IPAMConfig}}{{end}}')
  other=$(printf %s "$settings" | sed -nE 's/.*"(KAFKA|KAFKA_CFG|DRAVE)_(NODE|BROKER)_ID=([0-9]+)".*/\3/p')
  [ "${other:-$id}" = "$id" ] || fail "container $name runs broker $other: $advice"
  no_restart='' no_isolate=''
  case $data in
    '') no_restart="cannot find the data directory in container $name, so a restart might delete it" ;;
    *tmpfs* | *ramfs*) no_restart="container $name keeps its data in memory" ;;
  esac
  case $settings in *'"AutoRemove":true'* | *'"com.docker.swarm.task.id"'*) no_restart="container $name is removed when it stops (--rm or Swarm)" ;; esac

  state=$container
  for word in $(inspect '{{range $n, $_ := .NetworkSettings.Networks}} {{$n}} --ip={{json .IPAddress}} --ip6={{json .GlobalIPv6Address}}
    {{range .Aliases}} --alias={{json .}}{{end}}{{range .Links}} --link={{json .}}{{end}}{{if .DriverOpts}} ?{{end}}{{end}}' | sed -E 's/="([^" ]*)"/=\1/g'); do
    case $word in
      *[!A-Za-z0-9_.:/=-]*) no_isolate="the network options of container $name could not be restored" ;;
      *= | "--alias=$(printf %.12s "$container")") ;;
      # A dynamic address stays dynamic: a fixed one could be taken when the container next starts.
      --ip*) if printf %s "$settings" | grep -qwF -- "${word#*=}"; then state=$state,$word; fi ;;
      --*) state=$state,$word ;;
      *) state="$state $word" ;;
    esac
  done
  case $(inspect '{{.HostConfig.NetworkMode}}') in
    host | none | *:* | slirp4netns | pasta) no_isolate="container $name has no network that can be disconnected" ;;
  esac
  printf '%s\n' "name=$name" "state=$state" isolates-clients "kill${no_restart:+: $no_restart}" "stop${no_restart:+: $no_restart}" pause \
    "isolate${no_isolate:+: $no_isolate}" "cut: a container is disconnected from all its peers or from none" \
    "mute: a container is disconnected in both directions" "reset: a container shares the page cache of its host"
}

case $verb in
  check) check ;;
  kill | pause) "$engine" "$verb" -- "$container" ;;
  stop) "$engine" stop -t 60 -- "$container" ;;
  start) [ "$(inspect '{{.State.Status}}')" = running ] || "$engine" start -- "$container" ;;
  resume) [ "$(inspect '{{.State.Paused}}')" = false ] || "$engine" unpause -- "$container" ;;
  isolate) for network in ${networks:?DRIVER_STATE has none}; do "$engine" network disconnect -- "${network%%,*}" "$container"; done ;;
  heal)
    for network in ${networks:?DRIVER_STATE has none}; do
      # shellcheck disable=SC2046 # the network and its flags
      connected "${network%%,*}" || "$engine" network connect $(echo "$network" | tr , ' ') "$container"
    done
    ;;
  *) fail "the docker driver does not support $verb" ;;
esac
