#!/bin/sh
# Weave Net 2 manifests run this script. It exists only to report that they are out of date.
cat >&2 <<'TEXT'
This is Weave Net 3, but its DaemonSet still has settings of version 2, so new pods would get no network.
Apply the manifests of version 3 as docs/migration.md says. If they have been applied, the old settings were
merged with them: delete the DaemonSet without its pods, and apply the manifests again.
  kubectl -n kube-system delete daemonset weave-net --cascade=orphan
TEXT
exit 1
