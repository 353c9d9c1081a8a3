# The DNS records through which nodes join. They include pods that are not ready, because a node is ready only after it joined.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels:
    {{- include "astromesh.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "astromesh.labels" . | nindent 4 }}
  ports:
    - {name: maia, port: 8000, targetPort: maia}
---
# The service for clients. It leads to ready pods, and each forwards requests to the least busy node.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "astromesh.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "astromesh.labels" . | nindent 4 }}
    {{- if dig "gateway" "replicas" 0 .Values.roles }}
    app.kubernetes.io/component: gateway
    {{- end }}
  ports:
    - {name: http, port: {{ .Values.service.port }}, targetPort: maia}
