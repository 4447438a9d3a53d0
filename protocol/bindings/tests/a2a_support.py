"""Runs ringbolt-a2a, and sends it plain JSON-RPC."""

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from uuid import uuid4

import httpx
from conftest import Server

COMMAND = [sys.executable, "-m", "ringbolt.a2a"]


class RpcError(Exception):
    """Its text starts with the error's code."""


def message(*parts: str | dict, **fields: object) -> dict:
    listed = [{"text": part} if isinstance(part, str) else part for part in parts]
    return {"messageId": str(uuid4()), "role": "ROLE_USER", "parts": listed, **fields}


def request(method: str, **params: object) -> dict:
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


def result_of(answer: dict) -> dict:
    if error := answer.get("error"):
        raise RpcError(f"{error['code']} {error['message']}")
    return answer["result"]


class Agent:
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.url = process.stdout.readline().split()[-1]
        headers = {"A2A-Version": "1.0", "Content-Type": "application/json", "Connection": "close"}
        self.http = httpx.Client(base_url=self.url, headers=headers, timeout=60, trust_env=False)

    def call(self, method: str, **params: object) -> dict:
        return result_of(self.http.post("/", json=request(method, **params)).json())

    def send(self, message: dict, wait: bool = True) -> dict:
        return self.call("SendMessage", message=message, configuration={"returnImmediately": not wait})[
            "task"
        ]

    def stream(self, method: str, **params: object) -> Iterator[dict]:
        with self.http.stream("POST", "/", json=request(method, **params)) as response:
            for line in response.iter_lines():
                if line.startswith(("data:", "{")):
                    yield result_of(json.loads(line.removeprefix("data:")))


@contextmanager
def serving(
    server: Server, *flags: str, capability: str = "work", signals: str = "--conversation=*"
) -> Iterator[Agent]:
    """The agent must log nothing."""
    own = ["--listen=127.0.0.1:0", f"--server={server.stable}", "--option=request_timeout=60"]
    own += signals.split()
    with tempfile.TemporaryFile("w+") as log:
        with subprocess.Popen(
            [*COMMAND, capability, *own, *flags], stdout=subprocess.PIPE, stderr=log, text=True
        ) as process:
            try:
                agent = Agent(process)
                with agent.http:
                    yield agent
            finally:
                process.kill()
                log.seek(0)
                print(logged := log.read())
        assert not logged
