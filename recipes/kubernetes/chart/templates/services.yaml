# The DNS records through which nodes join. They include pods that are not ready, because a node is ready only after it joined.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "astromesh.name" . }}-nodes
  labels:
    {{- include "astromesh.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "astromesh.selector" . | nindent 4 }}
  ports:
    - {name: maia, port: 8000, targetPort: maia}
---
# The service for clients. It leads to ready pods, and each forwards requests to the least busy node.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "astromesh.name" . }}
  labels:
    {{- include "astromesh.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "astromesh.selector" . | nindent 4 }}
    {{- if hasKey (include "astromesh.roles" . | fromYaml) "gateway" }}
    app.kubernetes.io/component: gateway
    {{- end }}
  ports:
    - {name: http, port: {{ .Values.service.port }}, targetPort: maia{{ with .Values.service.nodePort }}, nodePort: {{ . }}{{ end }}}
