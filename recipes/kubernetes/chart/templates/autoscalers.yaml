{{- range $node := include "astromesh.roles" . | fromYaml }}
{{- with $node.autoscaling }}
{{- if and .enabled (not .external) }}
{{- $least := .minReplicas | default $node.replicas | default 1 | int }}
{{- if gt $least (int .maxReplicas) }}
{{- fail (printf "the role %s has at least %d pods, and at most %d: raise autoscaling.maxReplicas" $node.role $least (int .maxReplicas)) }}
{{- end }}
{{- if not (or .targetCPUUtilizationPercentage .metrics) }}
{{- fail (printf "the autoscaler of the role %s has no metric: set autoscaling.metrics" $node.role) }}
{{- end }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $node.name }}
  labels:
    {{- toYaml $node.labels | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: {{ include "astromesh.kind" $node }}, name: {{ $node.name }}}
  minReplicas: {{ $least }}
  maxReplicas: {{ .maxReplicas }}
  metrics:
    {{- with .targetCPUUtilizationPercentage }}
    # Only the node counts, because other containers of the pod may request no processor time.
    - type: ContainerResource
      containerResource: {name: cpu, container: astromesh, target: {type: Utilization, averageUtilization: {{ . }}}}
    {{- end }}
    {{- with .metrics }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .behavior }}
  behavior:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
