{{/* The name of the DaemonSet and of most other objects. A cluster has only one release. */}}
{{- define "weave-net.name" -}}
{{ .Values.fullnameOverride | default .Values.nameOverride | default "weave-net" }}
{{- end }}

{{- define "weave-net.namespace" -}}
{{ .Values.namespaceOverride | default .Release.Namespace }}
{{- end }}

{{/* Converts a string, number or boolean to a string. toString would print 1000000 as 1e+06. */}}
{{- define "weave-net.string" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{/*
Merges a list of maps into one JSON object whose values are all strings, as Kubernetes requires for
labels and annotations. Later maps take precedence.
*/}}
{{- define "weave-net.stringMap" -}}
{{- $merged := dict }}
{{- range $map := . }}
{{- range $key, $value := $map }}
{{- $_ := set $merged $key (include "weave-net.string" $value) }}
{{- end }}
{{- end }}
{{- toJson $merged }}
{{- end }}

{{/*
The labels and annotations of an object, as two lines of its metadata. The argument is a list of the
chart's values and, optionally, a map with the object's own `labels` and `annotations`.
*/}}
{{- define "weave-net.metadata" -}}
{{- $values := first . }}
{{- $own := rest . | first | default dict -}}
labels: {{ include "weave-net.stringMap" (list $values.commonLabels $own.labels (dict "name" "weave-net")) }}
{{- if or $values.commonAnnotations $own.annotations }}
annotations: {{ include "weave-net.stringMap" (list $values.commonAnnotations $own.annotations) }}
{{- end }}
{{- end }}

{{/* The image reference. A registry value replaces the registry host in image.repository, if any. */}}
{{- define "weave-net.image" -}}
{{- $image := .Values.image }}
{{- $repository := $image.repository }}
{{- with (.Values.global | default dict).imageRegistry | default $image.registry }}
{{- $repository = printf "%s/%s" . (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") }}
{{- end }}
{{- $repository }}:{{ include "weave-net.string" ($image.tag | default .Chart.AppVersion) }}
{{- with $image.digest }}@{{ . }}{{ end }}
{{- end }}

{{/* The global and local pull secrets as a JSON list, or nothing if there are none. */}}
{{- define "weave-net.imagePullSecrets" -}}
{{- $secrets := list }}
{{- range $source := list (.Values.global | default dict) .Values }}
{{- range $source.imagePullSecrets }}
{{- $secrets = append $secrets (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{- end }}
{{- with uniq $secrets }}{{ toJson . }}{{ end }}
{{- end }}

{{/*
The update strategy as JSON. Kubernetes requires exactly one of maxSurge and maxUnavailable to be
zero, so if the user sets only one of them, the other is derived from it. For the same reason, the
default is not in values.yaml, where Helm would merge it with the user's value.
*/}}
{{- define "weave-net.updateStrategy" -}}
{{- $strategy := .Values.updateStrategy | default dict }}
{{- if eq ($strategy.type | default "") "OnDelete" }}
{{- if $strategy.rollingUpdate }}
{{- fail "updateStrategy.rollingUpdate has no effect with type OnDelete: remove one of them" }}
{{- end }}
{{- toJson (dict "type" "OnDelete") }}
{{- else }}
{{- $limits := deepCopy ($strategy.rollingUpdate | default (dict "maxSurge" 1)) }}
{{- range $limit, $other := dict "maxSurge" "maxUnavailable" "maxUnavailable" "maxSurge" }}
{{- if not (hasKey $limits $limit) }}
{{- $_ := set $limits $limit (ternary 1 0 (has (toString (get $limits $other)) (list "0" "0%"))) }}
{{- end }}
{{- end }}
{{- toJson (dict "type" "RollingUpdate" "rollingUpdate" $limits) }}
{{- end }}
{{- end }}

{{/* The port that Prometheus can scrape on the node's address, or nothing if there is none. */}}
{{- define "weave-net.metricsPort" -}}
{{- $address := (.Values.env | default dict).WEAVE_METRICS_ADDR | default (printf ":%d" (int .Values.metrics.port)) }}
{{- if and .Values.metrics.enabled (not (regexMatch "^(127\\.|localhost:|\\[::1\\])" $address)) }}
{{- regexFind "[0-9]+$" $address }}
{{- end }}
{{- end }}

{{/*
The pod's annotations as JSON. A Prometheus that follows both the annotations and the PodMonitor
would store every series twice, so by default the PodMonitor replaces the annotations.
*/}}
{{- define "weave-net.podAnnotations" -}}
{{- $isAnnotated := .Values.metrics.scrapeAnnotations }}
{{- if not (kindIs "bool" $isAnnotated) }}
{{- $isAnnotated = not .Values.metrics.podMonitor.enabled }}
{{- end }}
{{- $port := include "weave-net.metricsPort" . }}
{{- $scrape := dict }}
{{- if and $isAnnotated $port }}
{{- $scrape = dict "prometheus.io/scrape" "true" "prometheus.io/port" $port }}
{{- end }}
{{- include "weave-net.stringMap" (list $scrape .Values.podAnnotations) }}
{{- end }}

{{/*
The affinity as JSON. The added anti-affinity rule keeps a new pod pending until the running router
has checked that the node has room for it. Without it, the scheduler would evict other pods from a
full node.
*/}}
{{- define "weave-net.affinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- $anti := $affinity.podAntiAffinity | default dict }}
{{- $selector := dict "matchLabels" (dict "weave-net/exclusive" "true") }}
{{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- $key := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $_ := set $anti $key (append (get $anti $key | default list) $rule) }}
{{- toJson (set $affinity "podAntiAffinity" $anti) }}
{{- end }}
