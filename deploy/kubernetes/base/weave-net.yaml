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
# The router watches nodes to discover peers and detect removed nodes, and sets its own node's
# two network conditions. It watches pods, namespaces and policies to enforce network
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
  # `weave npc explain` lists these kinds to find the pods behind a Service's address.
  - apiGroups: [""]
    resources: [services]
    verbs: [list]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs]
    verbs: [list]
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
          image: weave-net:3.0.0-rc.5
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
          # The container restarts a hung router itself. A livenessProbe would also fail whenever the
          # node or its runtime is slow. The probes are specific to this pod, because two pods share
          # the host's addresses during an update. The startup probe runs often, since a rollout
          # waits for it.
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
# RBAC cannot restrict fields, and all nodes share one service account. This policy restricts each
# router to its own node, and to the fields that it writes.
# Admission policies require Kubernetes 1.30 or later. On older versions, use the Helm chart.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: weave-net
  labels: { name: weave-net }
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [nodes/status, pods/status, events]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [configmaps, secrets]
        resourceNames: [weave-net, weave-password]
  matchConditions:
    - name: token-of-weave-net
      expression: request.userInfo.username == 'system:serviceaccount:kube-system:weave-net'
  variables:
    - name: node
      expression: request.userInfo.?extra[?'authentication.kubernetes.io/node-name'][0].orValue('')
    - name: nodeUid
      expression: request.userInfo.?extra[?'authentication.kubernetes.io/node-uid'][0].orValue('')
    - name: new
      expression: "object == null ? dyn(oldObject) : dyn(object)"
    - name: old
      expression: "oldObject == null ? dyn({}) : dyn(oldObject)"
    - name: kind
      expression: >-
        request.resource.resource == 'pods' && request.namespace == 'kube-system' &&
        variables.new.spec.?serviceAccountName.orValue('') == 'weave-net' ?
        'router pods' : request.resource.resource
    # The fields that a router may change in each kind of object.
    - name: writable
      expression: >-
        {
          'nodes': ['annotation weave-net/bridge-address', 'condition NetworkUnavailable=False',
            'condition WeaveNetIsolated=True', 'condition WeaveNetIsolated=False'],
          'router pods': ['label weave-net/exclusive', 'status nominatedNodeName',
            'condition Ready=False'],
          'configmaps': ['annotation kube-peers.weave.works/*', 'annotation weave-net/*',
            'data more-peers'],
          'secrets': ['data password', 'annotation weave-net/rotation']
        }[?variables.kind].orValue([])
    # The new and the old values of the fields, except for conditions.
    - name: values
      expression: >-
        [variables.new, variables.old].map(o, {
          'label': dyn(o.?metadata.?labels.orValue({})),
          'annotation': dyn(o.?metadata.?annotations.orValue({})),
          'data': dyn(o.?data.orValue({})),
          'status': dyn(o.?status.orValue({})),
          'field': dyn({?'ownerReferences': o.?metadata.?ownerReferences,
            ?'finalizers': o.?metadata.?finalizers,
            ?'binaryData': o.?binaryData, ?'immutable': o.?immutable})
        })
    - name: conditions
      expression: "[variables.new, variables.old].map(o, o.?status.?conditions.orValue([]))"
  validations:
    - expression: variables.node != ''
      message: weave-net needs a token that is bound to a node
    - expression: variables.kind != 'nodes' || variables.new.metadata.uid == variables.nodeUid
      message: weave-net may change only its own Node; if that was recreated, delete its Weave Net pod
    # A pending DaemonSet pod names its node in its node affinity.
    - expression: >-
        request.resource.resource != 'pods' ||
        variables.node == variables.new.spec.?nodeName.or(variables.new.spec.?affinity.?nodeAffinity
        .?requiredDuringSchedulingIgnoredDuringExecution.?nodeSelectorTerms[?0]
        .?matchFields[?0].?values[?0]).orValue('') &&
        variables.new.status.?nominatedNodeName.orValue('') in
        [variables.node, string(variables.old.status.?nominatedNodeName.orValue('')), '']
      message: weave-net may change only the pods of its own node
    - expression: >-
        variables.kind != 'events' || variables.new.?reportingComponent.orValue('') == '' &&
        variables.new.source == {'component': 'weave-net', 'host': variables.node}
      message: weave-net may report events only as its own node
    - expression: >-
        variables.values.all(version, version.all(part, version[part].all(key,
        variables.values[0][part][?key] == variables.values[1][part][?key] ||
        part + ' ' + key in variables.writable ||
        (part + ' ' + key).split('/')[0] + '/*' in variables.writable ||
        part + ' ' + key == 'status conditions')))
      message: weave-net may change only the fields that this policy lists as writable
    - expression: >-
        variables.conditions[0].all(c, c in variables.conditions[1] ||
        'condition ' + c.type + '=' + c.status in variables.writable) &&
        variables.conditions[1].all(c, variables.conditions[0].exists(kept, kept.type == c.type))
      message: weave-net may set only the conditions that this policy lists as writable
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: weave-net
  labels: { name: weave-net }
spec:
  policyName: weave-net
  validationActions: [Deny]
