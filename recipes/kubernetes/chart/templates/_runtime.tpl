{{/* The runtime.yaml of a role. Takes a map with the `node`, an item of astromesh.roles, and the `root` of the chart. */}}
{{- define "astromesh.runtime" -}}
{{- $node := .node }}
{{- $spec := dict "limits" (dict "batch_disk_bytes" (include "astromesh.batchBytes" $node.storage.size | int64)) }}

{{- /* The services that are off, as in the folder profiles. */}}
{{- $off := dict
  "gateway" (list "agents" "inference" "memory" "tools" "rag")
  "worker" (list "inference" "channels")
  "inference" (list "agents" "memory" "tools" "channels" "rag")
}}
{{- range index $off $node.role }}
{{- $spec = mergeOverwrite $spec (dict "services" (dict . false)) }}
{{- end }}
{{- $spec = mergeOverwrite $spec (deepCopy $node.config) }}

{{- /* A node warns of settings for a service that it lacks. That is right for those of its role, but not for the common ones. */}}
{{- $common := .root.Values.config | default dict }}
{{- range $key, $service := dict "providers" "inference" "find_servers" "inference" "memory" "agents" }}
{{- if and (not (dig "services" $service true $spec)) (deepEqual (get $spec $key) (get $common $key)) }}
{{- $spec = omit $spec $key }}
{{- end }}
{{- end }}

{{- with $node.modelServer }}
{{- if .image }}
{{- $url := printf "http://127.0.0.1:%d%s" (int .port) (eq .type "openai" | ternary "/v1" "") }}
{{- $_ := set $spec "providers" (prepend ($spec.providers | default list) (dict "name" "local" "type" .type "base_url" $url)) }}
{{- end }}
{{- end }}

{{- $mesh := $spec.mesh | default dict }}
{{- $service := include "astromesh.name" .root }}
{{- $seeds := list (printf "srv://_maia._tcp.%s-nodes" $service) (printf "http://%s:%d" $service (int $node.service.port)) -}}
apiVersion: astromesh/v1
kind: RuntimeConfig
metadata:
  name: {{ $node.role }}
spec:
  {{- omit $spec "mesh" | toYaml | nindent 2 }}
  mesh:
    {{- mergeOverwrite (omit $mesh "seeds") (dict "enabled" true) | toYaml | nindent 4 }}
    # The headless service has an SRV record for each pod. DNS servers may cache these records for half a minute, so a new pod also
    # asks the service for clients, whose address never changes.
    seeds: {{ concat $seeds ($mesh.seeds | default list) | toJson }}
{{- end }}

{{/* Three quarters of a size such as 10Gi, in bytes. Kubernetes evicts a pod whose emptyDir exceeds its size, so the node must stop before. */}}
{{- define "astromesh.batchBytes" -}}
{{- div (mul (include "astromesh.bytes" . | int64) 3) 4 }}
{{- end }}

{{/*
A checksum of the settings whose change needs a restart. Takes the same map as astromesh.runtime. The keys that are left out are those
that a node reloads: APPLIED in astromesh-core/node/src/administration/reload.rs.
*/}}
{{- define "astromesh.checksum" -}}
{{- $spec := omit (include "astromesh.runtime" . | fromYaml).spec "providers" "models" "channels" }}
{{- $_ := set $spec "log" (omit ($spec.log | default dict) "level") }}
{{- $api := omit ($spec.api | default dict) "revoked" }}
{{- /* A node reloads its certificate, but needs a restart to begin or end serving HTTPS. */}}
{{- $_ = set $spec "api" (set $api "tls" (not (empty $api.tls))) }}
{{- toJson $spec | sha256sum }}
{{- end }}
