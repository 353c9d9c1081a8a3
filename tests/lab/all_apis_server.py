#!/usr/bin/env python3
"""Extends model_server.py for benches/features: all_apis_server.py KIND PORT MODEL...

It adds the APIs of Responses and Messages, embeddings and audio. It is also an agent's server at /agent, a tool at /tool, and an MCP server
with N tools at /mcp/N. It sends all events of a stream at once. Each answer shows what has arrived, so that the client can check it:

    "repeat TEXT"     the text
    "call TOOL N"     a call of the tool for a result of N bytes, and then the numbers of the offered tools and of the bytes in the result
    a picture, audio  its checksum
"""

import json
import re
import sys
import zlib

import model_server

VECTOR = json.dumps([round(number / 7919, 8) for number in range(768)])
TOKENS = {"input_tokens": 1, "output_tokens": 1}


class Handler(model_server.Handler):
    def do_GET(self):
        if self.server.kind != "ollama" or self.path not in ("/api/tags", "/api/ps"):
            return super().do_GET()
        # As on a real machine, the models differ, and most of them are not in memory.
        names = self.server.models if self.path == "/api/tags" else self.server.models[:1]
        common = {"size": model_server.SIZE, "details": model_server.DETAILS}
        self.send({"models": [{"name": name, "model": name, "digest": f"{number:064x}", **common} for number, name in enumerate(names)]})

    def do_POST(self):
        if self.path != "/v1/audio/transcriptions":
            return super().do_POST()
        form = self.rfile.read(int(self.headers["content-length"]))
        recording = form.partition(b"filename=")[2].partition(b"\r\n\r\n")[2].rpartition(b"\r\n--")[0]
        self.send({"text": str(zlib.crc32(recording))})

    def post(self, body):
        if self.path == "/v1/responses":
            messages = body["input"] if isinstance(body["input"], list) else [{"role": "user", "content": body["input"]}]
            self.send_response_object(body, self.answer(messages))
        elif self.path == "/v1/messages":
            self.send_message(body, self.answer(body["messages"]))
        elif self.path == "/v1/embeddings":
            self.send_embeddings(body)
        elif self.path == "/agent":
            self.send({"answer": body["query"]})
        elif self.path == "/tool":
            self.send("#" * body["bytes"])
        elif self.path.startswith("/mcp/"):
            self.send_mcp(body, int(self.path.removeprefix("/mcp/")))
        elif "tools" in body:
            self.use_tool(body)
        else:
            super().post(body)

    def answer(self, messages):
        question = messages[-1]["content"]
        if isinstance(question, list):
            return [str(zlib.crc32(question[0]["image_url"]["url"].encode()))]
        if question.startswith("repeat "):
            return re.findall(r"\S+\s*", question.removeprefix("repeat "))
        return super().answer(messages)

    def use_tool(self, request):
        last = request["messages"][-1]
        if last["role"] == "tool":
            self.send_chat(request, [f"{len(request['tools'])} tools, {last['content'].count('#')} bytes"])
            return
        _, name, size = last["content"].split()
        function = {"name": name, "arguments": json.dumps({"bytes": int(size)})}
        self.send_chat(request, [], [{"index": 0, "id": "call_1", "type": "function", "function": function}])

    def send_response_object(self, request, parts):
        part = {"type": "output_text", "text": "".join(parts), "annotations": []}
        item = {"id": "msg_1", "type": "message", "role": "assistant", "status": "completed", "content": [part]}
        whole = {"id": "resp_1", "object": "response", "model": request["model"], "status": "completed", "output": [item], "usage": TOKENS}
        if not request.get("stream"):
            self.send(whole)
            return
        place = {"item_id": item["id"], "output_index": 0, "content_index": 0}
        events = [
            ("created", {"response": {**whole, "status": "in_progress", "output": [], "usage": None}}),
            ("output_item.added", {"output_index": 0, "item": {**item, "status": "in_progress", "content": []}}),
            ("content_part.added", {**place, "part": {**part, "text": ""}}),
            *(("output_text.delta", {**place, "delta": text}) for text in parts),
            ("output_text.done", {**place, "text": part["text"]}),
            ("content_part.done", {**place, "part": part}),
            ("output_item.done", {"output_index": 0, "item": item}),
            ("completed", {"response": whole}),
        ]
        self.send_events({"type": f"response.{name}", "sequence_number": number, **fields} for number, (name, fields) in enumerate(events))

    def send_message(self, request, parts):
        message = {"id": "msg_1", "type": "message", "role": "assistant", "model": request["model"], "usage": TOKENS}
        if not request.get("stream"):
            self.send({**message, "content": [{"type": "text", "text": "".join(parts)}], "stop_reason": "end_turn"})
            return
        events = [
            {"type": "message_start", "message": {**message, "content": [], "stop_reason": None}},
            {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
            *({"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": text}} for text in parts),
            {"type": "content_block_stop", "index": 0},
            {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": TOKENS},
            {"type": "message_stop"},
        ]
        self.send_events(events)

    def send_embeddings(self, request):
        # To format each vector anew would take longer than all else in the request.
        data = [{"object": "embedding", "index": index, "embedding": "VECTOR"} for index in range(len(request["input"]))]
        body = json.dumps({"object": "list", "data": data, "model": request["model"], "usage": model_server.USAGE}).replace('"VECTOR"', VECTOR)
        self.write(f"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}")

    def send_mcp(self, request, tool_count):
        if "id" not in request:
            self.send("", 202)
            return
        if request["method"] == "initialize":
            reply = {"result": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": {"name": "lab", "version": "1"}}}
        elif request["method"] == "tools/list":
            schema = {"type": "object", "properties": {"bytes": {"type": "integer", "description": "The length of the result. " * 10}}}
            tool = {"description": "Returns a text of the given length. " * 10, "inputSchema": schema}
            reply = {"result": {"tools": [{"name": f"fill{number}", **tool} for number in range(tool_count)]}}
        elif request["method"] == "tools/call":
            reply = {"result": {"content": [{"type": "text", "text": "#" * request["params"]["arguments"]["bytes"]}]}}
        else:
            reply = {"error": {"code": -32601, "message": "method not found"}}
        self.send({"jsonrpc": "2.0", "id": request["id"], **reply})

    def send_stream(self, kind, texts, _pause):
        chunks = "".join(f"{len(text.encode()):x}\r\n{text}\r\n" for text in texts)
        self.write(f"HTTP/1.1 200 OK\r\ncontent-type: {kind}\r\ntransfer-encoding: chunked\r\n\r\n{chunks}0\r\n\r\n")


if __name__ == "__main__":
    kind, port, *models = sys.argv[1:]
    model_server.Server(("127.0.0.1", int(port)), Handler, models, kind).serve_forever()
