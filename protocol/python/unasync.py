"""Generates ringbolt/blocking from ringbolt/aio, so that the two APIs cannot differ. It needs ruff."""

import argparse
import re
import subprocess
import sys
from pathlib import Path

PACKAGE = Path(__file__).parent / "ringbolt"
REPLACEMENTS = {
    r"\b(async|await) ": "",
    r"__a(enter|exit|iter|next)__": r"__\1__",
    "StopAsyncIteration": "StopIteration",
    r"\basyncio(?=\n|\.Semaphore)": "threading",
    # The imports must stay sorted.
    "AsyncIterator, Callable": "Callable, Iterator",
    "AsyncIterator": "Iterator",
    "The asyncio client": "The blocking client",
}


def translate(source: Path) -> str:
    text = f"# Generated from aio/{source.name} by unasync.py. Do not edit.\n{source.read_text()}"
    for pattern, replacement in REPLACEMENTS.items():
        text = re.sub(pattern, replacement, text)
    formatter = [sys.executable, "-m", "ruff", "format", "--no-cache", "--stdin-filename", str(source)]
    return subprocess.check_output(formatter, input=text, text=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="fail if a generated file is out of date")
    check = parser.parse_args().check
    for source in (PACKAGE / "aio").glob("*.py"):
        if source.name == "_runner.py":
            continue
        target, text = PACKAGE / "blocking" / source.name, translate(source)
        if not check:
            target.write_text(text)
        elif target.read_text() != text:
            sys.exit(f"{target} is out of date; run {__file__}")


if __name__ == "__main__":
    main()
