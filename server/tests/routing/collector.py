"""An OTLP/HTTP collector that decodes requests with the official definitions.

It prints its port, then one line of JSON per span. The arguments are statuses for the first requests.
"""

import base64
import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

from google.protobuf.json_format import ParseDict  # type: ignore[import-untyped]
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
)

STATUSES = [int(status) for status in sys.argv[1:]]


def with_base64_ids(members: dict[str, object]) -> dict[str, object]:
    """OTLP writes ids in hexadecimal, where the JSON mapping of protobuf has base64."""
    for key in members.keys() & {"traceId", "spanId", "parentSpanId"}:
        members[key] = base64.b64encode(bytes.fromhex(str(members[key]))).decode()
    return members


class Collector(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/json")
        body = self.rfile.read(int(self.headers["Content-Length"]))
        request = ParseDict(json.loads(body, object_hook=with_base64_ids), ExportTraceServiceRequest())
        status = STATUSES.pop(0) if STATUSES else 200
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()
        (batch,) = request.resource_spans
        for span in batch.scope_spans[0].spans if status == 200 else []:
            pairs = [*batch.resource.attributes, *span.attributes]
            line = {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in pairs}
            line |= {
                "name": span.name,
                "id": span.span_id.hex(),
                "parent": f"traceparent: 00-{span.trace_id.hex()}-{span.parent_span_id.hex()}-01",
                "times": [span.start_time_unix_nano, span.end_time_unix_nano],
                "status": span.status.code,
                "authorization": self.headers["Authorization"],
            }
            print(json.dumps(line), flush=True)


server = HTTPServer(("127.0.0.1", 0), Collector)
print(server.server_port, flush=True)
server.serve_forever()
