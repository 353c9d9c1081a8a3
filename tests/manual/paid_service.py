"""Stands in for a paid service: it has HTTPS and a host name, wants an API key, and keeps the questions that it would bill."""

import ssl
import sys
from pathlib import Path

from machine import ROUTER, run

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lab"))

from model_server import Handler, Server

HOST = "api.example.com"
API_KEY = "an-invented-key"
ANSWER = "a paid answer"


class PaidHandler(Handler):
    def post(self, body):
        if self.headers["Authorization"] == f"Bearer {API_KEY}":
            super().post(body)
        else:
            self.send({"error": {"message": "wrong API key"}}, 401)

    def answer(self, messages):
        self.server.questions.append(messages[-1]["content"])
        return [ANSWER]


class PaidService(Server):
    """Machines that are created afterwards resolve its name."""

    def __init__(self):
        super().__init__((ROUTER, 443), PaidHandler, ["qwen/qwen3-8b"])
        self.questions = []
        self.certificate = Path("paid.crt").resolve()
        run(
            f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={HOST} -keyout paid.key -out paid.crt"
            f" -addext subjectAltName=DNS:{HOST} -addext basicConstraints=critical,CA:FALSE"
        )
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, "paid.key")
        self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        Path("hosts").write_text(f"127.0.0.1 localhost\n{ROUTER} {HOST}\n")
        run("mount --bind hosts /etc/hosts")
        self.start()
