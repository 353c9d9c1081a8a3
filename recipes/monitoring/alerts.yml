# Alerts for Prometheus. alerts.test.yml has a test for each:
#
#   promtool check rules recipes/monitoring/alerts.yml
#   promtool test rules tests/monitoring/alerts.test.yml
groups:
  - name: astromesh
    rules:
      - alert: AstromeshNodeUnreachable
        expr: >-
          up{job="astromesh"} == 0
          unless on (instance) max by (instance) (label_replace(astromesh_asleep, "instance", "$1", "address", "(.+)"))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.node_name $labels.instance }} does not answer /metrics"
          action: Check whether the node runs. If it will not return, astromeshctl mesh forget NAME ends the alert.

      # If no node lists the targets when Prometheus starts, there is none for the alert above.
      - alert: AstromeshNobodyFound
        expr: absent(up{job="astromesh"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus finds no nodes
          action: Check the URL and the token in prometheus.yml, and whether that node runs.

      - alert: AstromeshMemberDead
        expr: max by (job) (astromesh_members{status="dead"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members are dead"
          action: astromeshctl mesh status names them with the reason. This alert ends after a minute, and AstromeshNodeUnreachable lasts.

      - alert: AstromeshServiceDown
        expr: max by (job, type, name) (astromesh_service_state{state="down"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No replica of the {{ $labels.type }} {{ $labels.name }} can answer"
          action: astromeshctl mesh status and the dashboard name the replicas and their errors.

      - alert: AstromeshFlapping
        expr: sum by (instance) (increase(astromesh_mesh_events_total{event="suspect"}[10m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} often suspects other members"
          action: Check for packet loss and for overloaded machines, or set a longer failure_timeout.

      - alert: AstromeshNoLeader
        expr: absent(astromesh_leader{job="astromesh"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The mesh has no leader
          action: Check whether the nodes have joined. With expected_nodes, more than half of the nodes must be alive.

      - alert: AstromeshSplit
        expr: count by (job) (count by (job, node) (astromesh_leader)) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The mesh has {{ $value }} leaders"
          action: The network is partitioned. The parts merge by themselves when they can reach each other again.

      - alert: AstromeshViewsDiffer
        expr: >-
          max by (job) (astromesh_members{status="alive"})
          - min by (job) (astromesh_members{status="alive"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Nodes see different numbers of alive members
          action: Run astromeshctl mesh status --all, which shows the differences.

      - alert: AstromeshNotReady
        expr: astromesh_ready == 0 unless on (job, instance) astromesh_maintenance == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          action: GET /readyz on this node returns the reason.

      - alert: AstromeshCertificateEnds
        expr: astromesh_certificate_end_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          action: Replace the files in spec.api.tls. The node reads them again.

      - alert: AstromeshViewOld
        expr: astromesh_view_age_seconds > 30
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not updated its view of the mesh for {{ $value }} s"
          action: Its machine is overloaded or was suspended.

      - alert: AstromeshGossipFails
        expr: >-
          sum by (instance) (rate(astromesh_gossip_messages_total{direction="out",result="failed"}[5m]))
          / sum by (instance) (rate(astromesh_gossip_messages_total{direction="out"}[5m])) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 20 % of the gossip requests of {{ $labels.instance }} fail"
          action: Check whether it can reach the other nodes and its seeds.

      - alert: AstromeshRequestsFail
        expr: >-
          sum by (instance) (rate(astromesh_requests_total{route=~"/(v1|api)/.+|/mcp",route!~"/v1/(mesh/.+|system/.+|health)",code=~"5.."}[5m]))
          / sum by (instance) (rate(astromesh_requests_total{route=~"/(v1|api)/.+|/mcp",route!~"/v1/(mesh/.+|system/.+|health)"}[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 5 % of the requests to {{ $labels.instance }} fail"
          action: Find route, node and code in astromesh_requests_total, and the cause in the log of this node.

      - alert: AstromeshAnswersLost
        expr: increase(astromesh_requests_ended_total{outcome="lost"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Streamed answers of {{ $labels.instance }} broke off, and no other model server finished them"
          action: astromeshctl mesh status names the server and the reason. If it was the only one with the model, add a second one.

      - alert: AstromeshOverloaded
        expr: sum by (instance) (rate(astromesh_turned_away_total{bound="concurrent_requests"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests because it is full"
          action: Add workers, or raise limits.concurrent_requests if the machine can run more.

      - alert: AstromeshConfigurationRefused
        expr: increase(astromesh_configuration_loads_total{result="refused"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejected a configuration or agent file"
          action: Its log names the file and the line. The previous version stays in use.

      # Laptops are off at night. Therefore a day counts.
      - alert: AstromeshModelOnOneMachine
        expr: max by (job, model) (astromesh_model_copies) == 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Only one machine has {{ $labels.model }}"
          action: Its answers break off with that machine. astromeshctl pull MODEL --copies 2 copies it to another one.

      # The replica on an absent machine is replaced after five minutes. A node without a mesh has no astromesh_members, and no alert.
      - alert: AstromeshBatchesOnOneMachine
        expr: astromesh_batch_objects_only_here > 0 and on (job, instance) astromesh_members
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Only {{ $labels.instance }} has {{ $value }} batches, files or background requests"
          action: They are lost with its disk. Start a second node, or make room on the others; their logs say why they store no replica.

      - alert: AstromeshBatchesNearLimit
        expr: >-
          astromesh_batch_disk_bytes > 0.9 * astromesh_batch_disk_limit_bytes
          or astromesh_batch_objects > 180000 or astromesh_batch_objects_unfinished > 9000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will soon refuse batches, files and background requests"
          action: Compare the metrics of batches with their limits. Delete large files, raise limits.batch_disk_bytes, or add nodes.

      - alert: AstromeshBatchDiskFails
        expr: increase(astromesh_batch_disk_errors_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read or store batches"
          action: Its log has the error. The other replicas continue the batches meanwhile.
