"""Calls tools through the official MCP client, and checks what holds for every result."""

import asyncio
import base64
import json
from collections.abc import Callable
from typing import Any

from mcp import Client, StdioServerParameters

PATIENCE = 60


def connect(program: str, server: str, *flags: str) -> Client:
    arguments = ["--server", server, f"--timeout={PATIENCE}s", *flags]
    return Client(StdioServerParameters(command=program, args=arguments))


async def call(mcp: Client, tool: str, **arguments: object) -> Any:
    result = await mcp.call_tool(tool, arguments)
    assert not result.is_error, (tool, result)
    [content] = result.content
    assert content.type == "text" and len(content.text.encode()) <= 16384
    assert json.loads(content.text) == result.structured_content
    return result.structured_content


async def until(holds: Callable[[Any], object], mcp: Client, tool: str, **arguments: object) -> Any:
    for _ in range(5 * PATIENCE):
        if holds(result := await call(mcp, tool, **arguments)):
            return result
        await asyncio.sleep(0.2)
    raise AssertionError((tool, result))


async def fails(reason: str, mcp: Client, tool: str, **arguments: object) -> None:
    result = await mcp.call_tool(tool, arguments)
    assert result.is_error and reason in str(result.content), (tool, result)


async def whole(mcp: Client, page: Any) -> bytes:
    """Joins the payloads of a page and of those that follow it."""
    payload = b""
    while True:
        payload += page["payload"].encode() if "payload" in page else base64.b64decode(page["payload_base64"])
        if "next_offset" not in page:
            return payload
        page = await call(mcp, "answer_read", answer_id=page["answer_id"], offset=page["next_offset"])
