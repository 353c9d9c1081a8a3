# The settings of a node, with their defaults or examples. Only the first two keys are required. Unknown keys are errors. A few internal limits
# are left out: runtime.schema.json has them.
#
# A time is a number of seconds (2, 0.2) or has a unit: 200ms, 30s, 5m, 2h, 1d. A name in brackets is the variable that sets the key.
# `astromeshd --check` checks a file, and `astromeshd --print` prints the configuration that flags, variables and file make together.
# runtime.schema.json is the JSON Schema of this file. reference/configuration.md shows how to use it.
apiVersion: astromesh/v1
kind: RuntimeConfig
metadata:
  # The role that people see. It changes nothing else.
  name: custom
spec:
  api:
    # The address to listen on: one of this machine, or 0.0.0.0 for all. By default all with a key and in the image, and
    # else 127.0.0.1. Without a key, every machine that reaches this address can use the node and join it.
    host: 127.0.0.1
    # The port for clients and other nodes. [ASTROMESH_PORT]
    port: 8000
    # Threads that serve connections, 1 to 256. By default one for each processor, at most 4. The mesh has a thread of
    # its own.
    threads: 2
    # Names in public DNS by which clients reach this node. None by default. [ASTROMESH_HOSTS]
    hosts: [maia.example.com]
    # Origins of web pages that may call this node; "*" for all. None by default. [ASTROMESH_ORIGINS]
    origins: ["https://app.example.com"]
    # With true, the node accepts every client, because something in front of it authenticates them. It does not change
    # `host`. [ASTROMESH_OPEN]
    open: false
    # Names of clients whose tokens are not accepted. None by default. Changes need no restart. [ASTROMESH_REVOKED]
    revoked: [old-app]
    # The file with the key of the mesh. None by default. The variable ASTROMESH_KEY can contain the key instead.
    # [ASTROMESH_KEY_FILE]
    key_file: /etc/astromesh/mesh.key
    # With true, programs on this machine need no token, also if the mesh has a key. Web pages of other origins and
    # proxies do. A revoked or expired token is still refused.
    trust_local: false
    # With a certificate, the port also speaks HTTPS. None by default.
    tls:
      # The certificate and those of its authorities, in PEM. The node reads both files again when they change.
      certificate: /etc/astromesh/tls.crt
      # Its private key, in PEM.
      key: /etc/astromesh/tls.key
    # Whether streams have comments while a model is silent, so that proxies keep them open. A few clients take comments
    # for JSON.
    keep_alive: true
    # With "accepted", a node with a key also accepts nodes without one: for the time in which a mesh gets its first
    # key. It also lets a node that had a key start without one. [ASTROMESH_PLAIN]
    plain: rejected

  # All services are on unless the file turns them off.
  services:
    # Answers clients. Without it, the node only answers health checks and other nodes.
    api: true
    # Runs agents.
    agents: true
    # Serves models, and reads the variables of model providers, such as OPENAI_API_KEY.
    inference: true
    # Uses the server in `memory`. Without it, the node keeps the history of its own sessions.
    memory: true
    # Runs agents that have tools.
    tools: true
    # Accepts messages for channels.
    channels: true
    # Only a label that other nodes see: the daemon has no retrieval. On by default; a file that sets it to true gets a
    # warning.
    rag: true
    # Has /metrics.
    observability: true

  mesh:
    # Whether the node joins a mesh. Off by default. [ASTROMESH_MESH_ENABLED]
    enabled: true
    # Nodes with different names reject each other. To rename a running mesh, restart its nodes with both names
    # ("default,prod"), and then with the new one. [ASTROMESH_MESH_NAME]
    name: default
    # The name that people see. The host name by default.
    node_name: worker-1
    # The address at which other nodes call this one. By default the node finds it out. [ASTROMESH_ADVERTISE]
    advertise: http://10.0.0.7:8000
    # Any nodes of the mesh, through which this one joins: http://host:port, or srv://name for SRV records. None by
    # default. [ASTROMESH_SEEDS]
    seeds: ["http://10.0.0.1:8000", "http://10.0.0.2:8000"]
    # A file in which the node keeps the addresses of up to 64 members, also of those that are off. When it starts,
    # these are seeds, too. `mesh leave` empties the file. A file with other text and no address is left alone. None by
    # default.
    seeds_file: /var/lib/astromesh/members
    # Whether the node looks in its own networks for members that are missing, because they may have new addresses. This
    # needs a key. By default, a node with a `seeds_file` looks.
    find_members: true
    # DNS servers for the names in `seeds`, which must be complete. Those of the system by default.
    name_servers: [10.0.0.53]
    # The timeouts for failures, unless they are set below: standard (15 and 30 s), or quick (6 and 12 s) for up to some
    # hundred nodes in one data center. [ASTROMESH_MESH_PRESET]
    preset: standard
    # With fixed, each silent member gets the whole `dead_timeout`. With fast_fail, a member whose port refuses
    # connections is dead 3 s after `failure_timeout`. [ASTROMESH_FAILURE_DETECTOR]
    failure_detector: fixed
    # Time between two gossip rounds. To detect failures after 6 s, use 0.5 here, and 3 and 6 for the next two.
    gossip_interval: 2
    # Silence after which a member is suspect: at least three intervals. Use the same times on all nodes.
    failure_timeout: 15
    # Silence after which a member is dead.
    dead_timeout: 30
    # Members that a node contacts in a round.
    gossip_fanout: 3
    # How long a node must be up before it replaces the leader.
    stable_after: 10
    # The machine sleeps if nobody has used it for so long, at least a minute. This needs Linux with systemd. Never by
    # default. [ASTROMESH_SLEEP_AFTER]
    sleep_after: 20m
    # With this number, there is a leader only while more than half of so many nodes are alive. None by default.
    expected_nodes: 3
    # With `expected_nodes`, a failed leader is replaced after about this time: 0.1 to 15 s. The leader calls each node
    # ten times in it. By default, it is `failure_timeout`, and 15 s at most.
    lease_duration: 15

  # Model servers. Those that variables such as OLLAMA_HOST name come after them. Changes need no restart.
  providers:
    # Its name in messages and in agent files.
    - name: gpu-1
      # openai (also for vLLM, llama.cpp and others), anthropic or ollama. openai by default.
      type: openai
      # Its address, as its own clients take it. Each type has a default.
      base_url: http://127.0.0.1:8080/v1
      # The variable that contains its key. For a variable NAME, NAME_FILE can name a file with the key instead. None by
      # default.
      api_key_env: GPU_KEY
      # Header fields that a proxy in front of it wants, each with such a variable. None by default.
      headers_env: {CF-Access-Client-Id: CLIENT_ID}
      # The models that it gets requests for. `qwen*` is a prefix, and `fast: NAME` another name for a model. By default
      # those in its own list.
      models: [qwen*, fast: "qwen3:8b"]
      # The APIs that it speaks. Each type has a default.
      apis: [chat/completions, embeddings]
      # Whether it continues answers that broke off elsewhere. By default, if it can and has a private address.
      continues: true
      # How many requests it runs at once, an Ollama server for each model. Further ones wait on this node, in a fair
      # order. By default what the server reports, or else what the node finds out. Ollama runs one at a time, unless
      # `OLLAMA_NUM_PARALLEL` is set.
      parallel: 4

  # Whether the node looks for model servers on its machine, such as Ollama. Other machines can use them once the mesh
  # has a key. By default, only a node without any configuration looks. [ASTROMESH_FIND_SERVERS]
  find_servers: false

  # Where the node keeps who has used how much. By default usage.json in the folder of the node. [ASTROMESH_USAGE_FILE]
  usage_file: /var/lib/astromesh/usage.json

  models:
    # How much disk space all models of this machine may take when astromeshctl pull adds one. None by default: then a
    # person has to choose the machine. Changes need no restart.
    disk: 100GB

  # Other nodes, if there is no mesh. With a mesh they are ignored.
  peers:
    # Its name in messages.
    - name: worker
      # Its address.
      url: http://worker:8000
      # What it is used for: `agents`, `inference`, or all by default.
      services: [agents]
      # With true, it is called without TLS although this node has a key.
      plain: false

  memory:
    # A Redis or Valkey server for the history of sessions: redis://USER@HOST:PORT/DATABASE, or rediss:// for TLS. None
    # by default. The password is in ASTROMESH_MEMORY_PASSWORD, or in the file that ASTROMESH_MEMORY_PASSWORD_FILE
    # names. [ASTROMESH_MEMORY_URL]
    url: redis://10.0.0.9:6379
    # With false, agents run without the history while the server is unavailable.
    required: true

  # Programs that ask agents by signed messages, at POST /v1/channels/NAME.
  channels:
    support:
      # slack, github or whatsapp. By default any program that signs its messages can use the channel.
      type: slack
      # The agent that answers the messages.
      agent: helper
      # The variable that contains the secret for the signatures. For a variable NAME, NAME_FILE can name a file with
      # the secret instead.
      secret_env: SLACK_SIGNING_SECRET
      # Where the answer is sent. By default it is the response to the message.
      callback:
        # An http or https URL.
        url: http://127.0.0.1:9000/
        # The private addresses that its host may have. None by default.
        allow: [127.0.0.1]
    webhook:
      agent: helper
      secret_env: WEBHOOK_SECRET
      # For WhatsApp: the variable that contains the text which you entered there as "Verify token". None by default.
      verify_token_env: VERIFY_TOKEN
      # What the signature covers: timestamp (the time and the body), or body alone, which can be sent again by somebody
      # who records it.
      signed: timestamp
      # The greatest difference between the time of a message and the clock.
      tolerance: 300
      # The JSON pointer to the question in a message.
      query: /query
      # The JSON pointer to the session.
      session: /session_id
      # The JSON pointer to more information for the agent; "" is the whole message.
      context: /context

  defaults:
    # Whether the node has the agent and the model `echo`, which repeat the question.
    echo: true
    # For agents whose files do not set these keys. None by default.
    orchestration: {max_iterations: 10}

  log:
    # error, warn, info, debug, trace or off; target=level; or several with commas between. SIGHUP reads it again.
    # [ASTROMESH_LOG]
    level: info
    # Whether each request for an agent or a model is logged.
    requests: false
    # text, or json with one object a line. [ASTROMESH_LOG_FORMAT]
    format: text

  # Messages name the limit that was reached, and /v1/system/status counts them by name.
  limits:
    # Time for a whole graceful shutdown. Up to 5 s of it are reserved for leaving the mesh, and the rest is for the
    # requests in flight. For longer answers, raise it, and also the time after which systemd, Docker or Kubernetes
    # kills the node. [ASTROMESH_STOP_TIMEOUT]
    stop_timeout: 60s
    # During a shutdown, the node accepts requests for this time if a load balancer has asked for /readyz within the
    # last minute. Set it to twice the interval of these checks.
    stop_delay: 5s
    # Runs of agents in progress on this node. Requests for models have a separate limit of the same size.
    concurrent_requests: 1024
    # Requests that wait because of that limit: half as many by default. As many more may wait at this node for the
    # first free slot of any node. Further ones get 429.
    queued_requests: 512
    # Open connections. Above it, an idle one is closed.
    connections: 4096
    # Memory for the bodies of all requests. By default, it is a quarter of the memory of the machine or of the cgroup,
    # from 64 MiB to 1 GiB, and at least twice `inference_body_bytes`. Above it, the upload that would take longest gets
    # 503.
    all_bodies_bytes: 1073741824
    # Bytes of a request for a model.
    inference_body_bytes: 33554432
    # Bytes of a message to a channel.
    channel_body_bytes: 1048576
    # Messages to channels that are being answered by callback. Further ones get 503.
    callbacks: 64
    # Disk space for batches, their files and background requests. Above it, new ones get 507, and this node runs none.
    batch_disk_bytes: 10737418240
    # Time for one exchange with another member. Raise it if a round trip between nodes can take longer than 0.8 s.
    exchange_timeout: 1.5s
    # Time until a new connection sends something.
    first_byte_timeout: 5s
    # Time for the header of a request.
    headers_timeout: 5s
    # Pauses in an upload. An upload of at least 16 KiB/s has no other time limit.
    body_timeout: 10s
    # Time that a connection may be idle, or a client not read its response. Load balancers close their connections
    # after 60 s, and must do so before the node.
    idle_timeout: 90s
    # Time until a model server begins its response; then 504. Shorter than `node_first_byte_timeout`, which other nodes
    # apply.
    inference_first_byte_timeout: 600s
    # Pauses in the response of a model server. A reasoning model may be silent for minutes.
    inference_idle_timeout: 600s
    # Time until another node begins its response; then 504.
    node_first_byte_timeout: 660s
    # Pauses in the response of another node.
    node_idle_timeout: 660s
    # Time for the whole response of another node.
    node_answer_timeout: 1h
    # Sessions in the memory of the node. Above it, single runs are removed first, then the least recently used session.
    sessions: 4096
    # Bytes of all sessions in the memory of the node, and the same again for the logs of runs.
    all_sessions_bytes: 67108864
    # Messages in the history of a session. Above it, its oldest turns are removed.
    session_messages: 100
    # Bytes of the history of a session, likewise.
    session_bytes: 262144
    # Other nodes that get a copy of each session, and continue it if its node is gone. It counts in their limits.
    session_copies: 2
    # Time that an unused session is kept, also if nodes are off meanwhile. The default is longer than a weekend.
    session_timeout: 72h
    # Bytes of the record of a member: its name, services and agents.
    record_bytes: 8192
    # Gossip requests in progress. Further ones get 503.
    concurrent_gossip: 64
    # Bytes of a gossip request.
    gossip_body_bytes: 8388608
    # Bytes of other requests below /v1/mesh.
    body_bytes: 65536
