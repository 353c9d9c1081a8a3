apiVersion: astromesh/v1
kind: Agent
metadata:
  name: coder
spec:
  identity:
    description: Repeats the question, and names the container that has answered.
  http:
    # The name of the service in own-agent.yml. It has an address for each container, and the workers spread the runs over them.
    url: http://coder:9000/run
    health: /healthz
