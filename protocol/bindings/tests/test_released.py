"""The installed C header and Python package still have every declaration of each release."""

from collections.abc import Iterable
from pathlib import Path

import ringbolt
from conftest import run
from declarations import c_declarations, python_declarations

FIXTURES = Path(__file__).parent / "fixtures"


def missing(fixture: str, declarations: Iterable[str]) -> set[str]:
    released = {line for path in FIXTURES.glob(f"*/{fixture}") for line in path.read_text().splitlines()}
    assert len(released) > 100
    return released - set(declarations)


def test_header_keeps_the_released_declarations() -> None:
    """test_c.py checks that the library exports the functions of the header."""
    header = Path(run("pkg-config", "--variable=includedir", "ringbolt").strip(), "ringbolt.h")
    assert not missing("c.txt", c_declarations(header))


def test_package_keeps_the_released_names_and_parameters() -> None:
    """stubtest checks that the extension module matches its stub."""
    assert not missing("python.txt", python_declarations(Path(ringbolt.__file__).parent))
