{{- with .Values.podMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "astromesh.name" $ }}
  labels:
    {{- merge (include "astromesh.selector" $ | fromYaml) .labels $.Values.commonLabels | toYaml | nindent 4 }}
spec:
  # The job is then astromesh, as the alerts and the dashboard in recipes/monitoring expect.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "astromesh.selector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: maia
      path: /metrics
      interval: {{ .interval }}
      {{- with .tokenSecretName }}
      authorization:
        type: Bearer
        credentials: {name: {{ quote . }}, key: token}
      {{- end }}
{{- end }}
{{- end }}
