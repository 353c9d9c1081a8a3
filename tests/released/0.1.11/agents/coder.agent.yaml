# Every key of an agent that is an HTTP server.
apiVersion: astromesh/v1
kind: Agent
metadata: {name: coder}
spec:
  identity: {description: Writes code.}
  idempotent: false
  idempotency_key: true
  parallel: 8
  http: {url: "http://127.0.0.1:8008/run", health: /healthz, health_timeout: 5s, health_interval: 1s}
