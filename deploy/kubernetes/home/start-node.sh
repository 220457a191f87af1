#!/bin/sh
# Runs a node's router and restarts it immediately after a crash or a hang, avoiding the kubelet's
# backoff. If the router exits before the pod has ever been ready, or keeps crashing, the script
# exits so that the kubelet reports the failure.
#
#   start-node.sh [OPTION...]   runs weaver with these options
#   start-node.sh uninstall     removes everything from this host
if [ "$1" = uninstall ]; then
  programs=$(dirname "$(readlink -f "$(command -v weaver)")")
  node "$programs/uninstall-node.js" && exec weave reset --force
  exit 1
fi

# Prints the router's user CPU time in hundredths of a second. Source: proc_pid_stat(5).
cpu_time() {
  read -r stat < "/proc/$router/stat" && set -- ${stat##*) } && echo "${12}"
}

# Succeeds if one of the router's threads is runnable or is waiting for the disk.
is_busy() {
  for thread in "/proc/$router/task/"*; do
    read -r stat < "$thread/stat" && case ${stat##*) } in [RD]*) return 0 ;; esac
  done
  return 1
}

# Kills the router if it misses six checks in a row. It responds to a check by deleting a file
# (pod-volume.ts). A busy router may only be starved, so it is spared until it has used ten
# seconds of CPU time without responding. Counting checks ignores any pause of the whole machine.
# The function also returns once the router has exited.
kill_if_hung() {
  missed=0 used_before=0
  while sleep 5 && used=$(cpu_time); do
    if [ -e /run/ready/watchdog ]; then missed=$((missed + 1)); else missed=0 used_before=$used; fi
    true > /run/ready/watchdog
    [ $missed -ge 6 ] || continue
    is_busy && [ $((used - used_before)) -lt 1000 ] && continue
    kill -KILL "$router" && echo 'killed the router, because it has not responded for 30 s'
    return
  done
}

# A stopped process handles SIGTERM only after SIGCONT.
trap 'is_stopping=1; kill $router; kill -CONT $router' TERM INT
trap 'kill -HUP $router' HUP
for _ in 1 2 3 4 5 6 7 8 9; do
  weaver --kubernetes "$@" &
  router=$!
  kill_if_hung 2> /dev/null &
  # A signal interrupts `wait`, so keep waiting until the router has exited.
  until wait $router; code=$?; ! kill -0 $router 2> /dev/null; do :; done
  [ "$is_stopping" ] && exit 0
  # A router that rejects its settings never writes a state. Exit so that its error is the last line
  # in the log.
  { read -r _; read -r _; read -r _; read -r history; } 2> /dev/null < /run/ready/weave
  [ "$history" = was-ready ] || exit $code
done
exit $code
