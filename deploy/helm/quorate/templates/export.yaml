{{- if (.Values.export).enabled }}
{{- $export := .Values.export }}
{{- $args := concat (list "export" "/exports" "--compress" (printf "--keep=%d" (int $export.keep))) ($export.extraArgs | default list) }}
{{- $pod := dict "chart" . "workload" (include "quorate.exportName" .) "suffix" "job" "role" "export" "args" $args }}
{{- $_ := set $pod "files" (list (dict "option" "password-file" "secret" $export.passwordSecret "key" "password" "directory" "export")) }}
{{- $_ := set $pod "claim" (dict "claimName" (required "export.claimName: name a PersistentVolumeClaim" $export.claimName)) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $pod.workload }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  schedule: {{ quote $export.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ int $export.deadlineSeconds }}
      template: {{- include "quorate.jobPod" $pod | nindent 8 }}
{{- end }}
