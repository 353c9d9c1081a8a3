"""Exits with 0 if the nodes at these ports of 127.0.0.1 all follow the greatest id, so that no node will replace the leader any more."""

import json
import sys
from http.client import HTTPConnection

ports = sys.argv[1:]
for port in ports:
    connection = HTTPConnection("127.0.0.1", int(port), timeout=30)
    connection.request("GET", "/v1/mesh/state")
    state = json.load(connection.getresponse())
    ids = [node["node_id"] for node in state["nodes"]]
    if len(ids) != len(ports) or state["leader_id"] != max(ids):
        sys.exit(1)
