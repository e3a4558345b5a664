{{/* Takes a stream and an address with $(POD_NAME), and lists that address for each instance. */}}
{{- define "etcd-syncer.everyInstance" -}}
  {{- $s := first . -}}
  {{- $address := last . -}}
  {{- $all := list -}}
  {{- range until (int $s.instances) -}}
    {{- $all = append $all (replace "$(POD_NAME)" (printf "%s-%d" $s.name .) $address) -}}
  {{- end -}}
  {{- uniq $all | join "," | quote -}}
{{- end -}}

{{/* The environment of an instance, or with .job set, of a Job that acts as instance 0. */}}
{{- define "etcd-syncer.env" -}}
{{- $host := .advertiseHost | default (.hostNetwork | ternary "$(NODE_ADDRESS)" (printf "$(POD_NAME).%s" .domain)) -}}
{{- $listen := contains ":" .listenAddress | ternary (printf "[%s]" .listenAddress) .listenAddress -}}
- name: POD_NAME
  {{- if .job }}
  value: {{ .name }}-0
  {{- else }}
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
  {{- end }}
{{- if .hostNetwork }}
- name: NODE_ADDRESS
  valueFrom: {fieldRef: {fieldPath: status.hostIP}}
{{- end }}
- {name: ETCD_SYNCER_CONFIG, value: /etc/etcd-syncer/etcd-syncer.yaml}
{{- /* Each instance locks its directory. The mount stays the same, because options may refer to other files on it. */}}
{{- $shared := omit (.dataVolume | default dict) "name" "emptyDir" "ephemeral" "hostPath" }}
{{- if and $shared (eq (int .instances) 2) (not .job) }}
- {name: ETCD_SYNCER_DATA_DIR, value: /var/lib/etcd-syncer/$(POD_NAME)}
{{- else }}
- {name: ETCD_SYNCER_DATA_DIR, value: /var/lib/etcd-syncer}
{{- end }}
- {name: ETCD_SYNCER_LISTEN_STATUS, value: "{{ $listen }}:{{ int .ports.status }}"}
- name: ETCD_SYNCER_ADVERTISE_STATUS
  value: {{ include "etcd-syncer.everyInstance" (list . (printf "%s:%d" $host (int .ports.status))) }}
{{- if eq .source "raft" }}
{{- $url := printf "%s://%s:%d" .peerScheme $host (int .ports.peer) }}
- {name: ETCD_SYNCER_LISTEN_PEER_URL, value: "{{ .peerScheme }}://{{ $listen }}:{{ int .ports.peer }}"}
- {name: ETCD_SYNCER_ADVERTISE_PEER_URL, value: {{ quote $url }}}
{{- if and (eq (int .instances) 2) (not (get .config "replica-peer-urls")) }}
- name: ETCD_SYNCER_REPLICA_PEER_URLS
  value: {{ include "etcd-syncer.everyInstance" (list . $url) }}
{{- end }}
{{- end }}
{{- with .env }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* A site's name may be longer than that of a volume, and have other characters. */}}
{{- define "etcd-syncer.volumeName" -}}
  {{- regexMatch "^[-a-z0-9]{1,63}$" . | ternary . (print "site-" (sha256sum . | trunc 16)) -}}
{{- end -}}

{{/* The container fields that instances and Jobs share. */}}
{{- define "etcd-syncer.container" -}}
name: etcd-syncer
image: "{{ .image.repository }}:{{ .image.tag }}"
{{- with .image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- if or .sites (get .config "archive") }}
{{- /* `rejoin`, `restore` and `seed` write to the current directory. */}}
workingDir: /var/lib/etcd-syncer
{{- end }}
env:
  {{- include "etcd-syncer.env" . | nindent 2 }}
resources: {{ toJson .resources }}
securityContext: {{ toJson .securityContext }}
volumeMounts:
  - {name: config, mountPath: /etc/etcd-syncer}
  - {name: data, mountPath: /var/lib/etcd-syncer}
  {{- range $name, $_ := .secrets }}
  - {name: {{ include "etcd-syncer.volumeName" $name }}, mountPath: /etc/etcd-syncer-{{ $name }}, readOnly: true}
  {{- end }}
  {{- range .volumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end -}}

{{/* The pod fields that instances and Jobs share. */}}
{{- define "etcd-syncer.pod" -}}
automountServiceAccountToken: false
{{- with (.serviceAccount).name }}
serviceAccountName: {{ quote . }}
{{- /* Kubernetes would otherwise fill in this alias, and keep the account after its removal from the values. */}}
serviceAccount: {{ quote . }}
{{- end }}
enableServiceLinks: false
securityContext: {{ toJson .podSecurityContext }}
terminationGracePeriodSeconds: 30
{{- if .hostNetwork }}
hostNetwork: true
dnsPolicy: ClusterFirstWithHostNet
{{- end }}
{{- range $field, $value := pick . "affinity" "imagePullSecrets" "nodeSelector" "priorityClassName" "tolerations" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
volumes:
  - {name: config, configMap: {name: {{ .name }}}}
  {{- /* A Job cannot use an instance's claim, which may not exist yet or be attached to another node. */}}
  {{- if or .job (not (.persistence).enabled) }}
  - {{ set (.dataVolume | default (dict "emptyDir" dict) | deepCopy) "name" "data" | toJson }}
  {{- end }}
  {{- range $name, $secret := .secrets }}
  - {name: {{ include "etcd-syncer.volumeName" $name }}, secret: {{ set (deepCopy $secret) "defaultMode" 0440 | toJson }}}
  {{- end }}
  {{- range .volumes }}
  - {{ toJson . }}
  {{- end }}
{{- end -}}
