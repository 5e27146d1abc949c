# The cluster launcher of the shell suites.
# shellcheck shell=bash disable=SC2034

# Starts brokers on free ports, which are removed when the script exits. DRAVE_* variables configure
# them. Sets `bootstrap`, `data`, and `port` to the client port of broker 1.
temporary_cluster() { # BROKERS
  local json
  json=$("$DRAVE" up --temporary --detach --owner $$ --nodes "$1") || return
  [[ $json =~ \"data\":\"([^\"]+) ]] && data=${BASH_REMATCH[1]}
  [[ $json =~ \"bootstrap_servers\":\"([^:]+:([0-9]+)[^\"]*) ]] && bootstrap=${BASH_REMATCH[1]} port=${BASH_REMATCH[2]}
}
