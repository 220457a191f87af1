{{- /* Rejects combinations of values that the schema cannot detect. This file renders no objects. */}}
{{- if .Values.enabled }}
{{- $env := .Values.env | default dict }}
{{- $metrics := .Values.metrics }}

{{- range (lookup "apps/v1" "DaemonSet" (include "weave-net.namespace" .) "").items }}
{{- if eq (dig "spec" "selector" "matchLabels" "name" "" .) "weave-net" }}
{{- if ne .metadata.name (include "weave-net.name" $) }}
{{- fail (printf "Weave Net already runs as the DaemonSet %s, and renaming it would stop all routers at the same time: keep that name, or remove Weave Net first (docs/kubernetes.md)" .metadata.name) }}
{{- end }}
{{- if ne $.Values.secondNetwork (contains "SECOND_NETWORK" (toJson .spec.template.spec.containers)) }}
{{- fail "secondNetwork cannot change, because the running routers would lose their RBAC permissions: keep its value, or remove Weave Net first (docs/kubernetes.md)" }}
{{- end }}
{{- end }}
{{- end }}

{{- $managed := list "HOSTNAME" "SECOND_NETWORK" "EXPECT_NPC" "PASSWORD_SECRET" "WEAVE_PASSWORD" "WEAVE_METRICS_ADDR" }}
{{- range .Values.extraEnv }}
{{- if or (has .name $managed) (hasKey $env .name) }}
{{- fail (printf "extraEnv cannot set %s, because another chart value controls it: see values.yaml" .name) }}
{{- end }}
{{- end }}

{{- if regexMatch "[\" ]--?metrics-addr" (toJson (list .Values.extraArgs $env.EXTRA_ARGS)) }}
{{- fail "Prometheus would not find the address that --metrics-addr sets: use metrics.port or metrics.enabled instead" }}
{{- end }}
{{- if and $env.WEAVE_METRICS_ADDR (or (not $metrics.enabled) (ne (int $metrics.port) 6782)) }}
{{- fail "env.WEAVE_METRICS_ADDR conflicts with metrics.port and metrics.enabled: set only one of them" }}
{{- end }}
{{- if and (or $metrics.podMonitor.enabled $metrics.scrapeAnnotations) (not (include "weave-net.metricsPort" .)) }}
{{- fail "Prometheus cannot scrape the nodes, because the metrics listener is disabled or on loopback: check metrics.enabled and env.WEAVE_METRICS_ADDR" }}
{{- end }}
{{- end }}
