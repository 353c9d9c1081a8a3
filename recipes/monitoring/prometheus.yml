# Prometheus for dev-full.yml. It finds the nodes through the DNS server of Docker.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: astromesh
    # A file beside this one, with a token (astromeshctl key client prometheus --can read). It is empty if the mesh has no key.
    authorization: {credentials_file: astromesh.token}
    dns_sd_configs:
      # The name of a service resolves to all its containers, including those that --scale adds.
      - names: [gateway, worker-main, worker, inference]
        type: A
        port: 8000
        refresh_interval: 5s
