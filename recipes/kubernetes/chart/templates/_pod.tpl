{{/* The pod template of a role. Takes a map with the `node`, an item of astromesh.roles, and the `root` of the chart. */}}
{{- define "astromesh.pod" -}}
{{- $node := .node }}
{{- $root := .root }}
{{- $agents := "" }}
{{- if has $node.role (list "full" "worker") }}
{{- $agents = $node.agentsConfigMap | default (empty $node.agents | ternary "" (printf "%s-agents" (include "astromesh.name" $root))) }}
{{- end -}}
metadata:
  labels:
    {{- merge (dict "app.kubernetes.io/component" $node.role) $node.selector $node.podLabels $node.labels | toYaml | nindent 4 }}
  {{- with include "astromesh.podAnnotations" . | fromYaml }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with include "astromesh.serviceAccount" $root }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  automountServiceAccountToken: {{ $node.serviceAccount.automount }}
  enableServiceLinks: false
  # More than ASTROMESH_STOP_TIMEOUT, in which the requests in flight finish. A pod without any stops after 5 s (stop_delay): until
  # then it accepts new ones, because the service for clients learns only then that it stops.
  terminationGracePeriodSeconds: {{ add $node.stopTimeoutSeconds 10 }}
  securityContext:
    {{- include "astromesh.withoutNulls" $node.podSecurityContext | nindent 4 }}
  {{- with $node.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- range . }}
    - {{ merge (deepCopy .) (hasKey . "labelSelector" | ternary dict (dict "labelSelector" (dict "matchLabels" $node.selector))) | toYaml | indent 6 | trim }}
    {{- end }}
  {{- end }}
  {{- range $key := list "nodeSelector" "tolerations" "affinity" "priorityClassName" "runtimeClassName" }}
  {{- with get $node $key }}
  {{- dict $key . | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- with concat $node.image.pullSecrets (($node.global | default dict).imagePullSecrets | default list) }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ if kindIs "map" . }}{{ quote .name }}{{ else }}{{ quote . }}{{ end }}
    {{- end }}
  {{- end }}
  {{- if or $node.initContainers $node.modelServer.image }}
  initContainers:
    {{- with $node.initContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- if $node.modelServer.image }}
    {{- include "astromesh.modelServer" $node.modelServer | nindent 4 }}
    {{- end }}
  {{- end }}
  containers:
    - name: astromesh
      image: {{ include "astromesh.image" $root }}
      imagePullPolicy: {{ $node.image.pullPolicy }}
      # Without the entrypoint of the image, which would select a profile.
      command: ["astromeshd", "--config", "/etc/astromesh/runtime.yaml"]
      env:
        - name: NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        {{- include "astromesh.variables" . | trim | nindent 8 }}
      {{- with $node.secrets }}
      envFrom:
        {{- range . }}
        - secretRef: {name: {{ quote . }}}
        {{- end }}
      {{- end }}
      ports:
        - name: maia
          containerPort: 8000
      # /healthz does not depend on joining, so a node that waits for its seeds is not restarted.
      startupProbe:
        httpGet: {path: /healthz, port: maia}
        periodSeconds: 1
        failureThreshold: 120
      livenessProbe:
        httpGet: {path: /healthz, port: maia}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 3
      readinessProbe:
        httpGet: {path: /readyz, port: maia}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 2
      resources:
        {{- include "astromesh.resources" $node | nindent 8 }}
      securityContext:
        {{- include "astromesh.withoutNulls" $node.securityContext | nindent 8 }}
      volumeMounts:
        - {name: configuration, mountPath: /etc/astromesh, readOnly: true}
        # The home folder of the node, for batches, background requests and sessions.
        - {name: data, mountPath: /run/astromesh}
        {{- if $agents }}
        - {name: agents, mountPath: /etc/astromesh/agents, readOnly: true}
        {{- end }}
        {{- if $node.key.secretName }}
        - {name: key, mountPath: /run/secrets/maia, readOnly: true}
        {{- end }}
        {{- with $node.volumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with $node.extraContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  volumes:
    - name: configuration
      configMap: {name: {{ $node.name }}}
    {{- if not $node.storage.persistent }}
    - name: data
      emptyDir: {sizeLimit: {{ $node.storage.size }}}
    {{- end }}
    {{- if $agents }}
    - name: agents
      configMap: {name: {{ quote $agents }}}
    {{- end }}
    {{- with $node.key.secretName }}
    - name: key
      secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
    {{- end }}
    {{- with $node.volumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

{{/* The resources of the node of a role. Kubernetes rejects a request above the limit, so a larger request raises the default limit. */}}
{{- define "astromesh.resources" -}}
{{- $resources := deepCopy .resources }}
{{- $request := dig "requests" "memory" 0 $resources }}
{{- $limit := dig "limits" "memory" "" $resources }}
{{- if and $limit (gt (include "astromesh.bytes" $request | int64) (include "astromesh.bytes" $limit | int64)) }}
{{- if ne (toString $limit) "512Mi" }}
{{- fail (printf "the role %s requests %v of memory, and its limit is %v: raise resources.limits.memory" .role $request $limit) }}
{{- end }}
{{- $_ := set $resources.limits "memory" $request }}
{{- end }}
{{- toYaml $resources }}
{{- end }}

{{/* The annotations of a pod. Takes the same map as astromesh.pod. */}}
{{- define "astromesh.podAnnotations" -}}
{{- $node := .node }}
{{- $all := dict }}
{{- /* These annotations cannot carry a token. */}}
{{- if not (or $node.key.secretName $node.podMonitor.enabled) }}
{{- $all = dict "prometheus.io/scrape" "true" "prometheus.io/port" "8000" }}
{{- end }}
{{- if not $node.storage.persistent }}
{{- $_ := set $all "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "data" }}
{{- end }}
{{- if not $node.plainManifest }}
{{- $_ := set $all "checksum/config" (include "astromesh.checksum" .) }}
{{- end }}
{{- mergeOverwrite $all $node.podAnnotations | toYaml }}
{{- end }}

{{/* The variables of the node: those of the chart, and over them those of the values. Takes the same map. */}}
{{- define "astromesh.variables" -}}
{{- $node := .node }}
{{- $hosts := prepend $node.hosts (printf "%s.$(NAMESPACE)" (include "astromesh.name" .root)) }}
{{- if $node.ingress.enabled }}
{{- $hosts = append $hosts $node.ingress.host }}
{{- end }}
{{- $all := dict
  "ASTROMESH_NODE_NAME" (dict "valueFrom" (dict "fieldRef" (dict "fieldPath" "metadata.name")))
  "ASTROMESH_MESH_NAME" (include "astromesh.meshName" .root)
  "ASTROMESH_HOSTS" (join "," $hosts)
  "ASTROMESH_STOP_TIMEOUT" (printf "%ds" (int $node.stopTimeoutSeconds))
  "ASTROMESH_LOG_FORMAT" "json"
  "HOME" "/run/astromesh"
}}
{{- if $node.key.secretName }}
{{- $_ := set $all "ASTROMESH_KEY_FILE" "/run/secrets/maia/mesh.key" }}
{{- if $node.key.acceptPlain }}
{{- $_ := set $all "ASTROMESH_PLAIN" "accepted" }}
{{- end }}
{{- end }}
{{- range $name, $value := $node.env }}
{{- $_ := set $all $name $value }}
{{- end }}
{{- include "astromesh.env" $all }}
{{- end }}

{{/* The container of a model server, for the value `modelServer`. */}}
{{- define "astromesh.modelServer" -}}
# With restartPolicy, this container stops only after the node. As an ordinary container it would stop at the same time, and break off
# the answers that the node waits for.
- name: model-server
  restartPolicy: Always
  image: {{ quote .image }}
  {{- range $key := list "command" "args" "resources" "securityContext" "volumeMounts" }}
  {{- with get $ $key }}
  {{- dict $key . | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- with .env }}
  env:
    {{- include "astromesh.env" . | trim | nindent 4 }}
  {{- end }}
  startupProbe:
    httpGet: {path: {{ quote .healthPath }}, port: {{ int .port }}}
    periodSeconds: 5
    timeoutSeconds: 5
    failureThreshold: {{ div .startupSeconds 5 }}
  {{- if .livenessSeconds }}
  livenessProbe:
    httpGet: {path: {{ quote .healthPath }}, port: {{ int .port }}}
    periodSeconds: 10
    timeoutSeconds: 10
    failureThreshold: {{ div (add .livenessSeconds 9) 10 }}
  {{- end }}
{{- end }}
