"""trace.py TRACE CLIENT_SPAN: reads OTLP requests from stdin, one a line in base64. Exits with 0 if the trace contains one span
of the gateway below the client's span, and a span of the worker below a span of the gateway."""
import base64
import sys


def fields(message):
    """The numbers and values of the fields of a protobuf message."""
    at = 0

    def varint():
        nonlocal at
        value = shift = 0
        while True:
            byte = message[at]
            at += 1
            value |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return value

    while at < len(message):
        number, kind = divmod(varint(), 8)
        if kind == 0:
            yield number, varint()
        else:
            size = {1: 8, 5: 4}.get(kind) or varint()
            yield number, message[at : at + size]
            at += size


def get(message, *path):
    """All values at a path of field numbers."""
    if not path:
        return [message]
    return [value for number, part in fields(message) if number == path[0] for value in get(part, *path[1:])]


# The numbers are from opentelemetry/proto/trace/v1/trace.proto.
trace, client = map(bytes.fromhex, sys.argv[1:])
spans = {}
for line in sys.stdin:
    for resource in get(base64.b64decode(line), 1):
        attributes = {get(each, 1)[0]: get(each, 2, 1) for each in get(resource, 1, 1)}
        [node] = attributes[b"astromesh.node.name"]
        for span in get(resource, 2, 2):
            if get(span, 1) == [trace]:
                spans[get(span, 2)[0]] = (node, get(span, 4))
below_client = [node for node, parent in spans.values() if parent == [client]]
below_gateway = [node for node, parent in spans.values() if parent and spans.get(parent[0], [b""])[0] == b"gateway"]
sys.exit(below_client != [b"gateway"] or b"worker" not in below_gateway)
