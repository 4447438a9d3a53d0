"""The command line of ringbolt-a2a."""

import argparse
import ipaddress
import os
import re
import sys
from contextlib import suppress
from dataclasses import dataclass
from typing import cast
from urllib.parse import urlsplit

from .. import __version__
from .._files import read_text
from ..errors import InvalidError
from ..types import ConnectOptions

TOKEN_VARIABLE = "RINGBOLT_A2A_TOKEN"


@dataclass(frozen=True)
class Settings:
    capability: str
    name: str
    description: str
    version: str
    host: str
    port: int
    url: str | None
    token: str | None
    # The names that callers may send. "*" stands for all.
    signals: tuple[str, ...]
    requires_question: bool
    server: str | None
    options: ConnectOptions


def is_loopback(host: str) -> bool:
    with suppress(ValueError):
        return ipaddress.ip_address(host).is_loopback
    return host == "localhost"


def parse_settings() -> Settings:
    parser = argparse.ArgumentParser("ringbolt-a2a", description="Serves a capability as an A2A 1.0 agent.")
    add = parser.add_argument
    add("capability", help="the capability whose workers run the tasks")
    add("--name", help="the agent's name in its card (default: the capability)")
    add("--description", metavar="TEXT", help="what the agent does, for its card")
    add("--agent-version", metavar="TEXT", help="the agent's version in its card (default: 1.0.0)")
    add("--listen", metavar="HOST:PORT", type=_address, default="127.0.0.1:9999", help="default: %(default)s")
    add("--url", type=_url, help="where clients reach the agent (default: the listen address)")
    add(
        "--token-file",
        metavar="FILE",
        type=_read,
        help=f"the callers' bearer token (default: ${TOKEN_VARIABLE})",
    )
    signals = parser.add_mutually_exclusive_group()
    signals.add_argument(
        "--allow-signal",
        metavar="NAME",
        type=_signal,
        action="append",
        default=[],
        help="a signal that callers may send, or * for all; repeatable (default: all, with a warning)",
    )
    signals.add_argument("--no-signals", action="store_true", help="callers may send no signal")
    add("--require-question", action="store_true", help="refuse an answer that does not name its question")
    add("--server", metavar="ADDRESS", help="ringbolt servers, separated by commas (default: this host's)")
    add(
        "--option",
        metavar="NAME=VALUE",
        type=_option,
        action="append",
        default=[],
        help="an option of the connection to ringbolt, such as credentials_file=a2a.creds; repeatable",
    )
    add("--version", action="version", version=f"%(prog)s {__version__}")
    flags = parser.parse_args()

    host, port = flags.listen
    token = os.environ.get(TOKEN_VARIABLE) if flags.token_file is None else flags.token_file
    if token is not None and not re.fullmatch("[!-~]+", token := token.strip()):
        parser.error("the token must be one line of ASCII without spaces, and must not be empty")
    if not is_loopback(host) and not (token and flags.url):
        parser.error(f"other hosts can reach {host}: give --url, and --token-file or {TOKEN_VARIABLE}")
    if flags.url and not token and not is_loopback(urlsplit(flags.url).hostname or ""):
        warning = f"whoever reaches --url can run and read tasks: give --token-file or {TOKEN_VARIABLE}"
        print(f"{parser.prog}: warning: {warning}", file=sys.stderr)
    if not flags.allow_signal and not flags.no_signals:
        flags.allow_signal = ["*"]
        warning = "callers can send any signal, and so approve their own tasks"
        print(f"{parser.prog}: warning: {warning}: give --allow-signal or --no-signals", file=sys.stderr)
    return Settings(
        capability=flags.capability,
        name=flags.name or flags.capability,
        description=flags.description or f"Runs tasks of the capability {flags.capability}.",
        version=flags.agent_version or "1.0.0",
        host=host,
        port=port,
        url=flags.url,
        token=token,
        signals=tuple(flags.allow_signal),
        requires_question=flags.require_question,
        server=flags.server,
        options=cast(ConnectOptions, dict(flags.option)),
    )


def _address(text: str) -> tuple[str, int]:
    with suppress(ValueError):
        address = urlsplit(f"//{text}")
        if address.netloc == text and address.hostname and address.port is not None:
            return address.hostname, address.port
    raise argparse.ArgumentTypeError(f"{text!r} is not HOST:PORT")


def _url(text: str) -> str:
    with suppress(ValueError):
        url = urlsplit(text)
        if url.scheme in ("http", "https") and url.hostname and url.port != 0 and url.username is None:
            return text
    raise argparse.ArgumentTypeError("the URL must look like https://HOST[:PORT][/PATH]")


def _signal(text: str) -> str:
    if not text:
        raise argparse.ArgumentTypeError("the name is empty; to allow no signal, give --no-signals")
    return text


def _option(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or name not in ConnectOptions.__annotations__:
        raise argparse.ArgumentTypeError(
            f"give NAME=VALUE with one of {', '.join(ConnectOptions.__annotations__)}"
        )
    return name, value


def _read(path: str) -> str:
    try:
        return read_text(path)
    except InvalidError as error:
        raise argparse.ArgumentTypeError(str(error)) from error
