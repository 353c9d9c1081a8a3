{{- range $node := include "astromesh.roles" . | fromYaml }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $node.name }}
  labels:
    {{- include "astromesh.labels" $ | nindent 4 }}
data:
  runtime.yaml: |
    {{- include "astromesh.runtime" (dict "node" $node "root" $) | nindent 4 }}
{{- end }}
{{- with .Values.agents }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "astromesh.name" $ }}-agents
  labels:
    {{- include "astromesh.labels" $ | nindent 4 }}
data:
  {{- range $name, $spec := . }}
  {{ $name }}.agent.yaml: |
    {{- dict "apiVersion" "astromesh/v1" "kind" "Agent" "metadata" (dict "name" $name) "spec" $spec | toYaml | nindent 4 }}
  {{- end }}
{{- end }}
