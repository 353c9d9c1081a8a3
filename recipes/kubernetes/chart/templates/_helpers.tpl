{{/* The name of the Service, with which the names of all other objects begin. */}}
{{- define "astromesh.name" -}}
{{- .Values.fullnameOverride | default (list .Release.Name .Values.nameOverride | compact | join "-") }}
{{- end }}

{{/* The labels that select all pods of the mesh. The selector of a workload cannot be changed, so no value adds to them. */}}
{{- define "astromesh.selector" -}}
app.kubernetes.io/name: astromesh
app.kubernetes.io/instance: {{ include "astromesh.name" . | quote }}
{{- end }}

{{/* The labels of all objects. */}}
{{- define "astromesh.labels" -}}
{{- merge (include "astromesh.selector" . | fromYaml) .Values.commonLabels | toYaml }}
{{- end }}

{{/*
The roles that have pods, as a YAML map. Each has the values of the chart with its own merged over them, and also:
`role`, the `name` of its objects, their `labels`, and the `selector` of its pods.
*/}}
{{- define "astromesh.roles" -}}
{{- /* The plain manifest makes the safe choices for its user. */}}
{{- if and .Values.plainManifest (not (or .Values.key.secretName .Values.key.acceptPlain)) }}
{{- $_ := set .Values.key "secretName" "maia-key" }}
{{- end }}
{{- if and .Values.plainManifest (not (kindIs "bool" .Values.storage.persistent)) }}
{{- $_ := set .Values.storage "persistent" true }}
{{- end }}
{{- $roles := dict }}
{{- $mesh := include "astromesh.name" . }}
{{- range $role, $own := .Values.roles }}
{{- if or $own.replicas (dig "autoscaling" "enabled" false $own) }}
{{- $node := mergeOverwrite (deepCopy (omit $.Values "roles")) (deepCopy $own) }}
{{- $selector := include "astromesh.selector" $ | fromYaml }}
{{- if not $.Values.plainManifest }}
{{- $_ := set $selector "app.kubernetes.io/component" $role }}
{{- end }}
{{- if not (has $role (list "full" "inference")) }}
{{- $_ := set $node "modelServer" dict }}
{{- end }}
{{- $name := eq $role "full" | ternary $mesh (printf "%s-%s" $mesh $role) }}
{{- $labels := merge (deepCopy $selector) $.Values.commonLabels }}
{{- $_ := set $roles $role (mergeOverwrite $node (dict "role" $role "name" $name "labels" $labels "selector" $selector)) }}
{{- end }}
{{- end }}
{{- toYaml $roles }}
{{- end }}

{{/* The kind of the workload of a role. Kubernetes does not replace the pod of a StatefulSet whose machine has failed, so only volumes justify one. */}}
{{- define "astromesh.kind" -}}
{{- or .storage.persistent .plainManifest | ternary "StatefulSet" "Deployment" }}
{{- end }}

{{/* The name of the mesh. The pod fills in its namespace, so that a rendered manifest works in each one. */}}
{{- define "astromesh.meshName" -}}
{{- if .Values.meshName -}}
{{ .Values.meshName }}
{{- else if eq (include "astromesh.name" .) "maia" -}}
$(NAMESPACE)
{{- else -}}
$(NAMESPACE).{{ include "astromesh.name" . }}
{{- end }}
{{- end }}

{{/* The name of the ServiceAccount of the pods. Nothing for the default of the namespace. */}}
{{- define "astromesh.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary (include "astromesh.name" .) "") }}
{{- end }}

{{/* The image of the nodes. A repository names a registry if its first part has a dot or a port, or is localhost. */}}
{{- define "astromesh.image" -}}
{{- $image := .Values.image }}
{{- if not (regexMatch "^([^/]*[.:][^/]*|localhost)/" $image.repository) }}
{{- with (.Values.global | default dict).imageRegistry }}{{ trimSuffix "/" . }}/{{ end }}
{{- end }}
{{- $image.repository }}{{ if $image.digest }}@{{ $image.digest }}{{ else }}:{{ $image.tag }}{{ end }}
{{- end }}

{{/* A map as YAML, without the keys that the values have set to null. */}}
{{- define "astromesh.withoutNulls" -}}
{{- $kept := dict }}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{- $_ := set $kept $key $value }}
{{- end }}
{{- end }}
{{- toYaml $kept }}
{{- end }}

{{/* A quantity of Kubernetes, such as 512Mi or 1.5G, in bytes. 0 for other forms. */}}
{{- define "astromesh.bytes" -}}
{{- $text := toString . }}
{{- $units := dict "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $unit := regexFind "[kKMGT]i?$" $text }}
{{- mulf (trimSuffix $unit $text | float64) (get $units $unit | default 1) | int64 }}
{{- end }}
