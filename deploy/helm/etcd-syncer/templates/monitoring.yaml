{{- $labels := include "etcd-syncer.labels" . | fromJson }}
{{- $monitoring := .Values.monitoring }}
{{- $streams := list }}
{{- if or $monitoring.serviceMonitor.enabled $monitoring.prometheusRule.enabled }}
{{- range $key, $_ := .Values.streams }}
{{- $streams = append $streams (include "etcd-syncer.stream" (dict "root" $ "key" $key) | fromJson) }}
{{- end }}
{{- end }}

{{- define "etcd-syncer.relabelings" -}}
- {action: keep, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], regex: instance}
- {action: replace, sourceLabels: [__meta_kubernetes_pod_label_etcd_syncer_stream], targetLabel: stream}
- {action: replace, replacement: {{ quote .Release.Name }}, targetLabel: job}
{{- end }}

{{- with $monitoring.serviceMonitor }}
{{- if .enabled }}
{{- $tls := .tlsConfig }}
{{- range $streams }}
{{- if and .secrets.status (not $tls) }}
{{- $tls = dict "ca" (dict "secret" (dict "name" .secrets.status.secretName "key" "ca.crt")) }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $.Release.Name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ merge (dict) $labels .labels | toJson }}
spec:
  selector:
    matchLabels: {{ toJson $labels }}
  endpoints:
    - port: status
      interval: {{ .interval }}
      relabelings:
        {{- include "etcd-syncer.relabelings" $ | nindent 8 }}
    {{- if $tls }}
    - port: status-tls
      interval: {{ .interval }}
      scheme: https
      tlsConfig: {{ toJson $tls }}
      relabelings:
        {{- include "etcd-syncer.relabelings" $ | nindent 8 }}
        {{- /* Certificates contain the pods' DNS names, not their addresses. */}}
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name, __meta_kubernetes_service_name, __meta_kubernetes_pod_container_port_number]
          regex: (.+);(.+);(.+)
          replacement: ${1}.${2}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}:${3}
          targetLabel: __address__
    {{- end }}
{{- end }}
{{- end }}

{{- with $monitoring.prometheusRule }}
{{- if .enabled }}
{{- $expected := list }}
{{- range $streams }}
{{- if not .stopped }}
{{- $series := dict "stream" .key "namespace" $.Release.Namespace "job" $.Release.Name }}
{{- $expected = append $expected (dict "record" "etcd_syncer:stream_expected" "expr" "vector(1)" "labels" $series) }}
{{- end }}
{{- end }}
{{- $groups := list (dict "name" "etcd-syncer-streams" "rules" $expected) }}
{{- if .alerts }}
{{- $alerts := ($.Files.Get "files/alerts.yaml" | fromYaml).groups }}
{{- $groups = concat $groups (required "files/alerts.yaml is not a rule file; hint: check out the chart with symbolic links" $alerts) }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $.Release.Name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ merge (dict) $labels .labels | toJson }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
{{- end }}

{{- with $monitoring.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- /* The dot keeps this name apart from those of the streams' ConfigMaps. */}}
  name: {{ $.Release.Name }}.dashboard
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ merge (dict) $labels .labels | toJson }}
  annotations: {{ toJson .annotations }}
data:
  etcd-syncer.json: {{ $.Files.Get "files/dashboard.json" | toJson }}
{{- end }}
{{- end }}
