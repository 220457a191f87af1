#!/bin/sh
# Runs a node's router and restarts it immediately after a crash, avoiding the kubelet's backoff. If
# the router exits before it is ready, or keeps crashing, the script exits so that the kubelet
# reports the failure.
#
#   start-node.sh [OPTION...]   runs weaver with these options
#   start-node.sh uninstall     removes everything from this host
if [ "$1" = uninstall ]; then
  programs=$(dirname "$(readlink -f "$(command -v weaver)")")
  node "$programs/uninstall-node.js" && exec weave reset --force
  exit 1
fi
trap 'is_stopping=1; kill $!' TERM INT
trap 'kill -HUP $!' HUP
for _ in 1 2 3 4 5 6 7 8 9; do
  weaver --kubernetes "$@" &
  # A signal interrupts `wait`, so keep waiting until the router has exited.
  until wait $!; code=$?; ! kill -0 $! 2> /dev/null; do :; done
  [ "$is_stopping" ] && exit 0
  # A router that rejects its settings never writes a state. Exit so that its error is the last line
  # in the log.
  { read -r _; read -r state; } 2> /dev/null < /run/ready/weave
  [ "$state" = ok ] || exit $code
done
exit $code
