# The configuration of this node. /usr/share/doc/astromesh/runtime.yaml explains each key, and /usr/share/astromesh/profiles has other
# examples. After a change, run astromeshd --config /etc/astromesh --check, then systemctl restart astromeshd.
# Agent files are in the folder that astromeshctl status names, by default /etc/astromesh/agents.
apiVersion: astromesh/v1
kind: RuntimeConfig
metadata:
  name: full
spec:
  api:
    # Accepts connections from this machine only. Every program that can reach the port can use the node, so set 0.0.0.0 only in
    # a network that you trust.
    host: 127.0.0.1
    port: 8000
    # The key of the mesh. `astromeshctl key new | sudo install -D -m 600 /dev/stdin /etc/credstore/mesh.key` makes it.
    # key_file: /run/credentials/astromeshd.service/mesh.key
  mesh:
    enabled: false
    # seeds: [http://gateway:8000]
