# Every key of agent files, with its default or an example. An agent is one file, agents/NAME.agent.yaml beside runtime.yaml.
# This one is an HTTP server of yours:
apiVersion: astromesh/v1
kind: Agent
metadata:
  # 1 to 64 letters, digits or . _ : -
  name: coder
spec:
  identity:
    # What the agent is for. MCP clients and chat programs show it to their models. None by default.
    description: Writes code.
  # With true, a request may run twice, so it is repeated if its node dies.
  idempotent: false
  # With true, the agent's server, or those of its tools, recognise a repeated request by its header Idempotency-Key.
  # Then requests that have this header are repeated.
  idempotency_key: false
  # How many runs of this agent the node does at once: its slots. Further runs take the first free slot of any node. By
  # default only the node's `limits.concurrent_requests` applies, which all agents share.
  parallel: 8
  http:
    # Gets each run as a POST, by http or https.
    url: http://127.0.0.1:9000/run
    # A path that must answer GET with 2xx. By default `url` is requested, and any status but 502, 503 and 504 is
    # healthy.
    health: /healthz
    # How long a health check may take. With a longer time, a server that hangs gets runs for longer. 5 s by default.
    health_timeout: 5s
    # The time between two health checks. 1 s by default.
    health_interval: 1s
---
# This one is a model with tools:
apiVersion: astromesh/v1
kind: Agent
metadata:
  name: helper
spec:
  model:
    primary:
      # The name of a provider on any inference node. None by default: the agent then uses each server that has the
      # model. `echo` repeats the question.
      provider: ollama
      # The name of the model.
      model: llama3.2
      # Added to each request to the model. None by default.
      parameters: {temperature: 0.2}
  prompts:
    # The system prompt. None by default.
    system: You help people with the weather.
  orchestration:
    # react: the model calls tools until it answers; plan_and_execute: it writes a plan first. react by default.
    pattern: react
    # Requests to the model in one run. 10 by default.
    max_iterations: 10
    # Time for one run. 120 s by default. Without this key, the server of an agent has 300 s to begin its response.
    timeout_seconds: 120
    # Bytes of the history that the model gets: set it for a model with a short context. By default the whole history.
    history_bytes: 20000
  tools:
    # datetime_now, http_request, or a name of your own: 1 to 64 letters, digits, _ or -.
    - name: datetime_now
    - name: http_request
      # The hosts that http_request may call: api.example.com, "*.example.com", 10.1.2.3, 10.0.0.0/8, "[::1]", or "*"
      # for every public address; with :port, if it is not 80 or 443. Other addresses, such as private ones, must be
      # listed as addresses.
      allow: [api.example.com, "*.weather.example", "10.1.2.3:9000"]
    - name: stations
      # The description of your tool for the model. By default its name.
      description: Lists the weather stations near a town.
      # Gets the arguments as a JSON POST. The model gets the response.
      url: http://127.0.0.1:9100/stations
      # The arguments as a JSON schema. By default any.
      parameters: {type: object, properties: {town: {type: string}}, required: [town]}
      # Time for one call. By default 30 s, which begin again with each report of progress by an MCP server.
      timeout_seconds: 30
    - name: tickets
      # With "mcp", `url` is a server that supports the Model Context Protocol, and the model gets all its tools.
      type: mcp
      url: https://tickets.example.com/mcp
      # Header fields for an MCP server, each with the variable that contains its value. None by default.
      headers_env: {Authorization: TICKETS_TOKEN}
      # With true, all conversations use one session of the MCP server, and see each other's state there. By default
      # each conversation has its own.
      shared_session: false
      # How many sessions of conversations stay open at the MCP server while no run uses them, for each node. By default
      # up to 256 for recent conversations, and 16 for single questions. Set a low number if each session is a browser.
      idle_sessions: 16
