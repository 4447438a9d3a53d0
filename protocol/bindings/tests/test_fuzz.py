"""Random options work or raise an ordinary exception. None causes a panic."""

import os
import random
import time
from contextlib import suppress
from typing import Any

import pytest
import ringbolt
from conftest import Server
from ringbolt.types import ConnectOptions, PublishOptions

NUMBERS = [0, 1, -1, 0.5, 1e-9, 4e9, 1e19, 1e300, 2**32 - 1, 2**63, 2**64 - 1, float("inf"), float("nan")]
PIECES = [
    "",
    "a",
    ".",
    " ",
    "\0",
    "\r\n",
    "é",
    "\ud800",
    "9" * 11,
    "1",
    "ms",
    "years",
    "SU",
    "eyJ",
    "x" * 70000,
]
EXPECTED = (ringbolt.Error, TypeError, ValueError, OverflowError)


def random_options(rng: random.Random, names: list[str]) -> dict[str, Any]:
    def value() -> object:
        text = "".join(rng.choices(PIECES, k=rng.randrange(4)))
        return rng.choice([text, rng.choice(NUMBERS), rng.choice([True, False, None, {text: text}])])

    return {name: value() for name in rng.sample(names, rng.randrange(3))}


def test_fuzzed_options(server: Server, capfd: pytest.CaptureFixture[str]) -> None:
    first = seed = int(os.environ.get("RINGBOLT_FIRST_SEED", "0"))
    end = time.monotonic() + float(os.environ.get("RINGBOLT_FUZZ_SECONDS", "0"))
    # With retries, a tiny connection_timeout would never end.
    names = [name for name in ConnectOptions.__annotations__ if name != "retry_on_initial_connect"]
    delivered = 0
    while seed < first + 300 or time.monotonic() < end:
        rng = random.Random(seed)
        print("seed", seed)
        with suppress(*EXPECTED), ringbolt.connect(server.unix, **random_options(rng, names)) as client:
            subscription = client.subscribe(f"fuzz.{seed}")
            client.publish(
                f"fuzz.{seed}", "data", **random_options(rng, list(PublishOptions.__annotations__))
            )
            client.flush()
            assert subscription.next(1).data == b"data"
            delivered += 1
        assert "panicked" not in capfd.readouterr().err, seed
        seed += 1
    assert delivered > 20
