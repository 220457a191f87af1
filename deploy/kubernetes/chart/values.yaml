# These values are validated against values.schema.json.
image:
  repository: weave-net
  tag: 3.0.0
  # Always, IfNotPresent or Never. Leave empty to use the Kubernetes default.
  pullPolicy: ""
# Secrets with the credentials of a private registry, such as [{name: NAME}].
imagePullSecrets: []
# The Secret that holds the network password. With `create`, the chart creates it and the first node
# generates the password. Set `create` to false to use your own Secret.
passwordSecret:
  name: weave-password
  key: password
  create: true
# Environment variables for the router, as strings. See docs/kubernetes.md.
env: {}
# Run as a second network, which gives an additional interface to the pods that request it. See
# docs/second-network.md.
secondNetwork: false
# Enforce network policies.
policies: true
resources:
  requests: { cpu: 50m, memory: 100Mi }
podAnnotations: {}
# The nodes that run Weave Net. Pods on other nodes cannot use this network.
nodeSelector: { kubernetes.io/os: linux }
tolerations:
  - { effect: NoSchedule, operator: Exists }
  - { effect: NoExecute, operator: Exists }
# Skip virtual-kubelet and Fargate nodes, which cannot run DaemonSets.
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            - { key: type, operator: NotIn, values: [virtual-kubelet] }
            - { key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate] }
# The container runtime's CNI plugin and configuration directories. With containerd, they are
# detected automatically.
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
