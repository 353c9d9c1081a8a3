{{- /* Rejects combinations of values that the schema cannot explain well. It renders nothing. */}}
{{- $roles := include "astromesh.roles" . | fromYaml }}
{{- $hasKey := and .Values.key.secretName (not .Values.key.acceptPlain) }}
{{- if not $roles }}
{{- fail "no role has replicas: set roles.full.replicas, or those of another role" }}
{{- end }}
{{- if and .Values.plainManifest (without (keys $roles) "full") }}
{{- fail "plainManifest has only the role full: set the replicas of the other roles to 0" }}
{{- end }}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$" (include "astromesh.name" .)) }}
{{- fail "the name of the release, or fullnameOverride, is that of the Service: use up to 40 characters of a-z, 0-9 and -, with a letter first" }}
{{- end }}
{{- if gt (include "astromesh.meshName" . | replace "$(NAMESPACE)" .Release.Namespace | splitList "," | last | len) 64 }}
{{- fail "the names of the namespace and the release are too long for the name of a mesh: set meshName" }}
{{- end }}
{{- if and .Values.agents .Values.agentsConfigMap }}
{{- fail "agents and agentsConfigMap are both set: use one of them" }}
{{- end }}
{{- if and (or .Values.ingress.enabled (ne .Values.service.type "ClusterIP")) (not $hasKey) }}
{{- fail "clients outside the cluster would need no token: set key.secretName, without key.acceptPlain" }}
{{- end }}
{{- if and .Values.service.nodePort (eq .Values.service.type "ClusterIP") }}
{{- fail "a Service of the type ClusterIP has no nodePort: set service.type to NodePort or LoadBalancer" }}
{{- end }}
{{- if and .Values.service.loadBalancerSourceRanges (ne .Values.service.type "LoadBalancer") }}
{{- fail "only a load balancer has loadBalancerSourceRanges: set service.type to LoadBalancer" }}
{{- end }}
{{- if and .Values.ingress.enabled (not .Values.ingress.host) }}
{{- fail "the Ingress has no host: set ingress.host" }}
{{- end }}
{{- if and .Values.podMonitor.enabled .Values.key.secretName (not .Values.podMonitor.tokenSecretName) }}
{{- fail "with a key, Prometheus needs a token: put the output of `astromeshctl key client prometheus --can read` into a Secret, and set podMonitor.tokenSecretName" }}
{{- end }}
{{- range $role, $node := $roles }}
{{- if and $node.modelServer.image (eq (int $node.modelServer.port) 8000) }}
{{- fail (printf "the node of the role %s has port 8000: give the model server another one, and set modelServer.port" $role) }}
{{- end }}
{{- range $key, $value := dict "mesh.name" "meshName" "api.hosts" "hosts" "limits.stop_timeout" "stopTimeoutSeconds" "api.port" "service.port" }}
{{- $path := splitList "." $key }}
{{- if dig (first $path) (last $path) "" $node.config }}
{{- fail (printf "the chart sets config.%s of the role %s itself: use the value %s" $key $role $value) }}
{{- end }}
{{- end }}
{{- end }}
{{- /* Helm shows only the first failure, so this one names all missing choices. */}}
{{- $needsKey := not (or .Values.key.secretName .Values.key.acceptPlain) }}
{{- $needsStorage := false }}
{{- range $node := $roles }}
{{- $needsStorage = or $needsStorage (not (kindIs "bool" $node.storage.persistent)) }}
{{- end }}
{{- if or $needsKey $needsStorage }}
{{- fail (include "astromesh.choices" (dict "key" $needsKey "storage" $needsStorage)) }}
{{- end }}
