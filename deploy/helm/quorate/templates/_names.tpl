{{/* It begins with "quorate", so that the certificate of an application named like the release covers no member. */}}
{{- define "quorate.name" -}}
{{- $name := ternary .Release.Name (print "quorate-" .Release.Name) (hasPrefix "quorate" .Release.Name) -}}
{{- /* A StatefulSet's name has at most 52 characters, and a Service's has no dots. */ -}}
{{- if or (gt (len $name) 52) (contains "." $name) -}}
{{- $name = printf "%s-%s" ($name | replace "." "-" | trunc 43) (sha256sum $name | trunc 8) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* Selects the pods with data. */}}
{{- define "quorate.memberLabels" -}}
quorate/ring: {{ include "quorate.name" . }}
quorate/role: member
{{- end }}

{{/* The ring in the names of CronJobs, which have at most 52 characters. */}}
{{- define "quorate.shortName" -}}
{{- $ring := include "quorate.name" . -}}
{{- if gt (len $ring) 40 }}{{ $ring = printf "%s-%s" (trunc 31 $ring) (sha256sum $ring | trunc 8) }}{{ end -}}
{{ $ring }}
{{- end }}

{{/* The CronJob for backups. The certificates of existing releases contain this name, so it must not change. */}}
{{- define "quorate.exportName" -}}
export-{{ include "quorate.shortName" . }}
{{- end }}

{{/* The Jobs that import, verify and restore, which share a certificate. */}}
{{- define "quorate.importName" -}}
import-{{ include "quorate.shortName" . }}
{{- end }}

{{/* The names of the StatefulSet, the Jobs and the Deployments, as a JSON list. Each has one certificate for all its pods. */}}
{{- define "quorate.workloads" -}}
{{- $names := ternary (list (include "quorate.name" .)) list (eq .Values.layout "proxy") -}}
{{- if (.Values.export).enabled }}{{ $names = append $names (include "quorate.exportName" .) }}{{ end -}}
{{- if or (.Values.import).source (.Values.restore).file }}{{ $names = append $names (include "quorate.importName" .) }}{{ end -}}
{{- range .Values.applications -}}
{{- if has .name $names }}{{ fail (printf "applications: the name %s is used twice" .name) }}{{ end -}}
{{- $names = append $names .name -}}
{{- end -}}
{{- toJson $names -}}
{{- end }}

{{/* The Cluster Autoscaler does not remove the host of a pod with an emptyDir that this annotation does not list. */}}
{{- define "quorate.safeToEvict" -}}
cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes
{{- end }}

{{/* The Secret of a workload. Takes its name. */}}
{{- define "quorate.secret" -}}
{{ . }}-node-tls
{{- end }}
