# The default values render base/weave-net.yaml, and `secondNetwork` renders
# beside/weave-beside.yaml. A test checks that they match.
{{- if .Values.enabled }}
{{- $name := include "weave-net.name" . }}
{{- $namespace := include "weave-net.namespace" . }}
{{- $account := .Values.serviceAccount.name | default $name }}
{{- $metadata := include "weave-net.metadata" (list .Values) | nindent 2 }}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account }}
  namespace: {{ $namespace }}
  {{- include "weave-net.metadata" (list .Values .Values.serviceAccount) | nindent 2 }}
---
{{- end }}
{{- if .Values.passwordSecret.create }}
# The network password. The first node generates it, and reapplying this manifest does not change
# it. It survives `helm uninstall`, so that a later installation continues the same network.
apiVersion: v1
kind: Secret
metadata:
  name: {{ printf "%q" .Values.passwordSecret.name }}
  namespace: {{ $namespace }}
  {{- $keep := dict "annotations" (dict "helm.sh/resource-policy" "keep") }}
  {{- include "weave-net.metadata" (list .Values $keep) | nindent 2 }}
type: Opaque
---
{{- end }}
# The router watches nodes to discover peers and detect removed nodes, and sets its own node's
# two network conditions. It watches pods, namespaces and policies to enforce network
# policies. As a second network, it instead reports the addresses of its node's pods in their
# status.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  {{- $metadata }}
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
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  {{- $metadata }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $account }}
    namespace: {{ $namespace }}
---
# Access to the peer list, which ensures that only one node reclaims a deleted node's addresses.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: kube-system
  {{- $metadata }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weave-net]
    verbs: [get, create, patch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: kube-system
  {{- $metadata }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $account }}
    namespace: {{ $namespace }}
---
# Allows the first node to store the generated password.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weave-password
  namespace: {{ $namespace }}
  {{- $metadata }}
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
  namespace: {{ $namespace }}
  {{- $metadata }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: weave-password
subjects:
  - kind: ServiceAccount
    name: {{ $account }}
    namespace: {{ $namespace }}
---
# Allows a router to make way for its successor during an update, without evicting other pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weave-rollout
  namespace: {{ $namespace }}
  {{- $metadata }}
rules:
  - apiGroups: [""]
    resources: [pods/status]
    verbs: [patch]
  - apiGroups: [apps]
    resources: [daemonsets]
    resourceNames: [{{ $name }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weave-rollout
  namespace: {{ $namespace }}
  {{- $metadata }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: weave-rollout
subjects:
  - kind: ServiceAccount
    name: {{ $account }}
    namespace: {{ $namespace }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  namespace: {{ $namespace }}
  {{- $metadata }}
spec:
  minReadySeconds: {{ int .Values.minReadySeconds }}
  {{- if not (kindIs "invalid" .Values.revisionHistoryLimit) }}
  revisionHistoryLimit: {{ int .Values.revisionHistoryLimit }}
  {{- end }}
  selector:
    matchLabels: { name: weave-net }
  # Do not declare any ports below, because the old and the new pod on a node cannot both claim the
  # same host port.
  updateStrategy: {{ include "weave-net.updateStrategy" . }}
  template:
    metadata:
      labels: {{ include "weave-net.stringMap" (list .Values.commonLabels .Values.podLabels (dict "name" "weave-net" "weave-net/exclusive" "true")) }}
      annotations: {{ include "weave-net.podAnnotations" . }}
    spec:
      hostNetwork: true
      dnsPolicy: {{ .Values.dnsPolicy }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      serviceAccountName: {{ $account }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      nodeSelector: {{ include "weave-net.stringMap" (list .Values.nodeSelector) }}
      affinity: {{ include "weave-net.affinity" . }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with include "weave-net.imagePullSecrets" . }}
      imagePullSecrets: {{ . }}
      {{- end }}
      {{- with .Values.podSecurityContext }}
      securityContext: {{ toJson . }}
      {{- end }}
      {{- with .Values.extraInitContainers }}
      initContainers: {{ toJson . }}
      {{- end }}
      containers:
        - name: weave
          image: {{ include "weave-net.image" . | quote }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          {{- $metricsArgs := ternary (list) (list "--metrics-addr=" "--npc-metrics-addr=") .Values.metrics.enabled }}
          {{- with concat $metricsArgs (.Values.extraArgs | default list) }}
          args: {{ toJson . }}
          {{- end }}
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
            {{- if .Values.secondNetwork }}
            - { name: SECOND_NETWORK, value: "1" }
            {{- else if ne .Values.cni.binDir "/opt/cni/bin" }}
            - { name: CNI_BIN_DIR, value: {{ printf "%q" .Values.cni.binDir }} }
            {{- end }}
            - { name: EXPECT_NPC, value: {{ if .Values.policies }}"1"{{ else }}"0"{{ end }} }
            {{- if ne (int .Values.metrics.port) 6782 }}
            - { name: WEAVE_METRICS_ADDR, value: ":{{ int .Values.metrics.port }}" }
            {{- end }}
            {{- range $variable, $value := .Values.env }}
            - { name: {{ $variable }}, value: {{ include "weave-net.string" $value | quote }} }
            {{- end }}
            {{- range .Values.extraEnv }}
            {{- if hasKey . "value" }}
            - { name: {{ quote .name }}, value: {{ include "weave-net.string" .value | quote }} }
            {{- else }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
            # The Secret from which to read the password if it was still empty when the pod started.
            - { name: PASSWORD_SECRET, value: {{ $namespace }}/{{ .Values.passwordSecret.name }}/{{ .Values.passwordSecret.key }} }
            - name: WEAVE_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ printf "%q" .Values.passwordSecret.name }}
                  key: {{ printf "%q" .Values.passwordSecret.key }}
                  optional: true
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
          resources: {{ toJson .Values.resources }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts:
            - { name: state, mountPath: /weavedb }
            - { name: run, mountPath: /run/weave }
            - { name: ready, mountPath: /run/ready }
            {{- if not .Values.secondNetwork }}
            - { name: cni-bin, mountPath: /host/opt/cni/bin }
            - { name: cni-conf, mountPath: /host/etc/cni/net.d }
            {{- end }}
            - { name: machine-id, mountPath: /host/etc/machine-id, readOnly: true }
            # Gives access to the pods' namespaces, and to the host's files for testing the CNI
            # plugin before it is installed. /run/netns is not mounted, because that needs a shared
            # mount, which containerised nodes do not have.
            - { name: proc, mountPath: /host/proc }
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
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
          # Hosts without systemd may lack this file. The peer name is then derived from the
          # hardware and host name.
          hostPath: { path: /etc/machine-id, type: FileOrCreate }
        - name: proc
          hostPath: { path: /proc, type: Directory }
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- if ge .Capabilities.KubeVersion.Minor "30" }}
---
# RBAC cannot restrict fields, and all nodes share one service account. This policy restricts each
# router to its own node, and to the fields that it writes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  {{- $metadata }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [{{ if not .Values.secondNetwork }}nodes/status, {{ end }}pods/status, events]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [configmaps, secrets]
        resourceNames: [weave-net, {{ printf "%q" .Values.passwordSecret.name }}]
      {{- if .Values.secondNetwork }}
      - apiGroups: [discovery.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [endpointslices]
      {{- end }}
  matchConditions:
    - name: token-of-weave-net
      expression: request.userInfo.username == 'system:serviceaccount:{{ $namespace }}:{{ $account }}'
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
        request.resource.resource == 'pods' && request.namespace == '{{ $namespace }}' &&
        variables.new.spec.?serviceAccountName.orValue('') == '{{ $account }}' ?
        'router pods' : request.resource.resource
    # The fields that a router may change in each kind of object.
    - name: writable
      expression: >-
        {
          {{- if .Values.secondNetwork }}
          'pods': ['condition weave.works/network=True', 'condition weave.works/network=False'],
          'endpointslices': ['label kubernetes.io/service-name', 'label weave.works/network-node',
            'label endpointslice.kubernetes.io/managed-by', 'field ownerReferences'],
          {{- else }}
          'nodes': ['annotation weave-net/bridge-address', 'condition NetworkUnavailable=False',
            'condition WeaveNetIsolated=True', 'condition WeaveNetIsolated=False'],
          {{- end }}
          'router pods': ['label weave-net/exclusive', 'status nominatedNodeName',
            'condition Ready=False'],
          'configmaps': ['annotation kube-peers.weave.works/*', 'annotation weave-net/*',
            'data more-peers'],
          'secrets': ['data {{ .Values.passwordSecret.key }}', 'annotation weave-net/rotation']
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
    {{- if not .Values.secondNetwork }}
    - expression: variables.kind != 'nodes' || variables.new.metadata.uid == variables.nodeUid
      message: weave-net may change only its own Node; if that was recreated, delete its Weave Net pod
    {{- end }}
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
    {{- if .Values.secondNetwork }}
    - expression: >-
        variables.kind != 'endpointslices' || [variables.new, variables.old].all(slice,
        size(slice) == 0 ||
        slice.metadata.?labels[?'endpointslice.kubernetes.io/managed-by'].orValue('') == 'weave-net' &&
        slice.metadata.?ownerReferences.orValue([]) ==
        [{'apiVersion': 'v1', 'kind': 'Node', 'name': variables.node, 'uid': variables.nodeUid}])
      message: weave-net may change only its own Node's EndpointSlices; if that was recreated, delete its Weave Net pod
    # A slice without ports provides DNS names, but cannot attract Service traffic.
    - expression: >-
        variables.kind != 'endpointslices' || variables.new.addressType != 'FQDN' &&
        (variables.new.?ports.orValue(null) == null || size(variables.new.ports) == 0) &&
        variables.new.metadata.name.startsWith(
        variables.new.metadata.labels['kubernetes.io/service-name'] + '-weave-')
      message: weave-net may publish only IP addresses without ports, in slices named SERVICE-weave-*
    {{- end }}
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
  name: {{ $name }}
  {{- $metadata }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- if .Values.secondNetwork }}
---
# Keeps a router from adding addresses to the DNS names of Services that have not asked for them.
# The policy is evaluated once for each Service in the slice's namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-services
  {{- $metadata }}
spec:
  failurePolicy: Fail
  paramKind: { apiVersion: v1, kind: Service }
  matchConstraints:
    objectSelector:
      matchLabels: { endpointslice.kubernetes.io/managed-by: weave-net }
    resourceRules:
      - apiGroups: [discovery.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [endpointslices]
  matchConditions:
    - name: token-of-weave-net
      expression: request.userInfo.username == 'system:serviceaccount:{{ $namespace }}:{{ $account }}'
  validations:
    - expression: >-
        params.metadata.name != object.metadata.labels['kubernetes.io/service-name'] ||
        !params.metadata.?annotations[?'weave.works/network'].orValue('').matches('(?i)^(false|no|off)?$')
      message: weave-net may publish addresses only for Services with the annotation weave.works/network
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-services
  {{- $metadata }}
spec:
  policyName: {{ $name }}-services
  paramRef: { selector: {}, parameterNotFoundAction: Allow }
  validationActions: [Deny]
{{- end }}
{{- end }}
{{- end }}
