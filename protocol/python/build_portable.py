"""Builds the py3-none-any wheel, in which ringbolt/_portable replaces the extension, and prints its path."""

import argparse
import base64
import hashlib
import os
import time
import tomllib
import zipfile
from pathlib import Path
from typing import Any

SOURCE = Path(__file__).resolve().parent
TAG = "py3-none-any"
# The first time that a ZIP file can hold.
YEAR_1980 = 315_532_800


def package_files(version: str) -> dict[str, bytes]:
    paths = [path for path in (SOURCE / "ringbolt").rglob("*") if path.suffix in (".py", ".pyi", ".typed")]
    files = {path.relative_to(SOURCE).as_posix(): path.read_bytes() for path in sorted(paths)}
    files["ringbolt/_native.py"] = f'from ._portable import *\n\nVERSION = "{version}"\n'.encode()
    # The default address is that of the NATS listener.
    for name in "ringbolt/aio/_client.py", "ringbolt/blocking/_client.py":
        files[name] = files[name].replace(b"127.0.0.1:7700", b"127.0.0.1:4222")
    return files


def metadata_files(project: dict[str, Any], version: str) -> dict[str, bytes]:
    licenses = sorted(SOURCE.glob("LICENSE-*"))
    fields = [
        "Metadata-Version: 2.4",
        f"Name: {project['name']}",
        f"Version: {version}",
        "Summary: Python client for the tasks, agents, messages and buckets of the ringbolt message bus",
        f"License-Expression: {project['license']}",
        *(f"License-File: {path.name}" for path in licenses),
        *(
            f"Classifier: {name.replace('POSIX :: Linux', 'OS Independent')}"
            for name in project["classifiers"]
        ),
        *(f"Project-URL: {label}, {url}" for label, url in project.get("urls", {}).items()),
        "Description-Content-Type: text/markdown",
        f"Requires-Python: {project['requires-python']}",
        *(f"Requires-Dist: {requirement}" for requirement in project["dependencies"]),
    ]
    for extra, requirements in project["optional-dependencies"].items():
        fields.append(f"Provides-Extra: {extra}")
        fields += [f"Requires-Dist: {requirement}; extra == '{extra}'" for requirement in requirements]
    scripts = [f"{name} = {function}" for name, function in project["scripts"].items()]
    return {
        "METADATA": lines(*fields, "") + (SOURCE / project["readme"]).read_bytes(),
        "WHEEL": lines("Wheel-Version: 1.0", "Generator: ringbolt", "Root-Is-Purelib: true", f"Tag: {TAG}"),
        "entry_points.txt": lines("[console_scripts]", *scripts),
        **{f"licenses/{path.name}": path.read_bytes() for path in licenses},
    }


def lines(*texts: str) -> bytes:
    return "".join(f"{text}\n" for text in texts).encode()


def record(name: str, data: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")
    return f"{name},sha256={digest},{len(data)}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="where to write the wheel")
    directory = parser.parse_args().directory
    project = tomllib.loads((SOURCE / "pyproject.toml").read_text("utf-8"))["project"]
    workspace = tomllib.loads((SOURCE.parents[1] / "Cargo.toml").read_text("utf-8"))["workspace"]
    version = workspace["package"]["version"]

    info = f"ringbolt-{version}.dist-info"
    files = package_files(version)
    files |= {f"{info}/{name}": data for name, data in metadata_files(project, version).items()}
    files[f"{info}/RECORD"] = lines(*(record(*file) for file in files.items()), f"{info}/RECORD,,")

    modified = time.gmtime(max(YEAR_1980, int(os.environ.get("SOURCE_DATE_EPOCH") or 0)))[:6]
    directory.mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(directory / f"ringbolt-{version}-{TAG}.whl", "w") as wheel:
        for name, data in files.items():
            entry = zipfile.ZipInfo(name, modified)
            entry.external_attr = 0o100644 << 16
            wheel.writestr(entry, data, zipfile.ZIP_DEFLATED)
        print(wheel.filename)


if __name__ == "__main__":
    main()
