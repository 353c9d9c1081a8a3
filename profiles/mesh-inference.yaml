# The inference node of a mesh: serves models to the other nodes. It joins through the gateway.
apiVersion: astromesh/v1
kind: RuntimeConfig
metadata:
  name: mesh-inference
spec:
  api:
    port: 8000
  services:
    api: true
    agents: false
    inference: true
    memory: false
    tools: false
    channels: false
    rag: false
    observability: true
  mesh:
    enabled: true
    seeds:
      - http://gateway:8000
