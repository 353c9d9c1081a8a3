{{/*
The list `env` of a container, for a map of variables. Kubernetes expands $(NAME) only if NAME stands earlier in the list, so each
pass takes the variables that refer to none of the remaining ones. Those that refer to each other in a circle come last.
*/}}
{{- define "astromesh.env" -}}
{{- $all := . }}
{{- $remaining := keys $all | sortAlpha }}
{{- $ordered := list }}
{{- range until (len $all) }}
{{- $ready := list }}
{{- range $name := $remaining }}
{{- $isReady := true }}
{{- range $other := without $remaining $name }}
{{- if contains (printf "$(%s)" $other) (get $all $name | toString) }}
{{- $isReady = false }}
{{- end }}
{{- end }}
{{- if $isReady }}
{{- $ready = append $ready $name }}
{{- end }}
{{- end }}
{{- range $ready }}
{{- $ordered = append $ordered . }}
{{- $remaining = without $remaining . }}
{{- end }}
{{- end }}
{{- range $name := concat $ordered $remaining }}
{{- $value := get $all $name }}
- name: {{ $name }}
  {{- if kindIs "map" $value }}
  {{- toYaml $value | nindent 2 }}
  {{- else if kindIs "float64" $value }}
  {{- /* `quote` alone writes ten million as 1e+07. */}}
  value: {{ toJson $value | quote }}
  {{- else }}
  value: {{ quote $value }}
  {{- end }}
{{- end }}
{{- end }}
