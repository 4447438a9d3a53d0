"""Builds the agent's card and its HTTP application, and serves them."""

import socket
from urllib.parse import urlsplit

import uvicorn
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.types import a2a_pb2 as proto
from sse_starlette import EventSourceResponse
from starlette.applications import Starlette

from .. import aio
from ._connections import CONNECTIONS_MAX, Connection
from ._guard import Guard
from ._handler import Handler
from ._mapping import BINARY, JSON, TEXT
from ._settings import Settings

# Callers lose nothing with a request, because any copy can continue their task.
SHUTDOWN_SECONDS = 2
# The official Python client gives up on a stream after 5 s of silence.
PING_SECONDS = 1
CARD_CACHING = "public, max-age=300"


def agent_card(settings: Settings, url: str) -> proto.AgentCard:
    skill = proto.AgentSkill(
        id=settings.capability,
        name=settings.name,
        description=settings.description,
        tags=[settings.capability],
    )
    card = proto.AgentCard(
        name=settings.name,
        description=settings.description,
        version=settings.version,
        supported_interfaces=[
            proto.AgentInterface(url=url, protocol_binding="JSONRPC", protocol_version="1.0")
        ],
        capabilities=proto.AgentCapabilities(streaming=True, push_notifications=False),
        default_input_modes=[TEXT, JSON, BINARY],
        default_output_modes=[TEXT, JSON, BINARY],
        skills=[skill],
    )
    if settings.token:
        card.security_schemes["bearer"].http_auth_security_scheme.scheme = "Bearer"
        card.security_requirements.add().schemes["bearer"].SetInParent()
    return card


async def serve(settings: Settings) -> None:
    # The SDK creates its streams with this default, and has no option for it.
    EventSourceResponse.DEFAULT_PING_INTERVAL = PING_SECONDS
    servers = [] if settings.server is None else [settings.server]
    async with await aio.connect(*servers, **settings.options) as bus:
        # A wrong capability, a missing permission or a server without streams fails here.
        await bus.tasks.list_tasks(1, capability=settings.capability)
        family = socket.AF_INET6 if ":" in settings.host else socket.AF_INET
        with socket.create_server((settings.host, settings.port), family=family) as listener:
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            host = f"[{settings.host}]" if family == socket.AF_INET6 else settings.host
            local = f"http://{host}:{listener.getsockname()[1]}/"
            url = settings.url or local
            handler = Handler(bus, settings.capability, settings.signals)
            routes = create_agent_card_routes(agent_card(settings, url), cache_control=CARD_CACHING)
            routes += create_jsonrpc_routes(handler, "/")
            config = uvicorn.Config(
                Guard(Starlette(routes=routes), settings.token, urlsplit(url).hostname),
                http=Connection,
                lifespan="off",
                ws="none",
                log_config=None,
                access_log=False,
                limit_concurrency=CONNECTIONS_MAX,
                timeout_graceful_shutdown=SHUTDOWN_SECONDS,
            )
            server = uvicorn.Server(config)
            print(f"Serving {settings.capability} at {local}", flush=True)
            handler.closure.add_done_callback(lambda _: setattr(server, "should_exit", True))
            await server.serve([listener])
            if handler.closure.done():
                raise handler.closure.result()
