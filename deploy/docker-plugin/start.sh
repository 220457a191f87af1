#!/bin/sh
# Runs the router as a Docker managed plugin, translating the plugin's settings into options.
set -eu
here=/opt/weave-net/dist
state=/host/var/lib/weave
if [ "${WEAVE_MULTICAST:-}" = 1 ]; then set -- --plugin-v2-multicast "$@"; fi
if [ -n "${IPALLOC_RANGE:-}" ]; then set -- "--ipalloc-range=$IPALLOC_RANGE" "$@"; fi
node $here/deploy/docker-plugin/connect-to-swarm-managers.js $state/weave.sock &
# EXTRA_ARGS is deliberately split on whitespace.
# shellcheck disable=SC2086
exec node $here/router/main.js --plugin-v2 --plugin-mesh-socket= --docker-api= --no-dns --no-expose \
  --proc-path=/host/proc --host-root=/host --db-prefix=$state/weave --socket=$state/weave.sock \
  --status-addr=0.0.0.0:6782 --log-level="${LOG_LEVEL:-info}" "$@" ${EXTRA_ARGS:-}
