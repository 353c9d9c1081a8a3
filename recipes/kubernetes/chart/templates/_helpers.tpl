{{/* The labels of all objects, which also select all pods of the mesh. */}}
{{- define "astromesh.labels" -}}
app.kubernetes.io/name: astromesh
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/*
The roles that have replicas, as a YAML map. Each has the values of the chart with its own merged over them, and also:
`role`, the `name` of its objects, and the `selector` of its pods.
*/}}
{{- define "astromesh.roles" -}}
{{- $roles := dict }}
{{- range $role, $own := .Values.roles }}
{{- if $own.replicas }}
{{- $node := mergeOverwrite (deepCopy (omit $.Values "roles")) (deepCopy $own) }}
{{- $selector := include "astromesh.labels" $ | fromYaml }}
{{- if not $.Values.plainManifest }}
{{- $_ := set $selector "app.kubernetes.io/component" $role }}
{{- end }}
{{- if not (has $role (list "full" "inference")) }}
{{- $_ := set $node "modelServer" dict }}
{{- end }}
{{- $name := eq $role "full" | ternary $.Release.Name (printf "%s-%s" $.Release.Name $role) }}
{{- $_ := set $roles $role (mergeOverwrite $node (dict "role" $role "name" $name "selector" $selector)) }}
{{- end }}
{{- end }}
{{- toYaml $roles }}
{{- end }}

{{/* The name of the mesh. The pod fills in its namespace, so that a rendered manifest works in each one. */}}
{{- define "astromesh.meshName" -}}
{{- if .Values.meshName -}}
{{ .Values.meshName }}
{{- else if eq .Release.Name "maia" -}}
$(NAMESPACE)
{{- else -}}
$(NAMESPACE).{{ .Release.Name }}
{{- end }}
{{- end }}

{{/* The list `env` of a container, for a map of variables. */}}
{{- define "astromesh.env" -}}
{{- range $name, $value := . }}
- name: {{ $name }}
  {{- if kindIs "map" $value }}
  {{- toYaml $value | nindent 2 }}
  {{- else if kindIs "float64" $value }}
  value: {{ int64 $value | quote }}
  {{- else }}
  value: {{ quote $value }}
  {{- end }}
{{- end }}
{{- end }}
