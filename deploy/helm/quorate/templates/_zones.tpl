{{/* What the values say of zones: `label`, `host`, or `auto` if it depends on the cluster. */}}
{{- define "quorate.zones" -}}
{{- $zones := .Values.zones | default "auto" -}}
{{- $hasOwnHosts := and (eq .Values.layout "proxy") .Values.members.onePerHost -}}
{{- if and (eq $zones "auto") (not $hasOwnHosts) }}host{{ else }}{{ $zones }}{{ end -}}
{{- end }}

{{/* The ConfigMap that records the choice. */}}
{{- define "quorate.zonesName" -}}
{{ include "quorate.name" . }}-zones
{{- end }}

{{/* The choice to record: `label` or `host`. Empty if an earlier record, which this rendering may not see, must stay. */}}
{{- define "quorate.zonesChoice" -}}
{{- $choice := include "quorate.zones" . -}}
{{- if eq $choice "auto" -}}
{{- $choice = "" -}}
{{- if .Release.IsUpgrade -}}
{{- $record := lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.zonesName" .) -}}
{{- $choice = dig "metadata" "annotations" "quorate/zones" "" $record -}}
{{- if not $choice }}{{ $choice = include "quorate.zonesOfMembers" . }}{{ end -}}
{{- end -}}
{{- /* Plain `helm template` assumes a version, and knows no kinds. Argo CD passes the cluster's version and kinds. */ -}}
{{- $knowsCluster := .Capabilities.APIVersions.Has "apps/v1/StatefulSet" -}}
{{- if and (not $choice) $knowsCluster (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) -}}
{{- $choice = "host" -}}
{{- end -}}
{{- end -}}
{{- $choice -}}
{{- end }}

{{/* `label` if a member takes its zone from its label, otherwise `host`. Empty if no member has been scheduled. */}}
{{- define "quorate.zonesOfMembers" -}}
{{- $selector := include "quorate.memberLabels" . | fromYaml -}}
{{- $key := "topology.kubernetes.io/zone" -}}
{{- $found := list -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- $labels := .metadata.labels | default dict -}}
{{- if and .spec.nodeName (deepEqual (pick $labels "quorate/ring" "quorate/role") $selector) -}}
{{- $readsLabel := contains (printf "metadata.labels['%s']" $key) (toRawJson .spec.containers) -}}
{{- $found = append $found (and $readsLabel (not (empty (get $labels $key)))) -}}
{{- end -}}
{{- end -}}
{{- if has true $found }}label{{ else if $found }}host{{ end -}}
{{- end }}
