# Runs agents and their tools. The inference node under peers serves the models. The port of the worker is only for other nodes:
# do not publish it.
apiVersion: astromesh/v1
kind: RuntimeConfig
metadata:
  name: worker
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
  peers:
    - name: inference
      url: http://inference:8000
