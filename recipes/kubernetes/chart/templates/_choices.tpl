{{/* The error for the values that have no default. It shows both sets of lines, because `helm template` cannot tell an upgrade. */}}
{{- define "astromesh.choices" -}}
some values have no default. For a new release, add these lines to your values:
{{ if .key }}
# The Secret that key.secretName names has the output of `astromeshctl key new` as its entry mesh.key.
key: {secretName: maia-key}
{{- end }}
{{- if .storage }}
# With storage.persistent, each pod has a volume.
storage: {persistent: true}
{{- end }}

For a quick try, or a release that already runs without these values, add these instead:
{{ if .key }}
# Every pod that reaches a node can join and read prompts. Keep this while the mesh gets its first key.
key: {acceptPlain: true}
{{- end }}
{{- if .storage }}
# Revocations, sessions and batches are lost if all pods stop at once. A change to true replaces all pods.
storage: {persistent: false}
{{- end }}
{{- end }}
