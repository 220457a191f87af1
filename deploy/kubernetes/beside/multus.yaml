# For clusters with Multus. Pods request the second network with the annotation
# k8s.v1.cni.cncf.io/networks: default/weave. Apply this file after weave-beside.yaml.
apiVersion: k8s.cni.cncf.io/v1
kind: NetworkAttachmentDefinition
metadata:
  name: weave
  namespace: default
  labels: { name: weave-net }
spec:
  # The primary network provides the gateway and default route. Multicast is routed to this network.
  config: |
    {
      "cniVersion": "1.0.0",
      "name": "weave",
      "type": "weave-net",
      "capabilities": { "ips": true, "mac": true },
      "ipam": { "routes": [{ "dst": "224.0.0.0/4" }] }
    }
