{{- /* The annotations of each service account so far. Streams may share an account. */}}
{{- $accounts := dict }}
{{- range $key, $_ := .Values.streams }}
{{- $s := include "etcd-syncer.stream" (dict "root" $ "key" $key) | fromJson }}
{{- $instances := set (deepCopy $s.labels) "app.kubernetes.io/component" "instance" }}
{{- $scheme := get $s.config "status-cert-file" | empty | ternary "HTTP" "HTTPS" }}
{{- $spread := list (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $instances)) }}
{{- $_ := set $s "affinity" ($s.affinity | default dict) }}
{{- if not (hasKey $s.affinity "podAntiAffinity") }}
{{- $_ := set $s.affinity "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" $spread) }}
{{- end }}
{{- if ($s.serviceAccount).create }}
{{- $account := $s.serviceAccount.name }}
{{- $annotations := $s.serviceAccount.annotations | default dict | toJson }}
{{- if not (hasKey $accounts $account) }}
{{- $_ := set $accounts $account $annotations }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $account }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ include "etcd-syncer.labels" $ }}
  annotations: {{ $annotations }}
automountServiceAccountToken: false
{{- else if ne (get $accounts $account) $annotations }}
{{- fail (printf "streams.%s: another stream creates the service account %q with different annotations; hint: use {stream} in serviceAccount.name" $key $account) }}
{{- end }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $s.name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ toJson $s.labels }}
data:
  etcd-syncer.yaml: |
    {{- toYaml $s.config | nindent 4 }}
---
{{- /* Gives each pod a DNS name, whether or not it is ready. */}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $s.name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ toJson $s.labels }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ toJson $s.labels }}
  ports:
    {{- if eq $s.source "raft" }}
    - {name: peer, port: {{ int $s.ports.peer }}, targetPort: peer}
    {{- end }}
    - {name: {{ eq $scheme "HTTPS" | ternary "status-tls" "status" }}, port: {{ int $s.ports.status }}, targetPort: status}
{{- if eq (int $s.instances) 2 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $s.name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ toJson $s.labels }}
spec:
  minAvailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ toJson $instances }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $s.name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ toJson $s.labels }}
spec:
  replicas: {{ $s.stopped | default false | ternary 0 (int $s.instances) }}
  serviceName: {{ $s.name }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ toJson $instances }}
  {{- if ($s.persistence).enabled }}
  {{- /* `helm upgrade --reuse-values` ignores new defaults in values.yaml, so they are repeated here. */}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with $s.persistence.annotations }}
        annotations: {{ toJson . }}
        {{- end }}
      spec:
        accessModes: {{ $s.persistence.accessModes | default (list "ReadWriteOnce") | toJson }}
        resources: {requests: {storage: {{ $s.persistence.size | default "8Gi" }}}}
        {{- with $s.persistence.storageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
  {{- end }}
  template:
    {{- /* Nothing here may depend on other streams or on the chart's version: a change restarts the pods. */}}
    metadata:
      labels: {{ merge (dict) $instances ($s.podLabels | default dict) | toJson }}
      annotations: {{ set ($s.podAnnotations | default dict) "etcd-syncer/config" (toYaml $s.config | sha256sum | trunc 16) | toJson }}
    spec:
      {{- include "etcd-syncer.pod" $s | nindent 6 }}
      containers:
        - args: [run]
          {{- include "etcd-syncer.container" $s | nindent 10 }}
          ports:
            {{- if eq $s.source "raft" }}
            - {name: peer, containerPort: {{ int $s.ports.peer }}}
            {{- end }}
            - {name: status, containerPort: {{ int $s.ports.status }}}
          livenessProbe:
            httpGet: {path: /healthz, port: status, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: status, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
{{- end }}
