{{- with .Values.job }}
{{- if or .stream .args }}
{{- if not (hasKey $.Values.streams .stream) }}
{{- fail (printf "job.stream: there is no stream %q in streams" .stream) }}
{{- end }}
{{- if not .args }}
{{- fail "job.args: no command; hint: set it to a list such as {attach,--yes}" }}
{{- end }}
{{- $s := set (include "etcd-syncer.stream" (dict "root" $ "key" .stream) | fromJson) "job" true }}
{{- $name := printf "%s-job-%s" $s.name (randAlpha 5 | lower) }}
{{- $command := first .args }}
{{- $addsLearner := and (has $command (list "attach" "rejoin")) (eq $s.source "raft") }}
{{- /* Both test that the members reach the advertised URL, so the pod stands in for a stopped instance 0. */}}
{{- $standsIn := and $addsLearner ($s.stopped | default false) }}
{{- if and $addsLearner (eq $command "attach") (not $s.stopped) }}
{{- fail (printf "streams.%s: attach can run as a Job only while the stream is stopped; hint: set stopped to true, or use kubectl exec in pod %s-0" $s.key $s.name) }}
{{- end }}
{{- /* rejoin refuses to save unreplicated writes in a plain emptyDir, but cannot recognize other ephemeral volumes. */}}
{{- if and (eq $command "rejoin") (not (omit ($s.dataVolume | default dict) "name" "emptyDir" "ephemeral")) }}
{{- $_ := unset $s "dataVolume" }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ toJson $s.labels }}
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 604800
  template:
    metadata:
      labels: {{ merge (dict "app.kubernetes.io/component" "job") $s.labels ($s.podLabels | default dict) | toJson }}
      annotations: {{ $s.podAnnotations | default dict | toJson }}
    spec:
      restartPolicy: Never
      {{- /* etcd accepts a peer certificate only from an address that has one of its DNS names. */}}
      hostname: {{ $standsIn | ternary (print $s.name "-0") $name }}
      subdomain: {{ $s.name }}
      {{- include "etcd-syncer.pod" $s | nindent 6 }}
      {{- if $addsLearner }}
      {{- /* The kubelet reports the pod's address while this runs, which creates its DNS records. */}}
      initContainers:
        - name: register
          image: "{{ $s.image.repository }}:{{ $s.image.tag }}"
          imagePullPolicy: {{ $s.image.pullPolicy }}
          args: [version]
          resources: {{ toJson $s.resources }}
          securityContext: {{ toJson $s.securityContext }}
      {{- end }}
      containers:
        - args: {{ toJson .args }}
          {{- include "etcd-syncer.container" $s | nindent 10 }}
          {{- if $standsIn }}
          ports: [{name: peer, containerPort: {{ int $s.ports.peer }}}]
          {{- end }}
{{- end }}
{{- end }}
