{{/* The strategic merge patch that adds the sidecar to a Deployment. Takes `chart` (this chart's context) and `name`. */}}
{{- define "quorate.patch" -}}
{{- $node := dict "chart" .chart "name" .name "role" .chart.Values.layout -}}
{{- $volumes := list "quorate-data" "quorate-tmp" -}}
{{- range .chart.Values.applications -}}
{{- if eq .name $.name }}{{ $volumes = concat $volumes (.safeToEvictVolumes | default list) }}{{ end -}}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ quote .name }}
spec:
  {{- if eq $node.role "member" }}
  # An old pod stops only when a new one has its data.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 25%, maxUnavailable: 0}
  {{- end }}
  template:
    metadata:
      labels:
        quorate/ring: {{ include "quorate.name" .chart }}
        quorate/role: {{ $node.role }}
      annotations:
        quorate/config: {{ include "quorate.config" $node | sha256sum | quote }}
        {{ include "quorate.safeToEvict" . }}: {{ join "," $volumes | quote }}
    spec:
      initContainers:
        - restartPolicy: Always
          {{- include "quorate.container" $node | nindent 10 }}
      {{- include "quorate.podSpec" $node | nindent 6 }}
{{- end }}

{{/* A Deployment with the sidecar added. Takes `chart` and the `deployment` as YAML text, whose own values win. */}}
{{- define "quorate.withSidecar" -}}
{{- $deployment := fromYaml .deployment -}}
{{- with $deployment.Error }}{{ fail . }}{{ end -}}
{{- $name := $deployment.metadata.name -}}
{{- if not (has $name (include "quorate.workloads" .chart | fromJsonArray)) -}}
{{- fail (printf "add {name: %s} to the `applications` of the chart quorate" $name) -}}
{{- end -}}
{{- $patch := include "quorate.patch" (dict "chart" .chart "name" $name) | fromYaml -}}
{{- if $deployment.spec.strategy }}{{ $_ := unset $patch.spec "strategy" }}{{ end -}}
{{- $annotations := $deployment.spec.template.metadata.annotations | default dict -}}
{{- $safeToEvict := include "quorate.safeToEvict" . -}}
{{- with get $annotations $safeToEvict -}}
{{- $_ := set $annotations $safeToEvict (print (get $patch.spec.template.metadata.annotations $safeToEvict) "," .) -}}
{{- end -}}
{{- $pod := $deployment.spec.template.spec -}}
{{- range $key := list "initContainers" "volumes" "imagePullSecrets" -}}
{{- with get $patch.spec.template.spec $key -}}
{{- $_ := set $pod $key (concat . (get $pod $key | default list) | uniq) -}}
{{- end -}}
{{- end -}}
{{- merge $deployment $patch | toYaml -}}
{{- end }}
