# With the default values the result equals base/weave-net.yaml, and with `secondNetwork` also
# beside/weave-beside.yaml; a test compares them.
{{- with lookup "apps/v1" "DaemonSet" .Release.Namespace "weave-net" }}
{{- if ne $.Values.secondNetwork (contains "SECOND_NETWORK" (toJson .spec.template.spec.containers)) }}
{{- fail "secondNetwork cannot change, as the running routers would lose their rights: keep its value, or remove Weave Net first (docs/kubernetes.md)" }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: weave-net
  namespace: {{ .Release.Namespace }}
  labels: { name: weave-net }
---
{{- if .Values.passwordSecret.create }}
# The password of the mesh. The first node fills it in; applying this again leaves it as it is.
apiVersion: v1
kind: Secret
metadata:
  name: {{ printf "%q" .Values.passwordSecret.name }}
  namespace: {{ .Release.Namespace }}
  labels: { name: weave-net }
type: Opaque
---
{{- end }}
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
  {{- if .Values.secondNetwork }}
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
  {{- else }}
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [nodes/status]
    verbs: [patch]
  {{- end }}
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
    namespace: {{ .Release.Namespace }}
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
    namespace: {{ .Release.Namespace }}
---
# The first node stores the password.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weave-password
  namespace: {{ .Release.Namespace }}
  labels: { name: weave-net }
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ printf "%q" .Values.passwordSecret.name }}]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weave-password
  namespace: {{ .Release.Namespace }}
  labels: { name: weave-net }
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: weave-password
subjects:
  - kind: ServiceAccount
    name: weave-net
    namespace: {{ .Release.Namespace }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weave-net
  namespace: {{ .Release.Namespace }}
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
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      hostNetwork: true
      # The names of the host. Those of the cluster are there only when this network is.
      dnsPolicy: Default
      priorityClassName: system-node-critical
      serviceAccountName: weave-net
      terminationGracePeriodSeconds: 30
      nodeSelector: {{ toJson .Values.nodeSelector }}
      affinity: {{ toJson .Values.affinity }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      containers:
        - name: weave
          image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | printf "%q" }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          env:
            - name: HOSTNAME
              valueFrom:
                fieldRef: { apiVersion: v1, fieldPath: spec.nodeName }
            {{- if .Values.secondNetwork }}
            - { name: SECOND_NETWORK, value: "1" }
            {{- end }}
            - { name: EXPECT_NPC, value: {{ if .Values.policies }}"1"{{ else }}"0"{{ end }} }
            {{- range $name, $value := .Values.env }}
            - {name: {{ $name }}, value: {{ printf "%q" $value }}}
            {{- end }}
            # Where the password is when the variable below is not there yet.
            - { name: PASSWORD_SECRET, value: {{ .Release.Namespace }}/{{ .Values.passwordSecret.name }}/{{ .Values.passwordSecret.key }} }
            - name: WEAVE_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ printf "%q" .Values.passwordSecret.name }}
                  key: {{ printf "%q" .Values.passwordSecret.key }}
                  optional: {{ .Values.passwordSecret.create }}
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
          resources: {{ toJson .Values.resources }}
          securityContext:
            # For /proc/sys/net, /dev/net/tun and the network namespaces of pods.
            privileged: true
          volumeMounts:
            - { name: state, mountPath: /weavedb }
            - { name: run, mountPath: /run/weave }
            - { name: ready, mountPath: /run/ready }
            {{- if not .Values.secondNetwork }}
            - { name: cni-bin, mountPath: /host/opt/cni/bin }
            - { name: cni-conf, mountPath: /host/etc/cni/net.d }
            {{- end }}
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
        {{- if not .Values.secondNetwork }}
        - name: cni-bin
          hostPath: { path: {{ printf "%q" .Values.cni.binDir }}, type: DirectoryOrCreate }
        - name: cni-conf
          hostPath: { path: {{ printf "%q" .Values.cni.confDir }}, type: DirectoryOrCreate }
        {{- end }}
        - name: machine-id
          # Without systemd there may be none. The peer name is derived from hardware and host name then.
          hostPath: { path: /etc/machine-id, type: FileOrCreate }
        - name: proc
          hostPath: { path: /proc, type: Directory }
{{- if ge .Capabilities.KubeVersion.Minor "30" }}
---
# Every node has a token of the same account; this keeps each to its own node.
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
        resources: [{{ if .Values.secondNetwork }}pods/status{{ else }}nodes/status{{ end }}]
  matchConditions:
    - name: token-of-weave-net
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:weave-net'
  validations:
    - expression: >-
        request.userInfo.extra[?'authentication.kubernetes.io/node-name'][0].orValue('') ==
        {{ if .Values.secondNetwork }}object.spec.nodeName{{ else }}object.metadata.name{{ end }}
      message: weave-net may change the status of {{ if .Values.secondNetwork }}pods on its own node{{ else }}its own node{{ end }} only
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: weave-net-own-node
  labels: { name: weave-net }
spec:
  policyName: weave-net-own-node
  validationActions: [Deny]
{{- if .Values.secondNetwork }}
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
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:weave-net'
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
{{- end }}
{{- end }}
