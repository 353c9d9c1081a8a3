# Accepts requests and forwards them to the worker under peers. Hosts no agents. The profile mesh-gateway finds its workers by
# itself.
apiVersion: astromesh/v1
kind: RuntimeConfig
metadata:
  name: gateway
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
  peers:
    - name: worker
      url: http://worker:8000
