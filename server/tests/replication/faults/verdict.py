"""Compares what the clients recorded with the final contents of the streams."""

import json
import subprocess
from pathlib import Path

from workload import Contents, Json, Workload


def check_log(workload: Workload, contents: Contents) -> None:
    """Every message was repeated until it was acknowledged, so the stream holds exactly those."""
    stored = {sequence: text for sequence, (_, text) in contents.items()}
    for name, recorded in (("acknowledged", workload.published), ("delivered", workload.delivered)):
        different = sorted({sequence for sequence, _ in stored.items() ^ recorded.items()})
        assert not different, f"the stored and the {name} messages differ at {different[:20]}"


def complete(history: list[Json], contents: Contents) -> list[Json]:
    """Keeps an unanswered write only if it was stored. It may have taken effect at any later time."""
    revisions = {value: revision for revision, (_, value) in contents.items()}
    assert len(revisions) == len(contents), "a write was stored twice"
    completed = []
    for call in history:
        revision = revisions.get(call["value"])
        if call["outcome"] == "unknown":
            completed += [call | {"outcome": "written", "revision": revision, "end": None}] * bool(revision)
            continue
        assert revision == (call.get("revision") or None), f"{call} is stored at revision {revision}"
        if call["outcome"] != "refused":
            completed.append(call)
    return completed


def with_stale_read(history: list[Json]) -> list[Json]:
    """Makes one read return a value whose replacement had been acknowledged before."""
    calls = [call for call in history if call["key"] == history[0]["key"] and call["end"]]
    writes = [call for call in calls if call["outcome"] == "written"]
    old, new = sorted(writes, key=lambda call: call["revision"])[10:12]
    read = next(call for call in calls if call["outcome"] == "read" and call["start"] > new["end"])
    stale = read | {"revision": old["revision"], "value": old["value"]}
    return [stale if call is read else call for call in history]


def check_bucket(history: list[Json], contents: Contents, checker: Path, directory: Path) -> None:
    def check(name: str, calls: list[Json]) -> "subprocess.CompletedProcess[str]":
        text = "".join(json.dumps(call) + "\n" for call in calls)
        (directory / name).write_text(text)
        return subprocess.run([checker], input=text, text=True, stdout=subprocess.PIPE, check=False)

    history = complete(history, contents)
    real = check("history.jsonl", history)
    assert real.returncode == 0, f"the history is not linearizable:\n{real.stdout}"
    assert "Illegal" in check("doctored.jsonl", with_stale_read(history)).stdout, "a stale read was accepted"
    print(f"Porcupine accepts {len(history)} operations, and rejects them with one stale read")
