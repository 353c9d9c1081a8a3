# The gateway of a mesh: accepts requests and forwards them to the nodes that host the agent or the model. It has no seeds,
# because the other nodes join through it.
apiVersion: astromesh/v1
kind: RuntimeConfig
metadata:
  name: mesh-gateway
spec:
  api:
    port: 8000
  services:
    api: true
    agents: false
    inference: false
    memory: false
    tools: false
    channels: true
    rag: false
    observability: true
  mesh:
    enabled: true
    seeds: []
