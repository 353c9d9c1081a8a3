# Every key that release 0.1.9 accepts. Everything that it calls is on 127.0.0.1.
apiVersion: astromesh/v1
kind: RuntimeConfig
metadata: {name: everything, version: "1.0", namespace: lab, labels: {team: a}}
spec:
  api:
    host: 127.0.0.1
    port: 8000
    threads: 2
    hosts: [maia.example.com]
    origins: ["https://app.example.com"]
    open: false
    revoked: [lost]
    key_file: mesh.key
    plain: rejected
    trust_local: false
    tls: {certificate: tls.crt, key: tls.key}
    keep_alive: true
  services: {api: true, agents: true, inference: true, memory: true, tools: true, channels: true, rag: true, observability: true}
  peers:                        # ignored with a warning, because the mesh is on
    - {name: other, url: "http://127.0.0.1:8009", services: [agents], plain: true}
  providers:
    - {name: openai, type: openai, base_url: "http://127.0.0.1:8008/v1", api_key_env: MODEL_KEY, models: [gpt-mock, "qwen*"], apis: [chat/completions, responses, completions, embeddings, rerank, messages, messages/count_tokens, responses/compact, completion, llama.cpp/completions, llama.cpp/embeddings, infill, tokenize, detokenize, apply-template, props]}
    - {name: claude, type: anthropic, base_url: "http://127.0.0.1:8008", api_key_env: MODEL_KEY, headers_env: {CF-Access-Client-Id: CLIENT_ID}, models: ["claude-*"]}
    - {name: ollama, type: ollama, base_url: "http://127.0.0.1:8008", models: [llama3.2, fast: "qwen3:8b"], continues: true, parallel: 4}
  find_servers: false
  usage_file: usage.json
  models: {disk: 100GB}
  defaults:
    echo: true
    orchestration: {pattern: react, max_iterations: 8, timeout_seconds: 60, history_bytes: 100000}
  channels:
    support: {agent: helper, secret_env: SUPPORT_SECRET, signed: timestamp, tolerance: 5m, query: /message/text, session: /chat/id, context: ""}
    hook:
      agent: echo
      secret_file: hook.secret
      signed: body
      callback: {url: "http://127.0.0.1:8008/answers", allow: [127.0.0.1, 10.0.0.0/8]}
    slack: {type: slack, agent: helper, secret_env: SUPPORT_SECRET, callback: {url: "http://127.0.0.1:8008/answers", allow: [127.0.0.1]}}
    github: {type: github, agent: helper, secret_env: SUPPORT_SECRET, callback: {url: "http://127.0.0.1:8008/answers", allow: [127.0.0.1]}}
    whatsapp:
      type: whatsapp
      agent: helper
      secret_env: SUPPORT_SECRET
      verify_token_env: VERIFY_TOKEN
      callback: {url: "http://127.0.0.1:8008/answers", allow: [127.0.0.1]}
  limits:
    nodes: 4096
    record_bytes: 8192
    new_ids_per_second: 100
    new_ids_burst: 1024
    remembered: 4096
    remember_for: 24h
    exchange_timeout: 1.5
    gossip_body_bytes: 8388608
    body_bytes: 65536
    all_bodies_bytes: 33554432
    header_bytes: 16384
    headers: 64
    concurrent_gossip: 64
    concurrent_requests: 1024
    queued_requests: 512
    inference_body_bytes: 8388608
    inference_answer_bytes: 8388608
    inference_first_byte_timeout: 240
    inference_idle_timeout: 60s
    node_first_byte_timeout: 5m
    node_idle_timeout: 120
    node_answer_timeout: 1h
    connections: 4096
    first_byte_timeout: 5
    headers_timeout: 5000ms
    body_timeout: 10
    idle_timeout: 60
    sessions: 4096
    session_messages: 100
    session_bytes: 262144
    all_sessions_bytes: 67108864
    session_timeout: 1d
    session_copies: 2
    stop_timeout: 60s
    stop_delay: 5s
    channel_body_bytes: 1048576
    callbacks: 64
    batch_disk_bytes: 10737418240
  memory: {url: "redis://127.0.0.1:6399/0", required: true}
  log: {level: "info,astromeshd::requests=debug", requests: true, format: text}
  mesh:
    enabled: true
    name: released,other
    node_name: everything
    bind: 127.0.0.1:8000
    advertise: http://127.0.0.1:8000
    seeds: ["http://127.0.0.1:8000", "srv://_maia._tcp.mesh.example"]
    seeds_file: members
    find_members: false
    name_servers: ["127.0.0.1:5399"]
    preset: standard
    failure_detector: fixed
    gossip_interval: 500ms
    gossip_fanout: 3
    heartbeat_interval: 5
    failure_timeout: 3
    dead_timeout: 6s
    stable_after: 10
    sleep_after: 24h
    expected_nodes: 1
    lease_duration: 3
