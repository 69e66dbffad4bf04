# For discovery. It must list every pod with data, ready or not: the ring takes a member that is not listed for gone.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ipFamilyPolicy: PreferDualStack
  selector: {{- include "quorate.memberLabels" . | nindent 4 }}
  ports:
    - {name: quic, port: 7479, protocol: UDP}
    - {name: http, port: 7579, protocol: TCP}
