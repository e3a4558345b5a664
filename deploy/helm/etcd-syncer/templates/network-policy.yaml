{{- if .Values.networkPolicy.enabled }}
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
    {{- range $port, $from := dict "peer" .Values.networkPolicy.peerFrom "status" .Values.networkPolicy.statusFrom }}
    - ports: [{port: {{ $port }}}]
      {{- with $from }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
{{- end }}
