apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
data:
  {{- range list "member" "proxy" }}
  {{ . }}.toml: |
    {{- include "quorate.config" (dict "chart" $ "role" .) | trim | nindent 4 }}
  {{- end }}
