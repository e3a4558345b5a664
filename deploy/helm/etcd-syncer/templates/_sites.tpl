{{/* Moves the options of .sites into .config, and adds their Secrets to .secrets. */}}
{{- define "etcd-syncer.sites" -}}
  {{- $s := . -}}
  {{- $_ := set .config "sites" dict -}}
  {{- range $name, $site := .sites -}}
    {{- $config := $site.config | default dict -}}
    {{- $_ := set $s.config.sites $name $config -}}
    {{- $use := dict "secrets" $s.secrets "config" $config -}}
    {{- if (($site.tls).client).secret -}}
      {{- include "etcd-syncer.tlsSecret" (list $use (print $name "-client") "" $site.tls.client) -}}
    {{- end -}}
    {{- if and (($site.tls).peer).secret (or (eq $s.source "raft") (get $config "peer-urls")) -}}
      {{- include "etcd-syncer.tlsSecret" (list $use (print $name "-peer") "peer-" $site.tls.peer) -}}
    {{- end -}}
    {{- if ($site.password).secret -}}
      {{- include "etcd-syncer.passwordSecret" (list $use $name "" $site.password) -}}
    {{- end -}}
    {{- if get $config "peer-cert-file" -}}
      {{- $_ := set $s "peerScheme" "https" -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{/* Takes a stream with sites, and its own values without the defaults. */}}
{{- define "etcd-syncer.validateSites" -}}
  {{- $s := first . -}}
  {{- $own := last . | default dict -}}
  {{- if ne (len $s.sites) 2 -}}
    {{- fail (printf "streams.%s: sites needs exactly two names, but has %s; hint: null removes a site that comes from defaults" $s.key (keys $s.sites | sortAlpha | join ", ")) -}}
  {{- end -}}
  {{- range $option, $_ := $s.config -}}
    {{- if regexMatch "^((primary|standby|peer)-.*|on-open)$" $option -}}
      {{- if ne $option "standby-timeout" -}}
        {{- fail (printf "streams.%s: config.%s cannot be combined with sites, whose roles change; hint: set sites.NAME.config.%s instead" $s.key $option (regexReplaceAll "^(primary|standby)-" $option "")) -}}
      {{- end -}}
    {{- else if has $option (list "include-prefix" "rewrite-prefix" "shared" "capture") -}}
      {{- fail (printf "streams.%s: config.%s cannot be combined with sites; hint: set it to null, or use config.primary-* and config.standby-* instead of sites" $s.key $option) -}}
    {{- end -}}
  {{- end -}}
  {{- /* Those in the defaults may be meant for other streams. */ -}}
  {{- range $group, $secrets := pick $own "tls" "passwords" -}}
    {{- range $name, $entry := omit ($secrets | default dict) "status" "zookeeper" -}}
      {{- if ($entry).secret -}}
        {{- fail (printf "streams.%s: %s.%s cannot be combined with sites; hint: use sites.NAME.tls and sites.NAME.password" $s.key $group $name) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- range $name, $config := $s.config.sites -}}
    {{- if not $config.endpoints -}}
      {{- fail (printf "streams.%s: sites.%s needs config.endpoints; hint: list the client URLs of its members" $s.key $name) -}}
    {{- end -}}
    {{- if and (eq $s.source "raft") (eq $s.peerScheme "https") (not (get $config "peer-cert-file")) -}}
      {{- fail (printf "streams.%s: only one site has peer TLS, but both connect to the same URL; hint: set sites.%s.tls.peer.secret" $s.key $name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
