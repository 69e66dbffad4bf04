{{/* Where the pods with data run, as fields of their spec. */}}
{{- define "quorate.placement" -}}
{{- $members := .Values.members -}}
{{- $selector := dict "matchLabels" (include "quorate.memberLabels" . | fromYaml) -}}
{{- $defaults := dict "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" "labelSelector" $selector -}}
{{- $hosts := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
{{- $zones := dict "topologyKey" "topology.kubernetes.io/zone" -}}
topologySpreadConstraints:
  {{- range $members.topologySpreadConstraints | default (list $hosts $zones) }}
  - {{ merge (deepCopy .) (ternary (omit $defaults "labelSelector") $defaults (hasKey . "labelSelector")) | toJson }}
  {{- end }}
{{- /* On hosts without a zone label the scheduler ignores both constraints, so an anti-affinity is always needed. */ -}}
{{- $kind := "preferredDuringSchedulingIgnoredDuringExecution" -}}
{{- $term := dict "weight" 100 "podAffinityTerm" $hosts -}}
{{- if and $members.onePerHost (eq .Values.layout "proxy") -}}
{{- $kind = "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $term = $hosts -}}
{{- end -}}
{{- $affinity := $members.affinity | default dict | deepCopy -}}
{{- $terms := append (dig "podAntiAffinity" $kind list $affinity) $term }}
affinity: {{ mergeOverwrite $affinity (dict "podAntiAffinity" (dict $kind $terms)) | toJson }}
{{- end }}

{{/* Not empty if the members get a disruption budget. Kubernetes evicts no pod that two budgets select. */}}
{{- define "quorate.hasBudget" -}}
{{- $wanted := toString .Values.disruptionBudget -}}
{{- $mayHaveOne := false -}}
{{- range .Values.applications -}}
{{- if and (eq $.Values.layout "member") (not .containers) }}{{ $mayHaveOne = true }}{{ end -}}
{{- end -}}
{{- if or (eq $wanted "true") (and (ne $wanted "false") (not $mayHaveOne)) }}true{{ end -}}
{{- end }}
