# The values of the chart, with their defaults. docs/KUBERNETES.md has examples, and values.schema.json rejects unknown keys.

image:
  # Build the image, and push it to a registry that the cluster can pull from.
  repository: astromesh
  # Use a new tag for each build. Machines do not pull a tag again that they already have.
  tag: latest
  pullPolicy: IfNotPresent
  # The names of Secrets for the registry.
  pullSecrets: []

# Each role with replicas gets its own workload. A role may repeat the keys below "Each node": maps are merged, and lists are replaced.
# Clients reach the gateways, or all nodes if there are no gateways.
roles:
  # Has all services.
  full:
    replicas: 3
  # Accepts requests, and forwards them.
  gateway:
    replicas: 0
  # Runs agents and their tools.
  worker:
    replicas: 0
  # Serves models.
  inference:
    replicas: 0

# Nodes with different mesh names reject each other. By default, the name is the namespace if the release is called maia, and else
# NAMESPACE.RELEASE. To rename a running mesh, upgrade first with "OLD,NEW", and then with "NEW".
meshName: ""

# Further host names by which clients call the nodes. Those of the Service and of the Ingress are always accepted.
hosts: []

key:
  # The name of a Secret with the key of the mesh in its entry mesh.key. Without one, every pod that reaches a node can join.
  secretName: ""
  # With true, nodes without a key are accepted too. Use it only while a running mesh gets its first key.
  acceptPlain: false

# Agents by their names, each with the `spec` of its agent file. Changes need no restart.
agents: {}
# Instead of `agents`: the name of your own ConfigMap with files NAME.agent.yaml.
agentsConfigMap: ""

service:
  # A mesh without a key may only have ClusterIP.
  type: ClusterIP
  port: 8000
  annotations: {}

# Needs a key. Add the namespace of the controller to networkPolicy.namespaces.
ingress:
  enabled: false
  className: ""
  host: ""
  # The name of a Secret with the certificate for the host.
  tlsSecretName: ""
  # Let the controller wait 660 s for a response, pass streams on without buffering, and accept bodies of 200 MB.
  annotations: {}
  # The APIs for clients. The routes below /v1/mesh are for nodes and operators, and stay inside the cluster.
  paths:
    - /api
    - /mcp
    - /rerank
    - /v1/agents
    - /v1/audio
    - /v1/batches
    - /v1/channels
    - /v1/chat
    - /v1/completions
    - /v1/embeddings
    - /v1/files
    - /v1/images
    - /v1/messages
    - /v1/models
    - /v1/rerank
    - /v1/responses
    - /v1/runs
    - /v2/rerank

# For the Prometheus Operator. Add the namespace of Prometheus to networkPolicy.namespaces.
podMonitor:
  enabled: false
  interval: 15s
  # The labels by which your Prometheus selects PodMonitors.
  labels: {}
  # The name of a Secret with a token in its entry token. A mesh with a key needs it: astromeshctl key client prometheus --can read.
  tokenSecretName: ""

# Admits only the nodes, and pods with the label astromesh.io/client: "true" in any namespace.
networkPolicy:
  enabled: true
  # Namespaces whose pods are admitted without the label.
  namespaces: []

# Lets Kubernetes evict one pod of each role at a time.
podDisruptionBudget:
  enabled: true

# With true, the chart renders objects that can be applied over recipes/kubernetes/maia.yaml and edited by hand: a StatefulSet whose selector
# has no role, and no restart after a change of the configuration. Only the role full may have replicas.
plainManifest: false

# Each node

# The `spec` of runtime.yaml, such as providers and limits. A change restarts the pods, one at a time. The chart sets the services of the
# role, and adds its own seeds.
config: {}

# Variables by their names. A value is a text, or a map with `valueFrom`.
env: {}
# The names of Secrets whose entries become variables, such as OPENAI_API_KEY.
secrets: []

# The folder of a node, with its batches and sessions.
storage:
  # With false, the folder is an emptyDir, and the workload is a Deployment. With true, each pod has a PersistentVolumeClaim, and the
  # workload is a StatefulSet.
  persistent: false
  # In Mi, Gi or Ti. Batches may take three quarters of it.
  size: 10Gi
  # The StorageClass of the claims. By default that of the cluster.
  className: ""

# The time for the graceful shutdown of a pod, nearly all of it for the requests in flight. A pod without requests stops after about 6 s.
stopTimeoutSeconds: 600

# How a Deployment replaces its pods. If there is no free GPU for one more pod, set maxSurge: 0 and maxUnavailable: 1.
rollingUpdate:
  maxSurge: 1
  maxUnavailable: 0

resources:
  requests: {cpu: 100m, memory: 64Mi}
  limits: {memory: 512Mi}

# A model server in each pod of the roles inference and full, such as vLLM. It starts before the node, and stops after it.
modelServer:
  # Without an image, there is no model server.
  image: ""
  command: []
  args: []
  env: {}
  # The API of the server: openai or ollama.
  type: openai
  # The server must listen on this port, at all addresses of the pod. The node has port 8000.
  port: 9000
  # The node starts when this path responds. For Ollama, use /.
  healthPath: /health
  # How long the server may take to load its model.
  startupSeconds: 1800
  resources: {}
  securityContext: {}
  volumeMounts: []

# Further volumes of the pod, and where the node mounts them.
volumes: []
volumeMounts: []

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
runtimeClassName: ""
