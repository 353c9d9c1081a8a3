# Prometheus for dev-full.yml. It gets the nodes from the member list of the gateway.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: astromesh
    # A file beside this one, with a token (astromeshctl key client prometheus --can read). It is empty if the mesh has no key.
    authorization: {credentials_file: astromesh.token}
    http_sd_configs:
      # The list also has the workers that --scale adds, and dead nodes. While the gateway is down, Prometheus keeps the last one.
      - url: http://gateway:8000/v1/mesh/targets
        # Prometheus 2.42 has no default for the type here.
        authorization: {type: Bearer, credentials_file: astromesh.token}
        refresh_interval: 5s
