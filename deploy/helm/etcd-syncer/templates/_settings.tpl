{{/*
Merges .from into .into. Unlike Helm's merge functions, it treats false, 0, "" and [] as values,
and removes a key for null.
*/}}
{{- define "etcd-syncer.merge" -}}
  {{- range $key, $value := .from -}}
    {{- if kindIs "invalid" $value -}}
      {{- $_ := unset $.into $key -}}
    {{- else if kindIs "map" $value -}}
      {{- if not (kindIs "map" (get $.into $key)) -}}
        {{- $_ := set $.into $key dict -}}
      {{- end -}}
      {{- include "etcd-syncer.merge" (dict "into" (get $.into $key) "from" $value) -}}
    {{- else -}}
      {{- $_ := set $.into $key $value -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{/*
The settings of the stream .key as JSON: its values over the defaults, and these derived fields.

  key         the name in `streams`
  name        the name of its Kubernetes objects
  source      raft, watch or zookeeper
  domain      the DNS domain of its pods
  labels      the labels of its objects, which select its instances and its Jobs' pods
  secrets     the Secrets in use, by the NAME in their directory /etc/etcd-syncer-NAME
  peerScheme  http or https, for the learner's URLs
*/}}
{{- define "etcd-syncer.stream" -}}
  {{- $root := .root -}}
  {{- $s := dict -}}
  {{- range list $root.Values.defaults (get $root.Values.streams .key) -}}
    {{- include "etcd-syncer.merge" (dict "into" $s "from" (. | default dict)) -}}
  {{- end -}}
  {{- $s = toJson $s | replace "{stream}" .key | fromJson -}}
  {{- $config := $s.config | default dict -}}
  {{- $_ := set $config "stream" ($config.stream | default .key) -}}
  {{- $_ := set $s "config" $config -}}
  {{- $_ := set $s "key" .key -}}
  {{- $_ := set $s "name" (printf "%s-%s" $root.Release.Name .key) -}}
  {{- $_ := set $s "domain" (printf "%s.%s.svc.%s" $s.name $root.Release.Namespace $root.Values.clusterDomain) -}}
  {{- $_ := set $s "labels" (set (include "etcd-syncer.labels" $root | fromJson) "etcd-syncer/stream" .key) -}}
  {{- $_ := set $s "source" (get $config "zookeeper-servers" | empty | ternary ($config.source | default "raft") "zookeeper") -}}
  {{- if and ($s.serviceAccount).create (not ($s.serviceAccount).name) -}}
    {{- $_ := set $s.serviceAccount "name" $s.name -}}
  {{- end -}}
  {{- include "etcd-syncer.secrets" $s -}}
  {{- $_ := set $s "peerScheme" (get $config "peer-cert-file" | empty | ternary "http" "https") -}}
  {{- if $s.sites -}}
    {{- include "etcd-syncer.sites" $s -}}
    {{- include "etcd-syncer.validateSites" (list $s (get $root.Values.streams .key)) -}}
  {{- else -}}
    {{- include "etcd-syncer.validateFlat" $s -}}
  {{- end -}}
  {{- include "etcd-syncer.validate" $s -}}
  {{- toJson $s -}}
{{- end -}}

{{- define "etcd-syncer.labels" -}}
  {{- dict "app.kubernetes.io/name" "etcd-syncer" "app.kubernetes.io/instance" .Release.Name | toJson -}}
{{- end -}}

{{/* Sets .secrets, and adds the options for their files unless .config already has them. */}}
{{- define "etcd-syncer.secrets" -}}
  {{- $s := . -}}
  {{- $_ := set $s "secrets" dict -}}
  {{- $inUse := dict
    "peer" (eq .source "raft")
    "primary" (get .config "primary-endpoints")
    "standby" true
    "standby-peer" (get .config "standby-peer-urls")
    "zookeeper" (eq .source "zookeeper")
    "status" true -}}
  {{- if .sites -}}
    {{- $inUse = pick $inUse "status" "zookeeper" -}}
  {{- end -}}
  {{- range $name, $tls := .tls -}}
    {{- if and $tls.secret (get $inUse $name) -}}
      {{- include "etcd-syncer.tlsSecret" (list $s $name (print $name "-") $tls) -}}
    {{- end -}}
  {{- end -}}
  {{- range $name, $password := .passwords -}}
    {{- if and $password.secret (get $inUse $name) -}}
      {{- include "etcd-syncer.passwordSecret" (list $s $name (print $name "-") $password) -}}
    {{- end -}}
  {{- end -}}
  {{- if and (.archiveKey).secret (get .config "archive") -}}
    {{- $items := list (dict "key" (.archiveKey.key | default "archive.key") "path" "archive.key") -}}
    {{- $_ := set .secrets "archive-key" (dict "secretName" .archiveKey.secret "items" $items) -}}
    {{- if not (hasKey .config "archive-key-file") -}}
      {{- $_ := set .config "archive-key-file" "/etc/etcd-syncer-archive-key/archive.key" -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{/* Takes a map with .secrets and .config to add to, a name, the options' prefix, and the Secret's values. */}}
{{- define "etcd-syncer.tlsSecret" -}}
  {{- $into := first . -}}
  {{- $name := index . 1 -}}
  {{- $prefix := index . 2 -}}
  {{- $tls := last . -}}
  {{- $_ := set $into.secrets $name (dict "secretName" $tls.secret) -}}
  {{- $files := dict "cacert" "ca.crt" "cert" "tls.crt" "key" "tls.key" -}}
  {{- if $tls.caOnly -}}
    {{- $files = dict "cacert" "ca.crt" -}}
  {{- else if hasSuffix "peer" $name -}}
    {{- $files = dict "trusted-ca-file" "ca.crt" "cert-file" "tls.crt" "key-file" "tls.key" -}}
  {{- else if eq $name "status" -}}
    {{- /* The kubelet's probes have no client certificate. */ -}}
    {{- $files = dict "cert-file" "tls.crt" "key-file" "tls.key" -}}
  {{- end -}}
  {{- range $option, $file := $files -}}
    {{- if not (hasKey $into.config (print $prefix $option)) -}}
      {{- $_ := set $into.config (print $prefix $option) (printf "/etc/etcd-syncer-%s/%s" $name $file) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{/* Takes the same arguments as etcd-syncer.tlsSecret. */}}
{{- define "etcd-syncer.passwordSecret" -}}
  {{- $into := first . -}}
  {{- $name := print (index . 1) "-password" -}}
  {{- $option := print (index . 2) "password-file" -}}
  {{- $password := last . -}}
  {{- $items := list (dict "key" ($password.key | default "password") "path" "password") -}}
  {{- $_ := set $into.secrets $name (dict "secretName" $password.secret "items" $items) -}}
  {{- if not (hasKey $into.config $option) -}}
    {{- $_ := set $into.config $option (printf "/etc/etcd-syncer-%s/password" $name) -}}
  {{- end -}}
{{- end -}}

{{/* The options that a stream without sites needs. */}}
{{- define "etcd-syncer.validateFlat" -}}
  {{- $s := . -}}
  {{- $needs := dict "raft" "primary-endpoints" "watch" "primary-endpoints" "zookeeper" "zookeeper-servers" -}}
  {{- if get .config "primary-peer-urls" -}}
    {{- $_ := set $needs "raft" "primary-peer-urls" -}}
  {{- end -}}
  {{- $required := list "standby-endpoints" (get $needs .source) -}}
  {{- if get .config "archive" -}}
    {{- $required = list "primary-endpoints" -}}
    {{- if and (not (get .config "standby-endpoints")) (eq .source "raft") (ne (int .instances) 1) -}}
      {{- fail (printf "streams.%s: a learner without a standby has no lock; hint: set instances: 1, or source: watch" $s.key) -}}
    {{- end -}}
  {{- end -}}
  {{- range $required -}}
    {{- if not (get $s.config .) -}}
      {{- fail (printf "streams.%s: a %s stream needs config.%s; hint: set it in the stream or in defaults, or name two sites" $s.key $s.source .) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{/* The rules that apply after merging, which values.schema.json cannot express. */}}
{{- define "etcd-syncer.validate" -}}
  {{- /* Kubernetes appends 11 characters to a StatefulSet's name in a label of at most 63. */ -}}
  {{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" .name) -}}
    {{- fail (printf "streams.%s: the object name %q must start with a letter and have at most 52 letters, digits and hyphens; hint: rename the stream or the release" .key .name) -}}
  {{- end -}}
  {{- if and (.serviceAccount).annotations (not (.serviceAccount).name) -}}
    {{- fail (printf "streams.%s: serviceAccount.annotations has no account to apply to; hint: set serviceAccount.create to true" .key) -}}
  {{- end -}}
  {{- if and (regexMatch "(?i)^(s3|az)://" (get .config "archive" | toString)) (not (get .config "archive-key-file")) -}}
    {{- fail (printf "streams.%s: an archive in a bucket needs a key; hint: create it with `age-keygen -o archive.key`, put it in a Secret, and set archiveKey.secret; for an archive without encryption, set config.archive-key-file to none" .key) -}}
  {{- end -}}
  {{- if and (.persistence).enabled .dataVolume -}}
    {{- fail (printf "streams.%s: persistence and dataVolume are both set; hint: set persistence.enabled to false, or dataVolume to null" .key) -}}
  {{- end -}}
  {{- if eq (int .ports.peer) (int .ports.status) -}}
    {{- fail (printf "streams.%s: ports.peer and ports.status are equal" .key) -}}
  {{- end -}}
  {{- if and (eq (int .instances) 2) .advertiseHost (not (contains "$(" .advertiseHost)) -}}
    {{- fail (printf "streams.%s: both instances would advertise %q; hint: use $(POD_NAME) in advertiseHost, or set instances to 1" .key .advertiseHost) -}}
  {{- end -}}
  {{- if and (eq .source "raft") .hostNetwork (not .advertiseHost) (not (get .config "replica-peer-urls")) -}}
    {{- fail (printf "streams.%s: hostNetwork needs config.replica-peer-urls; hint: list the peer URL of every node that can run the stream" .key) -}}
  {{- end -}}
{{- end -}}
