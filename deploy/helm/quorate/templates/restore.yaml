{{- if (.Values.restore).file }}
{{- $restore := .Values.restore }}
{{- $claim := $restore.claimName | default (.Values.export).claimName | required "restore.claimName: name the PersistentVolumeClaim with the backups" }}
{{- $args := concat (list "import" (print "/exports/" (trimPrefix "/exports/" $restore.file))) ($restore.extraArgs | default list) }}
{{- $files := list (dict "option" "password-file" "secret" $restore.passwordSecret "key" "password") }}
{{ include "quorate.manualJob" (dict "chart" . "role" "restore" "args" $args "files" $files "claim" (dict "claimName" $claim "readOnly" true)) }}
{{- end }}
