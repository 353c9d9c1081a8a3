# The values of the chart, with their defaults. You must set `key` and `storage.persistent`.
# docs/guides/kubernetes.md has examples, and values.schema.json rejects unknown keys.

# The objects are named after the release. If another chart of the release uses that name too, set one of these at the installation:
# nameOverride is appended to the name of the release, and fullnameOverride replaces it.
nameOverride: ""
fullnameOverride: ""

# Further labels of all objects and pods.
commonLabels: {}

image:
  # Build the image, and push it to a registry that the cluster can pull from. If this names no registry, global.imageRegistry applies.
  repository: astromesh
  # Use a new tag for each build. Machines do not pull a tag again that they already have.
  tag: latest
  # Such as sha256:… It replaces the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # The names of Secrets for the registry. Those of global.imagePullSecrets are added.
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
  # The name of a Secret with the key of the mesh in its entry mesh.key. Required, unless acceptPlain is true.
  secretName: ""
  # With true, every pod that reaches a node can join. Set it to run without a key, or while a running mesh gets its first key.
  acceptPlain: false

# Agents by their names, each with the `spec` of its agent file. Changes need no restart.
agents: {}
# Instead of `agents`: the name of your own ConfigMap with files NAME.agent.yaml.
agentsConfigMap: ""

service:
  # A mesh without a key may only have ClusterIP.
  type: ClusterIP
  port: 8000
  # For the types NodePort and LoadBalancer. With 0, Kubernetes chooses the port.
  nodePort: 0
  loadBalancerSourceRanges: []
  annotations: {}

# The nodes do not call Kubernetes. They need an account of their own only for the identity of a cloud.
serviceAccount:
  create: false
  # By default, the name of the Service if the chart creates the account, and else the default account of the namespace.
  name: ""
  annotations: {}
  # Whether the pods get the token of the account.
  automount: false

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
    - /apply-template
    - /completion
    - /completions
    - /detokenize
    - /embedding
    - /embeddings
    - /infill
    - /mcp
    - /props
    - /rerank
    - /reranking
    - /tokenize
    - /v1/agents
    - /v1/audio
    - /v1/batches
    - /v1/channels
    - /v1/chat
    - /v1/completions
    - /v1/decisions
    - /v1/embeddings
    - /v1/files
    - /v1/images
    - /v1/messages
    - /v1/models
    - /v1/rerank
    - /v1/reranking
    - /v1/responses
    - /v1/runs
    - /v1/systemone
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
  # Namespaces whose pods may call the model servers directly, for example to read their metrics. They need no token for that.
  modelServerNamespaces: []

# Lets Kubernetes evict one pod of each role at a time.
podDisruptionBudget:
  enabled: true

# With true, the chart renders objects that can be applied over recipes/kubernetes/maia.yaml and edited by hand: a StatefulSet whose selector
# has no role, and no restart after a change of the configuration. Only the role full may have replicas. By default, it has the Secret maia-key
# and volumes.
plainManifest: false

# Each node

# The `spec` of runtime.yaml, such as providers and limits. A change restarts the pods, one at a time, unless the nodes reload that
# setting. The chart sets the services of the role, and adds its own seeds.
config: {}

# Variables by their names. A value is a text, a number, or a map with `valueFrom`. A text may refer to another variable: $(POD_IP).
env: {}
# The names of Secrets whose entries become variables, such as OPENAI_API_KEY.
secrets: []

# The folder of a node, with its batches and sessions.
storage:
  # Required. With true, each pod has a PersistentVolumeClaim, and the workload is a StatefulSet. With false, the folder is an emptyDir,
  # and the workload is a Deployment. A later change replaces all pods.
  # persistent: true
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

# Leaves the number of pods to an autoscaler. At the top level, it applies to each role that has replicas.
autoscaling:
  enabled: false
  # With true, the chart makes no HorizontalPodAutoscaler, because you have your own or KEDA's.
  external: false
  # With 0, the replicas of the role.
  minReplicas: 0
  maxReplicas: 10
  # Of the processor time that the node requests. With 0, only `metrics` apply.
  targetCPUUtilizationPercentage: 80
  # As in a HorizontalPodAutoscaler.
  metrics: []
  behavior: {}

# A request for more than 512Mi of memory raises this limit too.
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
  # Kubernetes restarts a server whose healthPath fails for this long. With 0, it never does.
  livenessSeconds: 120
  resources: {}
  securityContext: {}
  volumeMounts: []

# Further volumes of the pod, and where the node mounts them.
volumes: []
volumeMounts: []

# Further containers of the pod. The init containers run before the model server starts.
initContainers: []
extraContainers: []

# The image runs as any user. Where the cluster assigns the ids, as OpenShift does, set fsGroup, runAsUser and runAsGroup to null.
podSecurityContext:
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# A constraint without a labelSelector selects the pods of its role.
topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway}

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
runtimeClassName: ""
