# The keys of a tool that is an MCP server, and the other pattern.
apiVersion: astromesh/v1
kind: Agent
metadata: {name: planner}
spec:
  model: {primary: {provider: echo}}
  orchestration: {pattern: plan_and_execute}
  tools:
    - {name: tickets, type: mcp, url: "http://127.0.0.1:8008/mcp", headers_env: {Authorization: TICKETS_TOKEN}, timeout_seconds: 5, shared_session: false, idle_sessions: 4}
