"""The command line of ringbolt-a2a."""

import argparse
import ipaddress
import os
import re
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
class Signals:
    """The names that callers may send. "*" stands for all that the other list does not name."""

    # A message must name its question.
    answers: tuple[str, ...] = ()
    # A message goes to the question that is open.
    conversation: tuple[str, ...] = ()

    def is_conversation(self, name: str) -> bool:
        is_answer = name in self.answers
        return name in self.conversation or ("*" in self.conversation and not is_answer)

    def allows(self, name: str) -> bool:
        return bool({name, "*"} & {*self.answers, *self.conversation})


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
    signals: Signals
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
    for flag, target in (
        ("--allow-signal", "the question that they name"),
        ("--conversation", "whichever question is open, so not for approvals"),
    ):
        text = f"a signal that callers may send to {target}; * for all; repeatable"
        add(flag, metavar="NAME", type=_signal, action="append", default=[], help=text)
    add("--no-signals", action="store_true", help="callers may send no signal (the default)")
    add("--require-question", action="store_true", help="every answer must name its question (the default)")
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
        parser.error(f"whoever reaches --url could run and read tasks: give --token-file or {TOKEN_VARIABLE}")
    return Settings(
        capability=flags.capability,
        name=flags.name or flags.capability,
        description=flags.description or f"Runs tasks of the capability {flags.capability}.",
        version=flags.agent_version or "1.0.0",
        host=host,
        port=port,
        url=flags.url,
        token=token,
        signals=_signals(parser, flags),
        server=flags.server,
        options=cast(ConnectOptions, dict(flags.option)),
    )


def _signals(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> Signals:
    if flags.no_signals and (flags.allow_signal or flags.conversation):
        parser.error("give --no-signals or the names of signals, not both")
    if flags.require_question and flags.conversation:
        parser.error("give --require-question or --conversation, not both")
    if both := set(flags.allow_signal) & set(flags.conversation):
        parser.error(f"give {min(both)!r} to --allow-signal or to --conversation, not both")
    return Signals(tuple(flags.allow_signal), tuple(flags.conversation))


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
        raise argparse.ArgumentTypeError("the name is empty")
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
