# What the tests of programs share. They run in an empty folder of their own, with BOOTSTRAP and DRAVE set.
set -euo pipefail
# shellcheck source=../cluster.sh
source "$(dirname "$0")/../../cluster.sh"
export DRAVE_BOOTSTRAP=$BOOTSTRAP
installed=${DRAVE_PROGRAMS_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/drave/programs-installed}
run_id=$(date +%s)
declare -A pids=()

# Starts a program in the background, as NAME, with its output in NAME.log.
start() { # NAME COMMAND...
  "${@:2}" >>"$1.log" 2>&1 &
  pids[$1]=$!
}
# Ends programs started as NAME, with the signal KILL by default, and waits until they are gone.
end() { # [-SIGNAL] NAME...
  local signal=-KILL name
  case $1 in -*) signal=$1; shift ;; esac
  for name; do kill "$signal" "${pids[$name]}" 2>/dev/null || true; done
  for name; do wait "${pids[$name]}" 2>/dev/null || true; unset "pids[$name]"; done
}
trap '[ ${#pids[@]} = 0 ] || end "${!pids[@]}"; [ -z "${data:-}" ] || cp "$data/node-1/log" broker.log' EXIT

say() { echo "$(date +%T) $*"; }
fail() {
  say "FAILED: $*" >&2
  tail -n 5 ./*.log 2>/dev/null | cut -c1-300 >&2
  exit 1
}
# Waits until the command succeeds; after SECONDS the test has failed.
await() { # SECONDS COMMAND...
  local until=$((SECONDS + $1))
  until "${@:2}"; do
    [ "$SECONDS" -lt "$until" ] || fail "not within $1 s: ${*:2}"
    sleep 0.5
  done
}
# A Java program of NAME/pom.xml and NAME/*.java.
java_of() { # NAME [OPTION...] CLASS ARGUMENT...
  exec java -Xmx"${HEAP:-256m}" -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dorg.slf4j.simpleLogger.defaultLogLevel="${LEVEL:-warn}" \
    -Dorg.slf4j.simpleLogger.showDateTime=true -Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS \
    -cp "$installed/$1/classes:$installed/$1/libs/*" "${@:2}"
}
# Prints the committed records of a topic, in order within each partition.
committed() { # TOPIC FORMAT
  # Unless it was read to its end, which takes longer while a broker is down.
  until "$DRAVE" consume "$1" --from-beginning --committed-only --timeout-ms 1500 -f "$2" >committed; do sleep 1; done
  cat committed
}
# Waits until a topic has this many committed records; three minutes without one more are too long.
reaches() { # TOPIC COUNT
  local count
  count=$("$DRAVE" consume "$1" --from-beginning --committed-only --timeout 180 --timeout-ms 180000 --max-messages "$2" -f '.\n' | wc -l)
  [ "$count" = "$2" ] || fail "$1 has $count committed records, not $2"
}
# Prints a port that nobody listens on.
free_port() {
  local port
  while port=$((10000 + RANDOM % 20000)); (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do :; done
  echo "$port"
}
