#!/usr/bin/env python3
"""Enforces NetworkPolicies on one node of the test cluster with iptables, as the network plugin of a real cluster does.

    policies.py API_URL CERTIFICATE_FILE TOKEN_FILE

It knows the part that the chart uses: incoming connections, selectors with matchLabels, and named TCP ports.
"""

import json
import pathlib
import ssl
import subprocess
import sys
import threading
import time
import urllib.request

API, CERTIFICATE, TOKEN = sys.argv[1:]
CONTEXT = ssl.create_default_context(cafile=CERTIFICATE)
HEADERS = {"Authorization": "Bearer " + pathlib.Path(TOKEN).read_text().strip()}
PATHS = ["/api/v1/pods", "/api/v1/namespaces", "/apis/networking.k8s.io/v1/networkpolicies"]


def watch(path, objects, changed):
    """Keeps `objects` current. A watch from version 0 begins with all objects that exist."""
    while True:
        try:
            request = urllib.request.Request(f"{API}{path}?watch=1&resourceVersion=0&timeoutSeconds=86400", headers=HEADERS)
            with urllib.request.urlopen(request, context=CONTEXT) as events:
                objects.clear()
                for event in map(json.loads, events):
                    uid = event["object"]["metadata"].get("uid")
                    if event["type"] in ("ADDED", "MODIFIED"):
                        objects[uid] = event["object"]
                    else:
                        objects.pop(uid, None)
                    changed.set()
        except OSError as error:
            print(path, error, flush=True)
        time.sleep(1)


def selects(selector, item):
    return selector.get("matchLabels", {}).items() <= item["metadata"].get("labels", {}).items()


def namespace_of(item):
    return item["metadata"]["namespace"]


def sources(rule, policy, pods, namespaces):
    """The addresses that a rule admits."""
    if "from" not in rule:
        yield "0.0.0.0/0"
    for peer in rule.get("from", []):
        names = [namespace_of(policy)]
        if "namespaceSelector" in peer:
            names = [each["metadata"]["name"] for each in namespaces if selects(peer["namespaceSelector"], each)]
        for pod in pods:
            if namespace_of(pod) in names and selects(peer.get("podSelector", {}), pod):
                yield pod["status"]["podIP"]


def firewall(pods, namespaces, policies):
    pods = [pod for pod in pods if pod["status"].get("podIP") and pod["status"]["phase"] in ("Pending", "Running")]
    yield "-m conntrack --ctstate ESTABLISHED,RELATED -j RETURN"
    for pod in pods:
        address = pod["status"]["podIP"]
        ports = {port["name"]: port["containerPort"] for port in pod["spec"]["containers"][0].get("ports", [])}
        own = [each for each in policies if namespace_of(each) == namespace_of(pod) and selects(each["spec"]["podSelector"], pod)]
        for policy in own:
            for rule in policy["spec"]["ingress"]:
                for source in sources(rule, policy, pods, namespaces):
                    for port in rule["ports"]:
                        yield f"-s {source} -d {address} -p tcp --dport {ports[port['port']]} -j RETURN"
        if own:
            yield f"-d {address} -j DROP"


def main():
    changed, kinds, applied = threading.Event(), [{} for _ in PATHS], None
    for path, objects in zip(PATHS, kinds, strict=True):
        threading.Thread(target=watch, args=(path, objects, changed), daemon=True).start()
    while changed.wait():
        changed.clear()
        rules = [f"-A FORWARD {rule}" for rule in firewall(*(list(objects.values()) for objects in kinds))]
        if rules != applied:
            # kube-proxy has its rules in other tables.
            table = "\n".join(["*mangle", "-F FORWARD", *rules, "COMMIT", ""])
            subprocess.run(["iptables-restore", "--wait", "--noflush"], input=table, text=True, check=True)
            applied = rules


main()
