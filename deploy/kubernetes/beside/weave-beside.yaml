# Weave Net as a second network for pods, in a cluster that has one already: for kubectl apply -f, or as
# the base of a kustomize overlay. docs/second-network.md describes it.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: weave-net
  namespace: kube-system
  labels: { name: weave-net }
---
# The password of the mesh. The first node fills it in; applying this again leaves it as it is.
apiVersion: v1
kind: Secret
metadata:
  name: weave-password
  namespace: kube-system
  labels: { name: weave-net }
type: Opaque
---
# The router watches nodes, to connect to them and to notice when one leaves; pods, to connect those that
# ask for it, whose status tells their addresses; and policies for this network.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weave-net
  labels: { name: weave-net }
rules:
  - apiGroups: [""]
    resources: [nodes, pods, namespaces]
    verbs: [get, list, watch]
  - apiGroups: [k8s.cni.cncf.io]
    resources: [multi-networkpolicies]
    verbs: [get, list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, create, patch, delete]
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
# The record of peers. It ensures that only one node takes over the addresses of a deleted node.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weave-net
  namespace: kube-system
  labels: { name: weave-net }
rules:
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [create]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weave-net]
    verbs: [get, update]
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
# The first node stores the password.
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
      # The new pod starts beside the old one and takes over from it. Therefore no ports may be
      # declared below: two pods of one node could not both have them.
      maxSurge: 1
      maxUnavailable: 0
  template:
    metadata:
      labels: { name: weave-net }
    spec:
      hostNetwork: true
      # The names of the host. Those of the cluster are there only when this network is.
      dnsPolicy: Default
      priorityClassName: system-node-critical
      serviceAccountName: weave-net
      terminationGracePeriodSeconds: 30
      nodeSelector: { kubernetes.io/os: linux }
      # Not on nodes that are services of a cloud: there are no DaemonSets.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - { key: type, operator: NotIn, values: [virtual-kubelet] }
                  - { key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate] }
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
            # 0: no network policies.
            - { name: SECOND_NETWORK, value: "1" }
            - { name: EXPECT_NPC, value: "1" }
            # Where the password is when the variable below is not there yet.
            - { name: PASSWORD_SECRET, value: kube-system/weave-password/password }
            - name: WEAVE_PASSWORD
              valueFrom:
                secretKeyRef: { name: weave-password, key: password, optional: true }
          # There is no livenessProbe: slow is not dead. /livez exists.
          # The pod's own: during an update two pods share the host's addresses.
          # At the start it is asked often, since an update waits for it on each node.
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
            # For ever.
            failureThreshold: 2147483647
          readinessProbe:
            exec: *ready
            periodSeconds: 10
            timeoutSeconds: 5
          resources:
            requests: { cpu: 50m, memory: 100Mi }
          securityContext:
            # For /proc/sys/net, /dev/net/tun and the network namespaces of pods.
            privileged: true
          volumeMounts:
            - { name: state, mountPath: /weavedb }
            - { name: run, mountPath: /run/weave }
            - { name: ready, mountPath: /run/ready }
            - { name: machine-id, mountPath: /host/etc/machine-id, readOnly: true }
            # The namespaces of pods, and the files of the host, with which the CNI plugin is tried before it
            # is installed. /run/netns is not mounted, since it would have to be a shared mount, which nodes
            # that are containers do not have.
            - { name: proc, mountPath: /host/proc }
      volumes:
        - name: ready
          emptyDir: { medium: Memory, sizeLimit: 64Ki }
        - name: state
          hostPath: { path: /var/lib/weave, type: DirectoryOrCreate }
        - name: run
          hostPath: { path: /run/weave, type: DirectoryOrCreate }
        - name: machine-id
          # Without systemd there may be none. The peer name is derived from hardware and host name then.
          hostPath: { path: /etc/machine-id, type: FileOrCreate }
        - name: proc
          hostPath: { path: /proc, type: Directory }
---
# Every node has a token of the same account; this keeps each to its own node. Kubernetes knows the last
# two objects since version 1.30.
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
        resources: [pods/status]
  matchConditions:
    - name: token-of-weave-net
      expression: request.userInfo.username == 'system:serviceaccount:kube-system:weave-net'
  validations:
    - expression: >-
        request.userInfo.extra[?'authentication.kubernetes.io/node-name'][0].orValue('') ==
        object.spec.nodeName
      message: weave-net may change the status of pods on its own node only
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
# Names of pods on this network. Without ports, no traffic for a service goes there.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: weave-net-own-slices
  labels: { name: weave-net }
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [discovery.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [endpointslices]
  matchConditions:
    - name: token-of-weave-net
      expression: request.userInfo.username == 'system:serviceaccount:kube-system:weave-net'
  validations:
    - expression: >-
        [object, oldObject].all(slice, slice == null ||
        slice.metadata.?labels['endpointslice.kubernetes.io/managed-by'].orValue('') == 'weave-net' &&
        (slice.?ports.orValue(null) == null || size(slice.ports) == 0) &&
        slice.metadata.?ownerReferences[0].name.orValue('') ==
        request.userInfo.extra[?'authentication.kubernetes.io/node-name'][0].orValue(''))
      message: weave-net may change names of pods on its own node only
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: weave-net-own-slices
  labels: { name: weave-net }
spec:
  policyName: weave-net-own-slices
  validationActions: [Deny]
