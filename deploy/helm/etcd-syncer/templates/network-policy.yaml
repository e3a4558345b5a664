{{- if .Values.networkPolicy.enabled }}
{{- $statusFrom := .Values.networkPolicy.statusFrom | default list }}
{{- if and .Values.monitoring.serviceMonitor.enabled (not $statusFrom) }}
{{- fail "networkPolicy.statusFrom: Prometheus could not reach the status port; hint: list its namespace, as in values.yaml" }}
{{- end }}
{{- $own := dict "podSelector" (dict "matchLabels" (include "etcd-syncer.labels" . | fromJson)) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "etcd-syncer.labels" . }}
spec:
  podSelector:
    matchLabels: {{ include "etcd-syncer.labels" . }}
  policyTypes: [Ingress]
  ingress:
    {{- range $port, $from := dict "peer" .Values.networkPolicy.peerFrom "status" (prepend $statusFrom $own) }}
    - ports: [{port: {{ $port }}}]
      {{- with $from }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
{{- end }}
