{{- if .Values.enabled }}
{{- $name := include "weave-net.name" . }}
{{- $namespace := include "weave-net.namespace" . }}
{{- with .Values.metrics.podMonitor }}
{{- if .enabled }}
{{- $port := include "weave-net.metricsPort" $ }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .namespace | default $namespace }}
  {{- include "weave-net.metadata" (list $.Values .) | nindent 2 }}
spec:
  namespaceSelector:
    matchNames: [{{ $namespace }}]
  selector:
    matchLabels: { name: weave-net }
  podMetricsEndpoints:
    # The pod declares no ports, and the operator drops every target that lacks the port named here.
    # The endpoint therefore names no port, and builds the address by relabelling instead.
    - path: /metrics
      {{- with .interval }}
      interval: {{ . }}
      {{- end }}
      {{- with .scrapeTimeout }}
      scrapeTimeout: {{ . }}
      {{- end }}
      relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_container_name], regex: weave }
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_ip]
          regex: "([^:]+)"
          targetLabel: __address__
          replacement: "${1}:{{ $port }}"
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_ip]
          regex: "(.*:.*)"
          targetLabel: __address__
          replacement: "[${1}]:{{ $port }}"
        # During an update, two pods on a node share one address. Without the pod label, Prometheus
        # treats them as a single target, and a node's series continue across updates.
        - { action: labeldrop, regex: pod }
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: instance }
        {{- range .relabelings }}
        - {{ toJson . }}
        {{- end }}
      {{- with .metricRelabelings }}
      metricRelabelings: {{ toJson . }}
      {{- end }}
{{- end }}
{{- end }}
{{- with .Values.metrics.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .namespace | default $namespace }}
  {{- include "weave-net.metadata" (list $.Values .) | nindent 2 }}
spec:
  {{- $.Files.Get "monitoring/alerts.yaml" | trim | nindent 2 }}
{{- end }}
{{- end }}
{{- with .Values.metrics.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  namespace: {{ .namespace | default $namespace }}
  {{- include "weave-net.metadata" (list $.Values .) | nindent 2 }}
data:
  weave-net.json: |
    {{- $.Files.Get "monitoring/dashboard.json" | trim | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
