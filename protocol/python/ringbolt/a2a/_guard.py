"""Checks HTTP requests before the SDK reads them, and ends their handling when the caller disconnects."""

import asyncio
import hmac
import json
import math
import re
from contextlib import suppress
from urllib.parse import urlsplit

from a2a.types.a2a_pb2 import TaskState
from a2a.utils.constants import AGENT_CARD_WELL_KNOWN_PATH
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ._mapping import DEPTH_MAX, INEXACT, levels
from ._settings import is_loopback

BODY_BYTES_MAX = 4 << 20
BODY_SECONDS = 30
# Converting a value to protobuf blocks the event loop for microseconds.
VALUES_MAX = 100_000
# protobuf accepts both alphabets, with or without padding.
BASE64 = re.compile(r"[A-Za-z0-9+/_\r\n-]*+={0,2}[\r\n]*")

# In the state of a request: a function to call once the request is known to be a permitted call.
ON_ADMISSION = "ringbolt.on_admission"

# The error codes of JSON-RPC and A2A.
PARSE_ERROR = -32700
INVALID_REQUEST = -32600
INVALID_PARAMS = -32602
CONTENT_TYPE_NOT_SUPPORTED = -32005


class Refusal(Exception):
    def __init__(self, status: int, message: str, code: int = INVALID_REQUEST, id: object = None) -> None:
        body = {"jsonrpc": "2.0", "id": id, "error": {"code": code, "message": message}}
        self.response = JSONResponse(body, status, {"WWW-Authenticate": "Bearer"} if status == 401 else None)


class Guard:
    def __init__(self, app: ASGIApp, token: str | None, public_host: str | None) -> None:
        self._app = app
        self._token = token
        self._public_host = public_host

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        try:
            self._admit(request)
            if request.method == "POST" and (on_admission := scope.get("state", {}).get(ON_ADMISSION)):
                on_admission()
            body = await _read_json(request) if request.method == "POST" else b""
        except Refusal as refusal:
            await refusal.response(scope, receive, send)
            return
        except ClientDisconnect:
            return

        replay: asyncio.Queue[Message] = asyncio.Queue()
        replay.put_nowait({"type": "http.request", "body": body})
        # A request can wait for days, and Starlette would go on waiting without its caller.
        handling = asyncio.ensure_future(self._app(scope, replay.get, send))
        leaving = asyncio.create_task(_disconnect(receive))
        try:
            await asyncio.wait([handling, leaving], return_when=asyncio.FIRST_COMPLETED)
            if handling.done():
                handling.result()
        finally:
            handling.cancel()
            leaving.cancel()

    def _admit(self, request: Request) -> None:
        headers = request.headers
        if self._token is None:
            # A web page can post to a loopback port, or point its own host name at it.
            if "origin" in headers or not self._is_own_host(headers.get("host", "")):
                raise Refusal(403, "an agent without a token refuses web pages and unknown host names")
        elif request.method == "POST" or request.scope["path"] != AGENT_CARD_WELL_KNOWN_PATH:
            scheme, _, token = headers.get("authorization", "").partition(" ")
            if scheme.lower() != "bearer" or not hmac.compare_digest(
                token.strip().encode(), self._token.encode()
            ):
                raise Refusal(401, "send the agent's token as `Authorization: Bearer TOKEN`")

    def _is_own_host(self, authority: str) -> bool:
        with suppress(ValueError):
            host = urlsplit(f"//{authority}").hostname or ""
            return is_loopback(host) or host == self._public_host
        return False


async def _disconnect(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass


async def _read_json(request: Request) -> bytes:
    media_type = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if media_type not in ("application/json", "application/a2a+json"):
        raise Refusal(415, "the Content-Type must be application/json", CONTENT_TYPE_NOT_SUPPORTED)
    body = bytearray()
    try:
        async with asyncio.timeout(BODY_SECONDS):
            async for piece in request.stream():
                body += piece
                if len(body) > BODY_BYTES_MAX:
                    raise Refusal(413, f"a request has at most {BODY_BYTES_MAX} bytes")
    except TimeoutError:
        raise Refusal(408, f"the body did not arrive within {BODY_SECONDS} seconds") from None
    try:
        document = json.loads(body)
        _check_values(document)
    except (ValueError, RecursionError, OverflowError) as error:
        raise Refusal(200, f"invalid JSON: {error}", PARSE_ERROR) from None
    if problem := _find_loss(document):
        raise Refusal(200, problem, INVALID_PARAMS, _member(document, "id"))
    return bytes(body)


def _member(value: object, name: str) -> object:
    return value.get(name) if isinstance(value, dict) else None


def _find_loss(document: object) -> str | None:
    """Describes a parameter that the SDK would silently change or drop."""
    params = _member(document, "params")
    if any(isinstance(value, int) and abs(value) >= INEXACT for level in levels(params) for value in level):
        return "an integer must be below 2^53 in size; send a larger one as a string"
    parts = _member(_member(params, "message"), "parts")
    for part in parts if isinstance(parts, list) else []:
        if isinstance(raw := _member(part, "raw"), str) and not BASE64.fullmatch(raw):
            return "a raw part must be base64"
    # The official JavaScript client sends UNRECOGNIZED if its caller omits the status.
    states = [None, "UNRECOGNIZED", *TaskState.keys(), *TaskState.values()]
    if _member(document, "method") == "ListTasks" and _member(params, "status") not in states:
        return "status must be a task state, such as TASK_STATE_FAILED"
    return None


def _check_values(document: object) -> None:
    """Python parses some values that the SDK can neither convert nor quote in its error."""
    count = 0
    for depth, level in enumerate(levels(document)):
        count += len(level)
        if depth > DEPTH_MAX or count > VALUES_MAX:
            raise Refusal(
                200, f"a request has at most {VALUES_MAX} names and values, {DEPTH_MAX} levels deep"
            )
        for value in level:
            if isinstance(value, str):
                value.encode()
            elif isinstance(value, int | float) and not math.isfinite(value):
                raise ValueError("a number is not finite")
