#!/bin/sh
# Runs the router of a node. After a crash it is back at once; the kubelet would wait longer each time. A
# router that isn't ready when it ends, or ends again and again, is left to the kubelet, which shows it.
#
#   start-node.sh [OPTION...]   options of weaver
#   start-node.sh uninstall     removes everything from this host
if [ "$1" = uninstall ]; then
  programs=$(dirname "$(readlink -f "$(command -v weaver)")")
  node "$programs/uninstall-node.js" && exec weave reset --force
  exit 1
fi
trap 'is_told=1; kill $!' TERM INT
trap 'kill -HUP $!' HUP
for _ in 1 2 3 4 5 6 7 8 9; do
  weaver --kubernetes "$@" &
  # A signal ends only the wait.
  until wait $!; code=$?; ! kill -0 $! 2> /dev/null; do :; done
  [ "$is_told" ] && exit 0
  # A router that refuses its settings has no state; its own words are the last in the log.
  { read -r _; read -r state; } 2> /dev/null < /run/ready/weave
  [ "$state" = ok ] || exit $code
done
exit $code
