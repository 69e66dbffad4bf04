{{- /*
With `zones: auto`, pods must go on ignoring their zone label when Kubernetes begins to set it. Argo CD renders the chart
again for the new version, and cannot look up an earlier choice. So the pods read the choice themselves, from a ConfigMap
that stays in the cluster when it is no longer rendered. A pod's variable has no default, hence the other ConfigMap.
*/}}
# Applies unless the ConfigMap {{ include "quorate.zonesName" . }} exists.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.zonesName" . }}-default
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
data:
  ZONE_LABEL_SETTING: zone
{{- with include "quorate.zonesChoice" . }}
---
# Do not delete this: the zones of the members could change, and their data would move.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.zonesName" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
  annotations:
    quorate/zones: {{ . }}
    argocd.argoproj.io/sync-options: Prune=false
    argocd.argoproj.io/compare-options: IgnoreExtraneous
data:
  ZONE_LABEL_SETTING: {{ ternary "zone" "fallback_zone" (eq . "label") }}
{{- end }}
