"""The command ringbolt-a2a, which serves a capability as an agent of the A2A protocol, version 1.0."""

import asyncio
import logging
import sys
import warnings
from contextlib import suppress

from ..errors import Error
from ._settings import parse_settings


def main() -> None:
    settings = parse_settings()
    try:
        from ._server import serve
    except ModuleNotFoundError as error:
        sys.exit(f"ringbolt-a2a: {error}; install the package with its extra, as ringbolt[a2a]")
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    # The SDK logs each malformed request, with the caller's text unescaped.
    logging.getLogger("a2a").setLevel(logging.CRITICAL)
    # protobuf warns of some values that callers send, such as a boolean for an enum.
    warnings.filterwarnings("ignore", category=FutureWarning, module="google.protobuf")
    try:
        with suppress(KeyboardInterrupt):
            asyncio.run(serve(settings))
    except (Error, OSError) as error:
        sys.exit(f"ringbolt-a2a: {error}")
