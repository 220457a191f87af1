# These values are validated against values.schema.json, which rejects unknown keys.

# Set this to false to render nothing. A parent chart can use it as the dependency's condition.
enabled: true
# Values that are shared with a parent chart. Other keys under `global` are ignored.
global:
  # Takes precedence over image.registry.
  imageRegistry: ""
  # Used in addition to imagePullSecrets.
  imagePullSecrets: []

image:
  # If set, this replaces the registry host in `repository`, or is added in front of it.
  registry: ""
  repository: weave-net
  tag: 3.0.0-rc.5
  # A digest such as sha256:HEX. It takes precedence over the tag.
  digest: ""
  # Always, IfNotPresent or Never. Leave empty to use the Kubernetes default.
  pullPolicy: ""
# Secrets with the credentials of a private registry, such as [NAME] or [{name: NAME}].
imagePullSecrets: []

# The Secret that holds the network password. With `create`, the chart creates it and the first node
# generates the password. Set `create` to false to use your own Secret.
passwordSecret:
  name: weave-password
  key: password
  create: true
# Environment variables for the router, such as {WEAVE_MTU: 1300}. See docs/kubernetes.md.
env: {}
# Other environment variables, in the format of a container's `env` list.
extraEnv: []
# Additional options for the router, such as [--log-level=debug].
extraArgs: []
# Run as a second network, which gives an additional interface to the pods that request it. See
# docs/kubernetes-policies.md.
secondNetwork: false
# Enforce network policies.
policies: true
# The container runtime's CNI plugin and configuration directories. With containerd, they are
# detected automatically.
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d

metrics:
  # Serve Prometheus metrics on every node.
  enabled: true
  port: 6782
  # Whether the pods have prometheus.io annotations. By default, they do unless the PodMonitor is
  # enabled.
  scrapeAnnotations: null
  # The next two objects need the Prometheus operator's CRDs. Most installations only select objects
  # with a certain label, such as {release: kube-prometheus-stack}. An empty namespace means the
  # namespace of Weave Net.
  podMonitor:
    enabled: false
    namespace: ""
    labels: {}
    annotations: {}
    interval: ""
    scrapeTimeout: ""
    relabelings: []
    metricRelabelings: []
  # The alerting rules in monitoring/alerts.yaml.
  prometheusRule:
    enabled: false
    namespace: ""
    labels: {}
    annotations: {}
  # A ConfigMap with monitoring/dashboard.json. Grafana's sidecar finds it by its label.
  dashboard:
    enabled: false
    namespace: ""
    labels: { grafana_dashboard: "1" }
    annotations: {}

# Either value renames the objects, and fullnameOverride takes precedence. The pods keep the label
# `name: weave-net`. Choose the name and the namespace before you install, and don't change them.
nameOverride: ""
fullnameOverride: ""
namespaceOverride: ""
# Labels for all objects and pods, and annotations for all objects.
commonLabels: {}
commonAnnotations: {}
# Labels and annotations for the pods only.
podLabels: {}
podAnnotations: {}
serviceAccount:
  # Set this to false to use your own ServiceAccount. The chart still grants it the permissions.
  create: true
  # Defaults to the name of the DaemonSet.
  name: ""
  labels: {}
  annotations: {}

# The DaemonSet's update strategy. By default, the new pod starts alongside the old one, on one node
# at a time. See "Upgrade" in docs/kubernetes.md.
# With maxSurge 0, another pending pod can take the old pod's resources on a full node. The new
# Weave Net pod then preempts a pod.
updateStrategy: {}
minReadySeconds: 5
revisionHistoryLimit: null
priorityClassName: system-node-critical
terminationGracePeriodSeconds: 30
resources:
  requests: { cpu: 50m, memory: 160Mi }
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
# Use the node's resolver, because cluster DNS does not work until this network is up.
dnsPolicy: Default
podSecurityContext: {}
# The router must be privileged to access /proc/sys/net, /dev/net/tun and the pods' network
# namespaces.
securityContext:
  privileged: true
# Additions to the pod, in the format of the corresponding Kubernetes fields.
extraVolumes: []
extraVolumeMounts: []
extraInitContainers: []
