apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
data:
  quorate.toml: |
    {{- include "quorate.config" . | trim | nindent 4 }}
