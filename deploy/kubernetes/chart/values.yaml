# values.schema.json checks these values.
image:
  repository: weave-net
  tag: 3.0.0
  # Always, IfNotPresent or Never; empty: as Kubernetes chooses.
  pullPolicy: ""
# Secrets with the credentials of a private registry, such as [{name: NAME}].
imagePullSecrets: []
# Secret with the encryption password. With `create` the release has one, which the first node fills in;
# to use a secret of your own, set it to false.
passwordSecret:
  name: weave-password
  key: password
  create: true
# Environment variables of the router as strings, see docs/kubernetes.md.
env: {}
# The cluster has another network, and pods that ask for it get an interface on this one, too: see
# docs/second-network.md.
secondNetwork: false
# Enforce network policies.
policies: true
resources:
  requests: { cpu: 50m, memory: 100Mi }
podAnnotations: {}
# The nodes with this network. Pods on others have none.
nodeSelector: { kubernetes.io/os: linux }
tolerations:
  - { effect: NoSchedule, operator: Exists }
  - { effect: NoExecute, operator: Exists }
# Not on nodes that are services of a cloud: there are no DaemonSets.
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            - { key: type, operator: NotIn, values: [virtual-kubelet] }
            - { key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate] }
# Where the container runtime looks for CNI plugins and their configuration. containerd is asked for it.
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
