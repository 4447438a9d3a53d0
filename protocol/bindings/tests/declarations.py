"""Lists the public declarations of the C header and the Python package, one fact per line.

A compatible change only adds lines. record_interface.py records the lines of a release.
"""

import ast
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

Function = ast.FunctionDef | ast.AsyncFunctionDef
PUBLIC_MODULES = ["", "aio", "blocking", "errors", "messages", "testing", "types"]
PRINT_CARD = """
from google.protobuf.json_format import MessageToJson
from ringbolt.a2a import _server, _settings
print(MessageToJson(_server.agent_card(_settings.parse_settings(), "http://localhost/")))
"""


def c_declarations(header: Path) -> Iterator[str]:
    """Yields constants, enum values, struct fields with their positions, and the types of functions."""
    text = re.sub(r"//.*", "", header.read_text())
    yield from re.findall(r"(?m)^#define \w+ \S+", text)
    text = " ".join(re.sub(r"(?m)^#.*", "", text).split())
    yield from re.findall(r"typedef struct \w+ \w+", text)
    for kind, body, name in re.findall(r"typedef (enum|struct) \{(.*?)\} (\w+);", text):
        members = [member.strip() for member in re.split("[,;]", body) if member.strip()]
        for position, member in enumerate(members):
            yield f"enum {name}: {member}" if kind == "enum" else f"struct {name}: {position}: {member}"
        # Callers make arrays of headers, so a new field would break them.
        if name == "ringbolt_header_t":
            yield f"struct {name}: {len(members)} fields"
    for head, parameters in re.findall(r"([\w *]+ringbolt_\w+)\((.*?)\);", text):
        types = [re.sub(r"(?<=[ *])\w+$", "", part.strip()).strip() for part in parameters.split(",")]
        yield f"{head.strip()}({', '.join(types)})"


def python_declarations(package: Path) -> Iterator[str]:
    """Yields names, base classes, members and parameters. Annotations may widen, so they are left out."""
    for module in PUBLIC_MODULES:
        path = _source(package / module)
        for name in _public_names(path):
            yield from _describe(".".join(filter(None, ["ringbolt", module, name])), *_definition(path, name))


def portable_declarations(package: Path) -> Iterator[str]:
    """Yields the methods of the extension module that the portable wheel implements."""
    for stub in ast.parse((package / "_native.pyi").read_text()).body:
        _, own = _definition(package / "_portable/__init__.py", _name(stub))
        if isinstance(stub, ast.ClassDef) and isinstance(own, ast.ClassDef):
            methods = {member.name for member in own.body if isinstance(member, Function)}
            yield from (f"{stub.name}.{name}" for name in map(_name, stub.body) if name in methods)


def a2a_declarations(site: Path) -> Iterator[str]:
    """Yields the flags of ringbolt-a2a and the members of its card. `site` holds an installed wheel."""

    def run(*arguments: str) -> str:
        env = {"PYTHONPATH": str(site), "RINGBOLT_A2A_TOKEN": "secret"}
        return subprocess.check_output([sys.executable, *arguments], env=env, text=True)

    yield from re.findall(r"(?m)^  (--[\w-]+)", run("-m", "ringbolt.a2a", "--help"))
    yield from _members("card", json.loads(run("-c", PRINT_CARD, "work")))


def _members(path: str, value: object) -> Iterator[str]:
    if value and isinstance(value, dict):
        for name in sorted(value):
            yield from _members(f"{path}.{name}", value[name])
    elif isinstance(value, list):
        for item in value:
            yield from _members(f"{path}[]", item)
    else:
        yield f"{path} = {json.dumps(value)}"


def _source(module: Path) -> Path:
    candidates = [module / "__init__.py", module.with_suffix(".pyi"), module.with_suffix(".py")]
    return next(path for path in candidates if path.exists())


def _name(node: ast.stmt) -> str:
    match node:
        case ast.ClassDef(name=name) | ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
            return name
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            return name
    return ""


def _is_public(name: str) -> bool:
    return bool(name) and (not name.startswith("_") or name.endswith("__") and name != "__init__")


def _public_names(path: Path) -> list[str]:
    nodes = {_name(node): node for node in ast.parse(path.read_text()).body}
    exports = nodes.pop("__all__", None)
    listed = ast.literal_eval(exports.value) if isinstance(exports, ast.Assign) else []
    return [*listed, *(name for name in nodes if _is_public(name) and name not in listed)]


def _definition(path: Path, name: str) -> tuple[Path, ast.stmt | None]:
    """Follows relative imports. Built-in and foreign names have no definition."""
    for node in ast.parse(path.read_text()).body:
        if _name(node) == name:
            return path, node
        if isinstance(node, ast.ImportFrom) and node.level and name in (alias.name for alias in node.names):
            return _definition(_source(path.parents[node.level - 1] / (node.module or name)), name)
    return path, None


def _describe(name: str, path: Path, node: ast.stmt | None) -> Iterator[str]:
    if isinstance(node, Function):
        yield from _describe_function(name, node)
        return
    yield name
    if isinstance(node, ast.ClassDef):
        yield from _describe_class(name, path, node)


def _describe_class(name: str, path: Path, node: ast.ClassDef) -> Iterator[str]:
    for base in (ast.unparse(base).split("[")[0] for base in node.bases):
        if _is_public(base):
            yield f"{name} is a {base}"
        base_path, definition = _definition(path, base)
        if isinstance(definition, ast.ClassDef):
            yield from _describe_class(name, base_path, definition)
    for member in node.body:
        if _is_public(_name(member)):
            yield from _describe(f"{name}.{_name(member)}", path, member)
    for part in ast.walk(node):
        match part:
            case ast.Attribute(value=ast.Name(id="self"), attr=field, ctx=ast.Store()) if _is_public(field):
                yield f"{name}.{field}"


def _describe_function(name: str, node: Function) -> Iterator[str]:
    if "property" in map(ast.unparse, node.decorator_list):
        yield name
        return
    arguments = node.args
    positional = [parameter.arg for parameter in arguments.posonlyargs + arguments.args]
    count = len(positional) - len(arguments.defaults)
    keywords = list(zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True))
    required = positional[:count] + [f"{parameter.arg}=" for parameter, default in keywords if not default]
    yield f"{'async ' * isinstance(node, ast.AsyncFunctionDef)}{name}({', '.join(required)})"
    for position, value in enumerate(arguments.defaults, count):
        yield f"{name}: parameter {position} is {positional[position]}={ast.unparse(value)}"
    for parameter, default in keywords:
        if default:
            yield f"{name}: keyword {parameter.arg}={ast.unparse(default)}"
    if arguments.vararg:
        yield f"{name}: more parameters"
    if arguments.kwarg:
        yield f"{name}: more keywords"
