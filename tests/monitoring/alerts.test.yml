# Tests of recipes/monitoring/alerts.yml, for `promtool test rules`. The values of each series are one minute apart.
rule_files: [../../recipes/monitoring/alerts.yml]
evaluation_interval: 1m

tests:
  # A healthy mesh, with a machine that is asleep.
  - interval: 1m
    input_series:
      - series: 'up{job="astromesh",instance="10.0.0.7:8000"}'
        values: '0x60'
      - series: 'astromesh_asleep{job="astromesh",instance="a",address="10.0.0.7:8000"}'
        values: '1x60'
      - series: 'up{job="astromesh",instance="a"}'
        values: '1x60'
      - series: 'astromesh_members{job="astromesh",instance="a",status="alive"}'
        values: '2x60'
      - series: 'astromesh_members{job="astromesh",instance="b",status="alive"}'
        values: '2x60'
      - series: 'astromesh_members{job="astromesh",instance="a",status="dead"}'
        values: '0x60'
      - series: 'astromesh_leader{job="astromesh",instance="a",node="b"}'
        values: '1x60'
      - series: 'astromesh_leader{job="astromesh",instance="b",node="b"}'
        values: '1x60'
      - series: 'astromesh_ready{job="astromesh",instance="a"}'
        values: '1x60'
      - series: 'astromesh_view_age_seconds{job="astromesh",instance="a"}'
        values: '1x60'
      - series: 'astromesh_mesh_events_total{job="astromesh",instance="a",event="suspect"}'
        values: '1x60'
      - series: 'astromesh_gossip_messages_total{job="astromesh",instance="a",direction="out",result="ok"}'
        values: '0+100x60'
      - series: 'astromesh_gossip_messages_total{job="astromesh",instance="a",direction="out",result="failed"}'
        values: '0+1x60'
      - series: 'astromesh_requests_total{job="astromesh",instance="a",route="/v1/agents/{name}/run",code="200"}'
        values: '0+100x60'
      - series: 'astromesh_requests_total{job="astromesh",instance="a",route="/v1/agents/{name}/run",code="503"}'
        values: '0+1x60'
      - series: 'astromesh_requests_ended_total{job="astromesh",instance="a",outcome="lost"}'
        values: '2x60'
      - series: 'astromesh_turned_away_total{job="astromesh",instance="a",bound="concurrent_requests"}'
        values: '5x60'
      - series: 'astromesh_configuration_loads_total{job="astromesh",instance="a",result="refused"}'
        values: '0x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 30m
        exp_samples: []

  - interval: 1m
    input_series:
      - series: 'up{job="astromesh",instance="a"}'
        values: '0x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshNodeUnreachable",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshNodeUnreachable",alertstate="firing",instance="a",job="astromesh",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'up{job="prometheus",instance="p"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshNobodyFound",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshNobodyFound",alertstate="firing",job="astromesh",severity="critical"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_members{job="astromesh",instance="a",status="dead"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshMemberDead",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshMemberDead",alertstate="firing",job="astromesh",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_service_state{job="astromesh",instance="a",type="agent",name="billing",state="down"}'
        values: '1x60'
      - series: 'astromesh_service_state{job="astromesh",instance="a",type="agent",name="coder",state="down"}'
        values: '0x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshServiceDown",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshServiceDown",alertstate="firing",job="astromesh",type="agent",name="billing",severity="critical"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_mesh_events_total{job="astromesh",instance="a",event="suspect"}'
        values: '0+1x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshFlapping",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshFlapping",alertstate="firing",instance="a",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'up{job="astromesh",instance="a"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshNoLeader",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshNoLeader",alertstate="firing",job="astromesh",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_leader{job="astromesh",instance="a",node="a"}'
        values: '1x60'
      - series: 'astromesh_leader{job="astromesh",instance="b",node="b"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshSplit",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshSplit",alertstate="firing",job="astromesh",severity="critical"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_members{job="astromesh",instance="a",status="alive"}'
        values: '2x60'
      - series: 'astromesh_members{job="astromesh",instance="b",status="alive"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshViewsDiffer",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshViewsDiffer",alertstate="firing",job="astromesh",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_ready{job="astromesh",instance="a"}'
        values: '0x60'
      - series: 'astromesh_ready{job="astromesh",instance="drained"}'
        values: '0x60'
      - series: 'astromesh_maintenance{job="astromesh",instance="drained"}'
        values: '1x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshNotReady",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshNotReady",alertstate="firing",instance="a",job="astromesh",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_certificate_end_seconds{job="astromesh",instance="a"}'
        values: '1000000x60'
      - series: 'astromesh_certificate_end_seconds{job="astromesh",instance="renewed"}'
        values: '9000000x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshCertificateEnds",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshCertificateEnds",alertstate="firing",instance="a",job="astromesh",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_view_age_seconds{job="astromesh",instance="a"}'
        values: '60x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshViewOld",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshViewOld",alertstate="firing",instance="a",job="astromesh",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_gossip_messages_total{job="astromesh",instance="a",direction="out",result="ok"}'
        values: '0+1x60'
      - series: 'astromesh_gossip_messages_total{job="astromesh",instance="a",direction="out",result="failed"}'
        values: '0+1x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshGossipFails",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshGossipFails",alertstate="firing",instance="a",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_requests_total{job="astromesh",instance="a",route="/v1/agents/{name}/run",code="200"}'
        values: '0+9x60'
      - series: 'astromesh_requests_total{job="astromesh",instance="a",route="/v1/agents/{name}/run",code="502"}'
        values: '0+1x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshRequestsFail",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshRequestsFail",alertstate="firing",instance="a",severity="critical"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_requests_ended_total{job="astromesh",instance="a",outcome="lost"}'
        values: '0x20 1x40'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshAnswersLost",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshAnswersLost",alertstate="firing",instance="a",job="astromesh",outcome="lost",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_turned_away_total{job="astromesh",instance="a",bound="concurrent_requests"}'
        values: '0+5x60'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshOverloaded",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshOverloaded",alertstate="firing",instance="a",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_configuration_loads_total{job="astromesh",instance="a",result="refused"}'
        values: '0x20 1x40'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshConfigurationRefused",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshConfigurationRefused",alertstate="firing",instance="a",job="astromesh",result="refused",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_model_copies{job="astromesh",instance="a",model="qwen3:8b"}'
        values: '1x1500'
      - series: 'astromesh_model_copies{job="astromesh",instance="a",model="fox"}'
        values: '1x1000 2x100 1x400'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshModelOnOneMachine",alertstate="firing"}
        eval_time: 25h
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshModelOnOneMachine",alertstate="firing",job="astromesh",model="qwen3:8b",severity="info"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_batch_objects_only_here{job="astromesh",instance="a"}'
        values: '3x30'
      - series: 'astromesh_batch_objects_only_here{job="astromesh",instance="restarting"}'
        values: '0x14 3x6 0x10'
      - series: 'astromesh_batch_objects_only_here{job="astromesh",instance="without-mesh"}'
        values: '3x30'
      - series: 'astromesh_members{job="astromesh",instance="a",status="alive"}'
        values: '2x30'
      - series: 'astromesh_members{job="astromesh",instance="restarting",status="alive"}'
        values: '2x30'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshBatchesOnOneMachine",alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshBatchesOnOneMachine",alertstate="firing",instance="a",job="astromesh",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_batch_disk_bytes{job="astromesh",instance="a"}'
        values: '95x30'
      - series: 'astromesh_batch_disk_limit_bytes{job="astromesh",instance="a"}'
        values: '100x30'
      - series: 'astromesh_batch_objects{job="astromesh",instance="b"}'
        values: '100000x30'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshBatchesNearLimit",alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshBatchesNearLimit",alertstate="firing",instance="a",job="astromesh",severity="warning"}'
            value: 1

  - interval: 1m
    input_series:
      - series: 'astromesh_batch_disk_errors_total{job="astromesh",instance="a"}'
        values: '0x20 1x40'
    promql_expr_test:
      - expr: ALERTS{alertname="AstromeshBatchDiskFails",alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="AstromeshBatchDiskFails",alertstate="firing",instance="a",job="astromesh",severity="warning"}'
            value: 1
