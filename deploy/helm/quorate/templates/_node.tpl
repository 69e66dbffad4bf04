{{/* Not empty if the members have volumes. A StatefulSet cannot gain or lose them. */}}
{{- define "quorate.hasVolumes" -}}
{{- $enabled := (.Values.members.persistence).enabled | default false | toString -}}
{{- if eq $enabled "true" -}}
{{- if ne .Values.layout "proxy" }}{{ fail "members.persistence needs the layout proxy" }}{{ end -}}
true
{{- else if and (eq $enabled "auto") (eq .Values.layout "proxy") -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) -}}
{{- if or (not $running) (dig "spec" "volumeClaimTemplates" list $running) }}true{{ end -}}
{{- end -}}
{{- end }}

{{/* A configuration file. Takes `chart` (this chart's context) and a `role`, whose settings it includes. */}}
{{- define "quorate.config" -}}
{{- $values := .chart.Values -}}
{{- $roles := dict "member" $values.members.settings "proxy" $values.proxies.settings -}}
{{- $fixed := dict
  "cluster" $values.cluster
  "discovery" (list (printf "%s.%s.svc:7479" (include "quorate.name" .chart) .chart.Release.Namespace))
  "data_dir" "/var/lib/quorate"
  "ca_file" "/etc/quorate/certs/ca.crt"
  "cert_file" "/etc/quorate/certs/tls.crt"
  "key_file" "/etc/quorate/certs/tls.key"
  "quic_background_port" 7480
-}}
{{- $chosen := mergeOverwrite (deepCopy $values.settings) (get $roles .role | default dict) -}}
{{- with $values.cache }}{{ $_ := set $chosen "cache" (ternary (join "," .) (toString .) (kindIs "slice" .)) }}{{ end -}}
{{- if include "quorate.hasVolumes" .chart -}}
{{- $chosen = mergeOverwrite $chosen $values.members.persistence.settings -}}
{{- else if eq .role "member" -}}
{{- $isCache := or (eq (toString $chosen.cache) "all") (and $chosen.eviction (not $chosen.cache) (not (has $chosen.eviction (list "none" "noeviction")))) -}}
{{- if not (or $isCache $chosen.persist) -}}
{{- fail "members without volumes lose their keys with their pods: set cache=all if all keys are a cache, or else settings.persist=off" -}}
{{- end -}}
{{- end -}}
{{- if and $values.aclSecret $chosen.acl_file }}{{ fail "set either aclSecret or settings.acl_file" }}{{ end -}}
{{- range concat (keys $fixed) (list "node" "role" "zone" "fallback_zone" "join_only" "quic_listen" "admin_socket") -}}
{{- if hasKey $chosen . }}{{ fail (printf "settings.%s: the chart sets this itself" .) }}{{ end -}}
{{- end -}}
{{- range $settings := list $fixed $chosen -}}
{{- range $key, $value := $settings -}}
{{ $key }} = {{ toJson $value }}
{{ end -}}
{{- end -}}
{{- end }}

{{/* The container of a node. Takes `chart` (this chart's context), `role`, and optionally `persistence` and `nodeName`. */}}
{{- define "quorate.container" -}}
{{- $values := .chart.Values -}}
{{- $own := ternary $values.members $values.proxies (eq .role "member") -}}
name: quorate
image: "{{ $values.image.repository }}:{{ $values.image.tag | default .chart.Chart.AppVersion }}"
imagePullPolicy: {{ $values.image.pullPolicy }}
{{- $zones := include "quorate.zones" .chart }}
{{- if eq $zones "auto" }}
# The label overrides `zone`, or else `fallback_zone`, which has no effect beside QUORATE_ZONE. See zones.yaml.
args: [run, "--set=$(ZONE_LABEL_SETTING)=$(ZONE_LABEL)", --config, /etc/quorate/config/{{ .role }}.toml]
envFrom:
  - configMapRef: {name: {{ include "quorate.zonesName" .chart }}-default}
  - configMapRef: {name: {{ include "quorate.zonesName" .chart }}, optional: true}
{{- else }}
args: [run, --config, /etc/quorate/config/{{ .role }}.toml]
{{- end }}
env:
  {{- with .nodeName }}
  - name: POD_UID
    valueFrom: {fieldRef: {fieldPath: metadata.uid}}
  - {name: QUORATE_NODE, value: {{ quote . }}}
  {{- else }}
  - name: QUORATE_NODE
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  {{- end }}
  - name: POD_IP
    valueFrom: {fieldRef: {fieldPath: status.podIP}}
  # The brackets suit IPv4 and IPv6.
  - {name: QUORATE_QUIC_LISTEN, value: "[$(POD_IP)]:7479"}
  # The copies of a key go to different zones.
  {{- $host := "spec.nodeName" }}
  {{- $label := "metadata.labels['topology.kubernetes.io/zone']" }}
  - name: QUORATE_ZONE
    valueFrom: {fieldRef: {fieldPath: {{ ternary $label $host (eq $zones "label") | quote }}}}
  {{- if ne $zones "host" }}
  - name: QUORATE_FALLBACK_ZONE
    valueFrom: {fieldRef: {fieldPath: {{ $host }}}}
  {{- end }}
  {{- if eq $zones "auto" }}
  - name: ZONE_LABEL
    valueFrom: {fieldRef: {fieldPath: {{ quote $label }}}}
  {{- end }}
  - {name: QUORATE_ROLE, value: {{ .role }}}
  - {name: QUORATE_JOIN_ONLY, value: "{{ eq .role "proxy" }}"}
  {{- if $values.aclSecret }}
  # Not in the ConfigMap, which pods without the volume read too.
  - {name: QUORATE_ACL_FILE, value: /etc/quorate/acl/users.acl}
  {{- end }}
  {{- with .persistence }}
  - {name: QUORATE_SHUTDOWN_TIMEOUT, value: {{ int .saveSeconds }}s}
  {{- end }}
ports:
  - {name: quorate-quic, containerPort: 7479, protocol: UDP}
  - {name: quorate-bulk, containerPort: 7480, protocol: UDP}
  - {name: quorate-http, containerPort: 7579, protocol: TCP}
# An application starts when its node serves, or after 30 s without a ring.
startupProbe:
  exec: {command: [/usr/bin/quorate, health, --started]}
  periodSeconds: 1
  timeoutSeconds: 3
  failureThreshold: 60
# It stays true once the node has joined, so an outage of the cache takes no pod out of its Service.
readinessProbe:
  httpGet: {path: /joinedz, port: 7579}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 15
livenessProbe:
  exec: {command: [/usr/bin/quorate, health]}
  periodSeconds: 10
  timeoutSeconds: 5
  terminationGracePeriodSeconds: 15
{{- if not .persistence }}
lifecycle:
  preStop:
    exec: {command: [/usr/bin/quorate, ring, leave, --before-stop]}
{{- end }}
resources:
  requests: {{- toYaml $own.resources | nindent 4 }}
  limits: {{- ternary $own.resources (omit $own.resources "cpu") (dig "limitCpu" true $own) | toYaml | nindent 4 }}
securityContext: {{- toYaml $values.securityContext | nindent 2 }}
volumeMounts:
  - {name: quorate-config, mountPath: /etc/quorate/config, readOnly: true}
  - {name: quorate-certs, mountPath: /etc/quorate/certs, readOnly: true}
  - {name: quorate-data, mountPath: /var/lib/quorate}
  - {name: quorate-tmp, mountPath: /tmp}
  {{- if $values.aclSecret }}
  - {name: quorate-acl, mountPath: /etc/quorate/acl, readOnly: true}
  {{- end }}
{{- end }}

{{/* What a node needs in the spec of its pod. Takes `chart`, `role`, the workload's `name` and optionally `persistence`. */}}
{{- define "quorate.podSpec" -}}
volumes:
  - name: quorate-config
    configMap: {name: {{ include "quorate.name" .chart }}}
  - name: quorate-certs
    # Mode 0440.
    secret: {secretName: {{ include "quorate.secret" .name }}, defaultMode: 288}
  {{- with .chart.Values.aclSecret }}
  - name: quorate-acl
    secret: {secretName: {{ quote . }}, defaultMode: 288}
  {{- end }}
  {{- if not .persistence }}
  - name: quorate-data
    emptyDir: {}
  {{- end }}
  # For the temporary files of import, export and verify. On disk, because they can be larger than the pod's memory.
  - name: quorate-tmp
    emptyDir: {}
{{- with .chart.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- if eq .role "member" }}
terminationGracePeriodSeconds: {{ max .chart.Values.members.terminationGracePeriodSeconds (mul 5 ((.persistence).saveSeconds | default 0)) }}
{{ include "quorate.placement" .chart }}
{{- end }}
{{- end }}
