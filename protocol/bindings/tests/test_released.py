"""The installed C header and Python package still have every declaration of the last release."""

from collections.abc import Iterable
from pathlib import Path

import pytest
import ringbolt
from conftest import IS_PORTABLE, run
from declarations import (
    a2a_declarations,
    c_declarations,
    portable_declarations,
    python_declarations,
)

FIXTURES = Path(__file__).parent / "fixtures/0.6.0"
PACKAGE = Path(ringbolt.__file__).parent


def missing(fixture: str, declarations: Iterable[str], more_than: int = 100) -> set[str]:
    released = set((FIXTURES / fixture).read_text().splitlines())
    assert len(released) > more_than
    return released - set(declarations)


def test_header_keeps_the_released_declarations() -> None:
    """test_c.py checks that the library exports the functions of the header."""
    header = Path(run("pkg-config", "--variable=includedir", "ringbolt").strip(), "ringbolt.h")
    assert not missing("c.txt", c_declarations(header))


@pytest.mark.both_wheels
def test_package_keeps_the_released_names_and_parameters() -> None:
    """stubtest checks that the extension module matches its stub."""
    declarations = python_declarations(PACKAGE)
    if IS_PORTABLE:
        declarations = (line.replace("127.0.0.1:4222", "127.0.0.1:7700") for line in declarations)
    assert not missing("python.txt", declarations)


@pytest.mark.portable_wheel
def test_portable_wheel_still_implements_its_released_calls() -> None:
    assert not missing("portable.txt", portable_declarations(PACKAGE), more_than=30)


@pytest.mark.both_wheels
def test_a2a_keeps_the_released_flags_and_card() -> None:
    assert not missing("a2a.txt", a2a_declarations(PACKAGE.parent), more_than=20)
