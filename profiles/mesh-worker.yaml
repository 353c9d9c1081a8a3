# A worker of a mesh: runs agents and their tools. Start as many as you need. It joins through the gateway. Its port is only for
# the other nodes: do not publish it.
apiVersion: astromesh/v1
kind: RuntimeConfig
metadata:
  name: mesh-worker
spec:
  api:
    port: 8000
  services:
    api: true
    agents: true
    inference: false
    memory: true
    tools: true
    channels: false
    rag: true
    observability: true
  mesh:
    enabled: true
    seeds:
      - http://gateway:8000
