# The long run that keeps a worker of `local_cluster` busy.
apiVersion: astromesh/v1
kind: Agent
metadata:
  name: narrator
spec:
  model:
    primary: {provider: ollama, model: storyteller}
