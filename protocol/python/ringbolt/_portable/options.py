"""Addresses, connection options and logins. Like the extension module, this takes the options as text."""

import base64
import importlib
import math
import re
import ssl
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from .._fields import check_subject, unsupported
from .._files import read_text
from ..errors import InvalidError

NATS_PORT = 4222
LOGINS = ["user", "password", "token", "token_file", "nkey", "jwt", "credentials", "credentials_file"]


class Address(NamedTuple):
    host: str
    port: int
    is_tls: bool
    # The name that the certificate must have.
    tls_name: str
    user: str
    password: str

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_address(text: str) -> Address:
    if text.startswith(("unix://", "shm://")):
        raise unsupported("Unix sockets and shared memory")
    # The text is not shown, because it may have a password.
    invalid = InvalidError("an address must be HOST:PORT, nats://HOST:PORT or tls://HOST:PORT")
    try:
        url = urlsplit(text if "://" in text else f"nats://{text}")
        port = NATS_PORT if url.port is None else url.port
    except ValueError:
        raise invalid from None
    if url.scheme not in ("nats", "ringbolt", "tls") or not url.hostname or url.path.strip("/") or url.query:
        raise invalid
    login = unquote(url.username or ""), unquote(url.password or "")
    return Address(url.hostname, port, url.scheme == "tls", url.hostname, *login)


class Options:
    def __init__(self, texts: dict[str, str]) -> None:
        self._unread = texts
        self._login = {name: texts.pop(name) for name in LOGINS if name in texts}
        self.has_login_file = any(name.endswith("_file") for name in self._login)
        self.require_tls = self._flag("require_tls") or any(name.startswith("tls_") for name in texts)
        self._ca_file = texts.pop("tls_ca_file", None)
        self._cert_file = texts.pop("tls_cert_file", None)
        self._key_file = texts.pop("tls_key_file", None)
        self.tls_server_name = texts.pop("tls_server_name", None)
        self.name = texts.pop("name", None)
        self.inbox_prefix = check_subject(texts.pop("inbox_prefix", "_INBOX"))
        self.connection_timeout = self._number("connection_timeout", 5)
        self.request_timeout = self._number("request_timeout", 10)
        self.ping_interval = self._number("ping_interval", 10)
        self.max_reconnects = self._number("max_reconnects", math.inf, least=0)
        self.reconnect_delay_min = self._number("reconnect_delay_min", 0.05)
        self.reconnect_delay_max = self._number("reconnect_delay_max", max(5, self.reconnect_delay_min))
        self.receive_buffer_bytes = self._number("receive_buffer_bytes", 64 << 20, least=1)
        self.retry_on_initial_connect = self._flag("retry_on_initial_connect")
        self.retain_servers_order = self._flag("retain_servers_order")
        self.ignore_discovered_servers = self._flag("ignore_discovered_servers")
        if texts:
            raise unsupported(f"the option {next(iter(texts))}")
        if (self._cert_file is None) != (self._key_file is None):
            raise InvalidError("set both tls_cert_file and tls_key_file, or neither")

    def tls_context(self) -> ssl.SSLContext:
        try:
            context = ssl.create_default_context(cafile=self._ca_file)
            if self._cert_file:
                context.load_cert_chain(self._cert_file, self._key_file)
        except OSError as error:
            raise InvalidError(f"cannot load tls_ca_file, tls_cert_file or tls_key_file: {error}") from error
        return context

    def login(self, address: Address, nonce: str) -> dict[str, str]:
        """The fields of CONNECT. Files are read each time."""
        given = {"user": address.user, "password": address.password, **self._login}
        for name in "token", "credentials":
            if f"{name}_file" in given:
                given[name] = read_text(given[f"{name}_file"])
        if "credentials" in given:
            given |= _parse_credentials(given["credentials"])
        names = {"user": "user", "password": "pass", "token": "auth_token", "jwt": "jwt"}
        fields = {field: given[name] for name, field in names.items() if given.get(name)}
        if given.get("nkey"):
            public_key, fields["sig"] = _sign(given["nkey"], nonce)
            if "jwt" not in fields:
                fields["nkey"] = public_key
        return fields

    def _flag(self, name: str) -> bool:
        text = self._unread.pop(name, "false")
        if text not in ("true", "false"):
            raise InvalidError(f"{name} must be true or false, not {text!r}")
        return text == "true"

    def _number(self, name: str, default: float, least: float = 0.001) -> float:
        text = self._unread.pop(name, default)
        try:
            number = float(text)
        except ValueError:
            number = math.nan
        if not number >= least:
            raise InvalidError(f"{name} must be a number of at least {least}, not {text!r}")
        return number


def _parse_credentials(text: str) -> dict[str, str]:
    patterns = {"jwt": r"eyJ[\w.=-]+", "nkey": "SU[A-Z2-7]{56}"}
    words = text.split()
    found = {
        name: word for name, pattern in patterns.items() for word in words if re.fullmatch(pattern, word)
    }
    if not found:
        raise InvalidError("the credentials have neither a user JWT nor the seed of a user's nkey")
    return found


def _sign(seed: str, nonce: str) -> tuple[str, str]:
    """Returns the public key and the signature."""
    try:
        nkeys = importlib.import_module("nkeys")
    except ImportError as error:
        raise InvalidError("a login with an nkey needs another package: pip install nkeys") from error
    try:
        key = nkeys.from_seed(bytearray(seed.strip().encode()))
    except (nkeys.NkeysError, ValueError, IndexError):
        raise InvalidError("nkey must be the seed of a user's nkey, which starts with SU") from None
    return key.public_key.decode(), base64.urlsafe_b64encode(key.sign(nonce.encode())).decode().rstrip("=")
