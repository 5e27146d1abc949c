#!/bin/sh
# The driver for a broker in a systemd unit. It needs ssh without a prompt, as root or with sudo.
# usage: ssh.sh VERB ID HOST
set -euf
verb=$1 host=$3
# Names come from the cluster, and reach ssh's ProxyCommand, systemctl's patterns and a root shell.
for text in "$@" "${DRIVER_NAME:-}" "${DRIVER_PORT:-}" "${DRIVER_SECONDS:-}" "${DRIVER_TIME:-}" ${DRIVER_PEERS:-}; do
  case $text in -* | *[!A-Za-z0-9_.:@%/-]*) printf 'invalid host or unit name: %s\n' "$text" >&2 && exit 1 ;; esac
done

script() {
  echo "verb='$verb' name='${DRIVER_NAME:-}' port='${DRIVER_PORT:-0}' peers='${DRIVER_PEERS:-}'"
  echo "seconds='${DRIVER_SECONDS:-120}' began='${DRIVER_TIME:-0}' benchmark_boot='$(cat /proc/sys/kernel/random/boot_id)'"
  cat <<'REMOTE'
set -eu
unit=${name:-drave}
fail() { echo "$*" >&2; exit 1; }
properties=$(systemctl show "${unit%.service}.service")
property() { printf '%s\n' "$properties" | sed -En "s/^($1)=(.)/\2/p"; }
unit=$(property Id) group=$(property ControlGroup)
table=drave_durability_$(printf %s "$unit" | tr -c A-Za-z0-9 _)
export unit table
# The main process can be a wrapper, so faults apply to the whole control group.
pids() { [ -z "$group" ] || find "/sys/fs/cgroup$group" "/sys/fs/cgroup/systemd$group" -name cgroup.procs -exec cat {} + 2>/dev/null || :; }
# The unit's rows of /proc/net/tcp: the local address and port, the remote ones, and the state.
sockets() {
  { for pid in $(pids); do find "/proc/$pid/fd" -lname 'socket:*' -printf '%l\n' || :; done; cat /proc/net/tcp*; } 2>/dev/null |
    awk 'NF == 1 {own[$1]} ("socket:[" $10 "]") in own {print $2, $3, $4}' | tr : ' '
}
peer_addresses() { for peer in $peers; do getent ahosts "$peer" | awk '/STREAM/ {print $1}'; done; }
# Brokers and controllers can use a network that is not advertised. Outgoing connections reveal it.
dialed_addresses() {
  sockets | awk '$5 == "0A" {listens[$2]} $5 != "0A" && $1 "" != $3 {port[NR] = $2; to[NR] = $3}
    END {for (row in to) if (!(port[row] in listens)) print to[row]}' | sort -u |
    sed -E 's/^0{16}FFFF0000//; s/^(..)(..)(..)(..)$/0x\4 0x\3 0x\2 0x\1/' | while read -r a b c d; do
      if [ "$b" ]; then printf '%d.%d.%d.%d\n' "$a" "$b" "$c" "$d"; else echo "$a" | sed -E 's/(..)(..)(..)(..)/\4\3:\2\1:/g; s/:$//'; fi
    done
}
unit_user() { id -u "$(property User)" 2>/dev/null || echo 0; }
user_pids() { grep -ls "^Uid:.$(unit_user)[^0-9]" /proc/[0-9]*/status | cut -d / -f 3; }
is_benchmark_machine() { [ "$(cat /proc/sys/kernel/random/boot_id)" = "$benchmark_boot" ]; }
# Prints why a fault is unsupported, or nothing.
obstacle() {
  case $1 in
  kill | stop)
    if [ "$(property Transient)" = yes ]; then echo "$unit is transient, so it cannot be started again"
    elif property 'RequiredBy|BoundBy|ConsistsOf' | xargs -r systemctl is-active -- | grep -qx active; then echo "other units would stop with $unit"; fi ;;
  isolate | cut)
    if [ "$1" = cut ] && is_benchmark_machine; then echo "the benchmark runs on this machine, and would be cut off too"
    elif ! grep -q cgroup2 /proc/mounts; then echo "systemd's IP filter needs cgroup v2"
    elif [ "$(property 'IPAddressAllow|IPAddressDeny')" ]; then echo "$unit already has an IP filter"
    elif [ "$(property NeedDaemonReload)" = yes ]; then echo "$unit has changed on disk: run systemctl daemon-reload"; fi ;;
  mute)
    if ! nft list tables >/dev/null 2>&1; then echo "the machine lacks nftables"
    elif [ "$(unit_user)" = 0 ]; then echo "$unit has no static user other than root"
    elif user_pids | grep -qvxF "$(pids)"; then echo "other processes run as the user of $unit"; fi ;;
  reset)
    if is_benchmark_machine; then echo "the benchmark runs on this machine"
    elif systemd-detect-virt -qc || [ ! -w /proc/sysrq-trigger ]; then echo "the machine is a container, or has no /proc/sysrq-trigger"
    elif peer_addresses | grep -qxF "$(hostname -I | tr ' ' '\n')"; then echo "another broker runs on this machine"
    elif [ "$(property UnitFileState)" != enabled ]; then echo "$unit would not start at boot: run systemctl enable $unit"; fi ;;
  esac
}

case $verb in
check)
  [ "$(pids)" ] || fail "$unit is not running: start it, or name the broker's unit with --driver-name"
  hex=$(printf %04X "$port") listeners=$(sockets | awk '$5 == "0A" {print $2}')
  # Behind NAT, nothing on the machine listens on the advertised port. The user must name the unit.
  echo "$listeners" | grep -qx "$hex" || { [ "$name" ] && [ "$listeners" ] && ! grep -q ":$hex 0*:0000 0A" /proc/net/tcp*; } ||
    fail "$unit does not listen on port $port: name the broker's machine with --driver-host, and its unit with --driver-name"
  echo "name=$unit"
  for fault in kill stop pause isolate cut mute reset; do reason=$(obstacle $fault) && echo "$fault${reason:+: $reason}"; done
  exit ;;
# With RemainAfterExit, a unit stays active without processes.
kill | stop | reset | start) timer=start repair='
  if [ "$(systemctl show -p SubState "$unit")" = SubState=exited ]; then job=restart; else job=start; fi
  systemctl --no-block "$job" "$unit"' ;;
pause | resume) timer=resume repair='systemctl kill -s CONT "$unit" || systemctl --no-block start "$unit"' ;;
# The reserved address 192.0.2.99 marks the driver's filter. The filter is opened first, because
# removing its settings may leave it attached.
isolate | cut | mute | heal) timer=heal repair='folder="/run/systemd/system.control/$unit.d"
  ! nft list table inet "$table" >/dev/null 2>&1 || nft delete table inet "$table"
  grep -qsF =192.0.2.99/32 "$folder/50-IPAddressDeny.conf" || exit 0
  systemctl set-property --runtime "$unit" IPAddressAllow=any
  rm "$folder/50-IPAddressAllow.conf" "$folder/50-IPAddressDeny.conf"
  rmdir --ignore-fail-on-non-empty "$folder"
  systemctl daemon-reload' ;;
*) fail "unknown verb: $verb" ;;
esac
timer=drave-durability-$timer-$(echo "${unit%.service}" | tr @ _)
disarm() { [ ! -e "/run/systemd/transient/$timer.timer" ] || systemctl stop "$timer.timer"; }
arm() { disarm; systemd-run -q --collect --unit="$timer.service" --description="$timer" --on-active="$1" ${3:+"$3"} --timer-property=AccuracySec=10ms --setenv=unit="$unit" --setenv=table="$table" sh -ec "$2"; }
# An interrupted ssh leaves its command running, and the repair must not overtake it.
exec 9>/run/drave-durability.lock && flock 9
reason=$(obstacle "$verb")
[ -z "$reason" ] || fail "$reason"
case $verb in kill | stop | pause | isolate | cut | mute) arm "$seconds" "$repair" ;; esac
case $verb in
kill)
  victims=$(pids)
  [ "$victims" ] || fail "$unit is not running"
  # A process may have exited already. Until all have, systemd would ignore a start.
  echo "$victims" | while read -r pid; do kill -s KILL "$pid" || :; done
  for pid in $victims; do timeout 60 tail -f -s 0.1 --pid="$pid" /dev/null; done ;;
stop) systemctl stop "$unit" ;;
pause) systemctl kill -s STOP "$unit" ;;
# The filter applies only to the unit's sockets, so ssh and the firewall are unaffected.
isolate) systemctl set-property --runtime "$unit" "IPAddressDeny=192.0.2.99 $({ peer_addresses; dialed_addresses; } | xargs)" ;;
cut) systemctl set-property --runtime "$unit" "IPAddressDeny=192.0.2.99 $(peer_addresses | xargs)" ;;
# systemd's filter has no direction. This table applies only to the sockets of the unit's user.
mute)
  user=$(unit_user)
  { echo "table inet $table { chain output { type filter hook output priority 0;"
    for address in $(peer_addresses); do
      case $address in *:*) echo "meta skuid $user ip6 daddr $address drop" ;; *) echo "meta skuid $user ip daddr $address drop" ;; esac
    done
    printf '}\n}\n'; } | nft -f - ;;
# The delay lets ssh return. Several machines reset at the same moment, or after 15 s if a clock is wrong.
reset)
  reset='echo b >/proc/sysrq-trigger'
  if [ "$began" = 0 ]; then arm 1s "$reset"; else arm 15s "$reset" "--on-calendar=@$((began + 10))"; fi ;;
*) sh -ec "$repair"; disarm ;;
esac
REMOTE
}

# A repair waits for a machine that is unreachable, for which ssh exits with status 255.
deadline=$(($(date +%s) + 260))
until script | ssh -T -o BatchMode=yes -o ConnectTimeout=20 -o ServerAliveInterval=5 -o ServerAliveCountMax=4 -o ControlMaster=no \
  -o ClearAllForwardings=yes -o RemoteCommand=none -- "$host" "sh -c '[ \$(id -u) = 0 ] && exec sh; exec sudo -n sh'"; do
  case $?:$verb in
  255:start | 255:resume | 255:heal) [ "$(date +%s)" -lt $deadline ] && sleep 2 && continue ;;
  255:check) echo "ssh $host must work without a prompt: edit ~/.ssh/config, or use --driver-host 'USER@{host}'" >&2 ;;
  esac
  exit 1
done
