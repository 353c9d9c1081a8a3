#!/usr/bin/env bash
# Tests recipes/monitoring. promtool checks the configuration of Prometheus, and each alert with sample data. A script checks
# that the pipelines of the collector match its components, and that dev-full.yml has the services that it connects to.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../recipes/monitoring"
source ../../tests/not_run.sh

if python3 -c 'import yaml' 2>/dev/null; then
    python3 - <<'EOF'
import sys
import yaml


def read(path):
    with open(path) as file:
        return yaml.safe_load(file)


def place(url):
    host, _, port = url.removeprefix("http://").partition(":")
    return host, port


collector, recipe = read("otel-collector.yml"), read("../dev-full.yml")
sources = read("grafana/datasources.yml")["datasources"]
wrong = []

pipelines = collector["service"]["pipelines"]
for kind in ("receivers", "processors", "exporters"):
    named = {part for pipeline in pipelines.values() for part in pipeline.get(kind, [])}
    for part in sorted(named ^ set(collector[kind])):
        wrong.append(f"otel-collector.yml: {part} must be both defined in {kind} and used by a pipeline")
for name, pipeline in pipelines.items():
    if not pipeline.get("receivers") or not pipeline.get("exporters"):
        wrong.append(f"otel-collector.yml: the pipeline {name} has no receiver or no exporter")
    if pipeline.get("processors", [])[:1] != ["memory_limiter"]:
        wrong.append(f"otel-collector.yml: the pipeline {name} does not begin with memory_limiter")

_, port = place(collector["receivers"]["otlp"]["protocols"]["http"]["endpoint"])
expected = f"${{OTEL_EXPORTER_OTLP_ENDPOINT-http://otel-collector:{port}}}"
for name, service in recipe["services"].items():
    node = service.get("environment", {})
    if "ASTROMESH_ROLE" in node and node.get("OTEL_EXPORTER_OTLP_ENDPOINT") != expected:
        wrong.append(f"dev-full.yml: {name} does not send traces to port {port} of the collector")
for url in [collector["exporters"]["otlphttp"]["endpoint"], *(source["url"] for source in sources)]:
    if place(url)[0] not in recipe["services"]:
        wrong.append(f"dev-full.yml: no service for {url}")
token = read("prometheus.yml")["scrape_configs"][0].get("authorization", {}).get("credentials_file")
if not any(f":/etc/prometheus/{token}:" in volume for volume in recipe["services"]["prometheus"]["volumes"]):
    wrong.append("dev-full.yml: Prometheus has no file with a token, which it needs if the mesh has a key")
if recipe["services"]["grafana"]["environment"].get("GF_AUTH_BASIC_ENABLED") != "false":
    wrong.append("dev-full.yml: the API of Grafana accepts the default account")
for panel in read("grafana/astromesh.json")["panels"]:
    if panel["type"] == "stat" and not all(target.get("instant") for target in panel["targets"]):
        wrong.append(f"astromesh.json: without an instant query, the panel {panel['title']!r} also shows series that have ended")
if wrong:
    sys.exit("\n".join(wrong))
print("otel-collector.yml: the pipelines are valid, and dev-full.yml has all services that they need")
EOF
else
    not_run 'the configuration of the collector, because Python has no module yaml (apt-get install python3-yaml)'
fi

if ! command -v promtool >/dev/null; then
    not_run 'alerts and configuration of Prometheus, because promtool is not installed (apt-get install prometheus)'
    exit 0
fi
# As dev-full.yml mounts the files.
mounted=$(mktemp -d)
trap 'rm -r "$mounted"' EXIT
cp prometheus.yml alerts.yml "$mounted"
touch "$mounted/astromesh.token"
promtool check config "$mounted/prometheus.yml"
promtool test rules ../../tests/monitoring/alerts.test.yml
alerts=$(grep -c -- '- alert:' alerts.yml)
tested=$(grep -c 'alertname=.*eval\|expr: ALERTS{alertname=' ../../tests/monitoring/alerts.test.yml)
if [ "$alerts" -ne "$tested" ]; then
    echo "alerts.test.yml tests $tested of $alerts alerts" >&2
    exit 1
fi
