# Weave Net for Kubernetes, for kubectl apply -f or as the base of a kustomize overlay. The settings are
# environment variables, which docs/kubernetes.md describes.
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
# The router watches nodes, to connect to them and to notice when one leaves, and clears the condition
# NetworkUnavailable of its own node. To enforce network policies, it watches pods, namespaces and
# policies. Beside another network it tells the pods of its own node which addresses they have instead.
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
  - apiGroups: [""]
    resources: [nodes/status]
    verbs: [patch]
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
            - { name: cni-bin, mountPath: /host/opt/cni/bin }
            - { name: cni-conf, mountPath: /host/etc/cni/net.d }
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
        - name: cni-bin
          hostPath: { path: /opt/cni/bin, type: DirectoryOrCreate }
        - name: cni-conf
          hostPath: { path: /etc/cni/net.d, type: DirectoryOrCreate }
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
