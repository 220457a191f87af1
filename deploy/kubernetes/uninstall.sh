#!/bin/sh
# Removes what Weave Net leaves on the nodes and in the Kubernetes API. Run it after deleting the
# manifest or the Helm release. It can safely be run again. It uses your own kubectl credentials, so
# that no pod needs permission to change nodes or other pods.
#
#   uninstall.sh [IMAGE]   IMAGE replaces the image in uninstall.yaml
set -eu
manifest=$(sed "${1:+s|image: .*|image: $1|}" "$(dirname "$0")/uninstall.yaml")

installed=$(kubectl get daemonsets --all-namespaces --selector name=weave-net --output name)
if [ -n "$installed" ]; then
  echo "Weave Net is still installed ($installed); delete its manifest or Helm release first" >&2
  exit 1
fi

# Removes a condition from the status of each object of a kind that has it.
#   remove_condition KIND TYPE [REASON]
remove_condition() {
  is_match="eq .type \"$2\""
  [ $# -eq 2 ] || is_match="and ($is_match) (eq (print .reason) \"$3\")"
  objects=$(kubectl get "$1" --all-namespaces --output go-template --template "
    {{- range \$item := .items}}{{range .status.conditions}}{{if $is_match -}}
    {{\$item.metadata.name}} {{or \$item.metadata.namespace \"default\"}}{{\"\\n\"}}
    {{- end}}{{end}}{{end}}")
  [ -n "$objects" ] || return 0
  echo "$objects" | while read -r name namespace; do
    # An object that has been deleted in the meantime needs no change.
    kubectl patch "$1" "$name" --namespace "$namespace" --subresource status \
      --patch "{\"status\":{\"conditions\":[{\"type\":\"$2\",\"\$patch\":\"delete\"}]}}" && continue
    found=$(kubectl get "$1" "$name" --namespace "$namespace" --ignore-not-found --output name)
    [ -z "$found" ] || exit 1
  done
}

# Clean the API first, so that a node that is down cannot keep it in a false state.
remove_condition pods weave.works/network
remove_condition nodes NetworkUnavailable WeaveIsUp
remove_condition nodes WeaveNetIsolated
kubectl annotate nodes --all weave-net/bridge-address-
kubectl delete endpointslices --all-namespaces --selector endpointslice.kubernetes.io/managed-by=weave-net

# A client-side apply would warn about the ConfigMap, which the nodes created.
printf '%s\n' "$manifest" | kubectl apply --server-side --force-conflicts --filename -
until kubectl rollout status --namespace kube-system daemonset/weave-net-uninstall --timeout 15s 2>/dev/null; do
  # This command ends the script if the cause was not the timeout.
  kubectl get --namespace kube-system daemonset/weave-net-uninstall >/dev/null
  kubectl get pods --namespace kube-system --selector name=weave-net-uninstall --output go-template --template '
    {{- range $pod := .items}}{{$isReady := false}}
    {{- range .status.conditions}}{{if and (eq .type "Ready") (eq .status "True")}}{{$isReady = true}}{{end}}{{end}}
    {{- if not $isReady}}{{range .spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms}}
    {{- range .matchFields}}Waiting for node {{index .values 0}}{{end}}{{end -}}
    ; if it is up, see: kubectl -n kube-system describe pod {{$pod.metadata.name}}{{"\n"}}
    {{- end}}{{end}}'
done
printf '%s\n' "$manifest" | kubectl delete --filename -
# `helm uninstall` keeps the password Secret. A Secret that you supplied has no such label.
kubectl delete secrets --all-namespaces --selector name=weave-net
echo 'Weave Net is uninstalled.'
