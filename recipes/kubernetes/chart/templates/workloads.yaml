{{- range $node := include "astromesh.roles" . | fromYaml }}
{{- $kind := include "astromesh.kind" $node }}
---
apiVersion: apps/v1
kind: {{ $kind }}
metadata:
  name: {{ $node.name }}
  labels:
    {{- toYaml $node.labels | nindent 4 }}
spec:
  {{- /* With this field, each upgrade would undo what the autoscaler has done. */}}
  {{- if not $node.autoscaling.enabled }}
  replicas: {{ $node.replicas }}
  {{- end }}
  {{- if eq $kind "StatefulSet" }}
  serviceName: {{ include "astromesh.name" $ }}-nodes
  # The nodes can start in any order.
  podManagementPolicy: Parallel
  {{- else }}
  # A Deployment does not wait until an old pod has ended. In this time, the pod hands its data over before the next one stops.
  minReadySeconds: 10
  # A model server may take long to start.
  progressDeadlineSeconds: {{ add 600 (empty $node.modelServer.image | ternary 0 $node.modelServer.startupSeconds) }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      {{- toYaml $node.rollingUpdate | nindent 6 }}
  {{- end }}
  selector:
    matchLabels:
      {{- toYaml $node.selector | nindent 6 }}
  template:
    {{- include "astromesh.pod" (dict "node" $node "root" $) | nindent 4 }}
  {{- if $node.storage.persistent }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $node.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $node.storage.size }}}
  {{- end }}
{{- if $node.podDisruptionBudget.enabled }}
---
# Kubernetes may stop one pod at a time for maintenance.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $node.name }}
  labels:
    {{- toYaml $node.labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- toYaml $node.selector | nindent 6 }}
{{- end }}
{{- end }}
