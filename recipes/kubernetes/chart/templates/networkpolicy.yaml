{{- if .Values.networkPolicy.enabled }}
# Only the nodes, and pods with the label astromesh.io/client in any namespace, can connect. Add this label to your monitoring. Probes of
# the kubelet are always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "astromesh.name" . }}
  labels:
    {{- include "astromesh.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "astromesh.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {protocol: TCP, port: maia}
      {{- /* Clients of the other types come from outside the cluster, and have no labels. */}}
      {{- if eq .Values.service.type "ClusterIP" }}
      from:
        - podSelector:
            matchLabels:
              {{- include "astromesh.selector" . | nindent 14 }}
        - namespaceSelector: {}
          podSelector:
            matchLabels: {astromesh.io/client: "true"}
        {{- range .Values.networkPolicy.namespaces }}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ quote . }}}
        {{- end }}
      {{- end }}
    {{- $ports := list }}
    {{- range include "astromesh.roles" . | fromYaml }}
    {{- if .modelServer.image }}
    {{- $ports = append $ports (dict "protocol" "TCP" "port" (int .modelServer.port)) }}
    {{- end }}
    {{- end }}
    {{- if and $ports .Values.networkPolicy.modelServerNamespaces }}
    - ports: {{ uniq $ports | toJson }}
      from:
        {{- range .Values.networkPolicy.modelServerNamespaces }}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ quote . }}}
        {{- end }}
    {{- end }}
{{- end }}
