{{- if (.Values.metricsService).enabled }}
# Lists the sidecars for Prometheus. The scrape annotations of their pods name one port, which is the application's.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-metrics
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
  annotations:
    {{- range $key, $value := .Values.metricsService.annotations }}
    {{ quote $key }}: {{ quote $value }}
    {{- end }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    quorate/ring: {{ include "quorate.name" . }}
    quorate/role: {{ .Values.layout }}
  ports:
    - {name: metrics, port: 7579, protocol: TCP}
{{- end }}
