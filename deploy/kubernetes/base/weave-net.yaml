# Weave Net for Kubernetes. Use this file with kubectl apply -f or as a kustomize base. The router
# is configured with environment variables; see docs/kubernetes.md.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: weave-net
  namespace: kube-system
  labels: { name: weave-net }
---
# The network password. The first node generates it, and reapplying this manifest does not change
# it.
apiVersion: v1
kind: Secret
metadata:
  name: weave-password
  namespace: kube-system
  labels: { name: weave-net }
type: Opaque
---
# The router watches nodes to discover peers and detect removed nodes, and clears its own node's
# NetworkUnavailable condition. It watches pods, namespaces and policies to enforce network
# policies. As a second network, it instead reports the addresses of its node's pods in their
# status.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weave-net
  labels: { name: weave-net }
rules:
  - apiGroups: [""]
    resources: [nodes, pods, namespaces]
    verbs: [get, list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, list, watch]
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies]
    verbs: [get, list, watch]
  # The router does not enforce these kinds. It lists them to warn about them.
  - apiGroups: [policy.networking.k8s.io]
    resources: [adminnetworkpolicies, baselineadminnetworkpolicies]
    verbs: [list]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  - apiGroups: [""]
    resources: [nodes/status]
    verbs: [patch]
  # The router publishes the Services to hosts outside the cluster that have joined the network.
  - apiGroups: [""]
    resources: [services]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weave-net
  labels: { name: weave-net }
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: weave-net
subjects:
  - kind: ServiceAccount
    name: weave-net
    namespace: kube-system
---
# Access to the peer list, which ensures that only one node reclaims a deleted node's addresses.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weave-net
  namespace: kube-system
  labels: { name: weave-net }
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weave-net]
    verbs: [get, create, patch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weave-net
  namespace: kube-system
  labels: { name: weave-net }
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: weave-net
subjects:
  - kind: ServiceAccount
    name: weave-net
    namespace: kube-system
---
# Allows the first node to store the generated password.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weave-password
  namespace: kube-system
  labels: { name: weave-net }
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [weave-password]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weave-password
  namespace: kube-system
  labels: { name: weave-net }
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: weave-password
subjects:
  - kind: ServiceAccount
    name: weave-net
    namespace: kube-system
---
# Allows a router to make way for its successor during an update, without evicting other pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weave-rollout
  namespace: kube-system
  labels: { name: weave-net }
rules:
  - apiGroups: [""]
    resources: [pods/status]
    verbs: [patch]
  - apiGroups: [apps]
    resources: [daemonsets]
    resourceNames: [weave-net]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weave-rollout
  namespace: kube-system
  labels: { name: weave-net }
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: weave-rollout
subjects:
  - kind: ServiceAccount
    name: weave-net
    namespace: kube-system
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weave-net
  namespace: kube-system
  labels: { name: weave-net }
spec:
  minReadySeconds: 5
  selector:
    matchLabels: { name: weave-net }
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      # The new pod starts alongside the old one and takes over from it. Do not declare any ports
      # below, because two pods on one node cannot both claim the same host port.
      maxSurge: 1
      maxUnavailable: 0
  template:
    metadata:
      labels: { name: weave-net, weave-net/exclusive: "true" }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "6782" }
    spec:
      hostNetwork: true
      # Use the node's resolver, because cluster DNS does not work until this network is up.
      dnsPolicy: Default
      priorityClassName: system-node-critical
      serviceAccountName: weave-net
      terminationGracePeriodSeconds: 30
      nodeSelector: { kubernetes.io/os: linux }
      # Skip virtual-kubelet and Fargate nodes, which cannot run DaemonSets.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - { key: type, operator: NotIn, values: [virtual-kubelet] }
                  - { key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate] }
        # Keeps a new pod pending until the running router has checked that the node has room for it.
        # Without this rule, the scheduler would evict other pods from a full node.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { weave-net/exclusive: "true" }
      tolerations:
        - { effect: NoSchedule, operator: Exists }
        - { effect: NoExecute, operator: Exists }
      containers:
        - name: weave
          image: weave-net:3.0.0
          env:
            - name: HOSTNAME
              valueFrom:
                fieldRef: { apiVersion: v1, fieldPath: spec.nodeName }
            - name: POD_NAME
              valueFrom:
                fieldRef: { apiVersion: v1, fieldPath: metadata.name }
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: { apiVersion: v1, fieldPath: metadata.namespace }
            # Set EXPECT_NPC to "0" to disable network policy enforcement.
            - { name: EXPECT_NPC, value: "1" }
            # The Secret from which to read the password if it was still empty when the pod started.
            - { name: PASSWORD_SECRET, value: kube-system/weave-password/password }
            - name: WEAVE_PASSWORD
              valueFrom:
                secretKeyRef: { name: weave-password, key: password, optional: true }
          # There is deliberately no livenessProbe, because restarting a slow router would not help;
          # /livez is available if you want one. The probes are specific to this pod, because two
          # pods share the host's addresses during an update. The startup probe runs often, since a
          # rollout waits for it.
          startupProbe:
            exec: &ready
              command:
                - sh
                - -c
                - |
                  { read -r until; read -r state; } 2> /dev/null < /run/ready/weave
                  read -r now _ < /proc/uptime
                  test "$state" = ok && test "${now%.*}" -gt "$until" && state="the router does not respond"
                  echo "${state:-the router has not started yet}"; test "$state" = ok
            periodSeconds: 1
            timeoutSeconds: 5
            # Effectively unlimited.
            failureThreshold: 2147483647
          readinessProbe:
            exec: *ready
            periodSeconds: 10
            timeoutSeconds: 5
          resources:
            requests: { cpu: 50m, memory: 160Mi }
          securityContext:
            # Required for access to /proc/sys/net, /dev/net/tun and the pods' network namespaces.
            privileged: true
          volumeMounts:
            - { name: state, mountPath: /weavedb }
            - { name: run, mountPath: /run/weave }
            - { name: ready, mountPath: /run/ready }
            - { name: cni-bin, mountPath: /host/opt/cni/bin }
            - { name: cni-conf, mountPath: /host/etc/cni/net.d }
            - { name: machine-id, mountPath: /host/etc/machine-id, readOnly: true }
            # Gives access to the pods' namespaces, and to the host's files for testing the CNI
            # plugin before it is installed. /run/netns is not mounted, because that needs a shared
            # mount, which containerised nodes do not have.
            - { name: proc, mountPath: /host/proc }
      volumes:
        - name: ready
          emptyDir: { medium: Memory, sizeLimit: 64Ki }
        - name: state
          hostPath: { path: /var/lib/weave, type: DirectoryOrCreate }
        - name: run
          hostPath: { path: /run/weave, type: DirectoryOrCreate }
        - name: cni-bin
          hostPath: { path: /opt/cni/bin, type: DirectoryOrCreate }
        - name: cni-conf
          hostPath: { path: /etc/cni/net.d, type: DirectoryOrCreate }
        - name: machine-id
          # Hosts without systemd may lack this file. The peer name is then derived from the
          # hardware and host name.
          hostPath: { path: /etc/machine-id, type: FileOrCreate }
        - name: proc
          hostPath: { path: /proc, type: Directory }
---
# All nodes share one service account, so this policy restricts each router to its own node.
# Admission policies require Kubernetes 1.30 or later. On older versions, use the Helm chart.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: weave-net-own-node
  labels: { name: weave-net }
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [nodes/status]
  matchConditions:
    - name: token-of-weave-net
      expression: request.userInfo.username == 'system:serviceaccount:kube-system:weave-net'
  validations:
    - expression: >-
        request.userInfo.extra[?'authentication.kubernetes.io/node-name'][0].orValue('') ==
        object.metadata.name
      message: weave-net may change the status of its own node only
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: weave-net-own-node
  labels: { name: weave-net }
spec:
  policyName: weave-net-own-node
  validationActions: [Deny]
---
# Restricts the weave-rollout Role to the Weave Net pods of the router's own node, and to the three
# fields that an update needs.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: weave-net-own-pods
  labels: { name: weave-net }
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [pods/status]
  matchConditions:
    - name: token-of-weave-net
      expression: request.userInfo.username == 'system:serviceaccount:kube-system:weave-net'
  validations:
    # A pending DaemonSet pod names its node in its node affinity.
    - expression: >-
        object.spec.?serviceAccountName.orValue('') == 'weave-net' &&
        request.userInfo.extra[?'authentication.kubernetes.io/node-name'][0].orValue('') ==
        (has(object.spec.nodeName) ? object.spec.nodeName :
        object.spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution
        .nodeSelectorTerms[0].matchFields[0].values[0])
      message: weave-net may change only the Weave Net pods of its own node
    - expression: >-
        [object, oldObject].all(pod,
        dyn(pod.metadata).all(key, key in ['labels', 'managedFields'] ||
        dyn(object.metadata)[?key] == dyn(oldObject.metadata)[?key]) &&
        pod.metadata.?labels.orValue({}).all(key, key == 'weave-net/exclusive' ||
        object.metadata.?labels[?key] == oldObject.metadata.?labels[?key]))
      message: weave-net may change no metadata of its pods except the label weave-net/exclusive
    - expression: >-
        [object, oldObject].all(pod,
        dyn(pod.status).all(key, key in ['conditions', 'nominatedNodeName'] ||
        dyn(object.status)[?key] == dyn(oldObject.status)[?key])) &&
        (object.status.?nominatedNodeName == oldObject.status.?nominatedNodeName ||
        object.status.?nominatedNodeName ==
        request.userInfo.extra[?'authentication.kubernetes.io/node-name'][0]) &&
        object.status.?conditions.orValue([]).all(c, c.type == 'Ready' && c.status == 'False' ||
        c in oldObject.status.?conditions.orValue([])) &&
        oldObject.status.?conditions.orValue([]).all(c, c.type == 'Ready' ||
        c in object.status.?conditions.orValue([]))
      message: weave-net may only nominate its pods for its own node, or mark them as not ready
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: weave-net-own-pods
  labels: { name: weave-net }
spec:
  policyName: weave-net-own-pods
  validationActions: [Deny]
