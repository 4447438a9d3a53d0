"""The rows of the sections `look-ups`, `task-lists`, `api-calls` and `command`, whose answers are small or linear.

Each row runs at two sizes that differ tenfold, which shows a cost that grows with the store and not with the
answer. Filling a store takes far longer than a query, so a row keeps its server for all rounds.
"""

import argparse
import itertools
import json
import resource
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path

from systems import (
    INBOX,
    NATS,
    REDIS,
    Connection,
    Rounds,
    Running,
    System,
    api,
    publish,
)

BATCH = 1000
VALUE = "x" * 100
MATCHES = 10
PAGE = 20
TENANTS = 1000
# A query that has taken this long in all is left out of the remaining rounds.
QUERY_SECONDS_MAX = 15
BUCKET = {"subjects": ["$KV.B.>"], "max_msgs_per_subject": 1, "allow_direct": True, "discard": "new"}
# Redis holds tasks as BullMQ does: a hash for each, and a sorted set for each state. A tenant has a set too.
REDIS_TASKS = f"""local count = tonumber(ARGV[1])
for n = 0, count - 1 do
    local place = n % math.floor(count / {PAGE})
    local state, tenant = place == 0 and 'failed' or 'completed', place == 1 and 'rare' or n % {TENANTS}
    redis.call('HSET', 'task:' .. n, 'state', state, 'tenant', tenant)
    redis.call('ZADD', state, n, n)
    redis.call('ZADD', tenant, n, n)
end"""
REDIS_PAGE = f"""local page = redis.call('ZRANGE', ARGV[1], 0, {PAGE - 1}, 'REV')
for at, n in ipairs(page) do page[at] = table.concat(redis.call('HGETALL', 'task:' .. n), ' ') end
return page"""
REDIS_COUNTS = "return {redis.call('ZCARD', 'completed'), redis.call('ZCARD', 'failed')}"
REDIS_LINES = f"""for n = 0, ARGV[1] - 1 do
    redis.call('XADD', 'S', '*', 'v', ARGV[2])
    redis.call('HSET', 'B', 'user.' .. math.floor(n / {MATCHES}) .. '.' .. n % {MATCHES}, ARGV[2])
end"""


def expect(what: str, found: int, wanted: int) -> None:
    if found != wanted:
        raise ValueError(f"expected {wanted} {what}, and got {found}")


def fill(client: Connection, subject: Callable[[int], str], count: int) -> None:
    for start in range(0, count, BATCH):
        *others, last = map(subject, range(start, min(start + BATCH, count)))
        client.pipeline([*(publish(one, VALUE, reply="") for one in others), publish(last, VALUE)], 1)


def fill_bucket(client: Connection, keys: int) -> None:
    client.ask(api("STREAM.CREATE.KV_B", name="KV_B", **BUCKET))
    fill(client, lambda number: f"$KV.B.user.{number // MATCHES}.{number % MATCHES}", keys)
    expect("keys", client.ask(api("STREAM.INFO.KV_B"))["state"]["messages"], keys)


def multi_get(client: Connection, pattern: str) -> float:
    began = time.perf_counter()
    *values, end = client.pipeline([api("DIRECT.GET.KV_B", multi_last=[pattern])], MATCHES + 1)
    seconds = time.perf_counter() - began
    expect("values", sum(one.payload == VALUE.encode() for one in [*values, end]), MATCHES)
    return seconds


def list_keys(client: Connection, pattern: str) -> float:
    began = time.perf_counter()
    info = client.ask(api("STREAM.INFO.KV_B", subjects_filter=pattern))
    seconds = time.perf_counter() - began
    expect("keys", len(info["state"]["subjects"]), MATCHES)
    return seconds


def watch(client: Connection, pattern: str) -> float:
    config = {"deliver_policy": "last_per_subject", "ack_policy": "none", "mem_storage": True, "num_replicas": 1}
    config |= {"filter_subject": pattern, "deliver_subject": INBOX}
    began = time.perf_counter()
    messages = client.pipeline([api("CONSUMER.CREATE.KV_B", stream_name="KV_B", config=config)], MATCHES + 1)
    seconds = time.perf_counter() - began
    infos = [json.loads(one.payload) for one in messages if one.payload != VALUE.encode()]
    expect("values", len(messages) - len(infos), MATCHES)
    client.ask(api(f"CONSUMER.DELETE.KV_B.{infos[0]['name']}"))
    return seconds


def look_ups(divisor: int, options: argparse.Namespace, system: System, folder: Path) -> Rounds:
    keys = options.size // divisor
    patterns = (f"$KV.B.user.{number * 617 % (keys // MATCHES)}.>" for number in itertools.count())
    with system.start(folder) as server, closing(Connection(server.address)) as client:
        fill_bucket(client, keys)
        title = f"{MATCHES} of {keys:,} keys"
        figures = {f"{title}: the first multi-get, µs": 1e6 * multi_get(client, next(patterns))}
        while True:
            for name, query in {"multi-get": multi_get, "list": list_keys, "watch": watch}.items():
                end, times = time.monotonic() + options.seconds / 3, list[float]()
                while len(times) < 3 or time.monotonic() < end:
                    times.append(query(client, next(patterns)))
                figures[f"{title}: {name}, µs"] = 1e6 * statistics.median(times)
            yield figures
            figures = {}


def run_command(system: System, server: Running, words: Sequence[str], lines: int | None = None) -> float:
    """Runs redis-cli or ringbolt with its output in a pipe, and returns the seconds that it took."""
    host, port = server.address
    own = [str(system.command), f"--server={server.native}", "--timeout=60s"]
    command = [*(["redis-cli", "-e", "-h", host, "-p", str(port)] if system.name == REDIS else own), *words]
    began = time.perf_counter()
    run = subprocess.run(command, capture_output=True, check=False)
    seconds = time.perf_counter() - began
    if run.returncode:
        raise ValueError(f"{command} failed: {run.stderr.decode()}")
    if lines is not None:
        expect(f"lines from {words}", run.stdout.count(b"\n"), lines)
    return seconds


def fill_tasks(server: Running, count: int) -> None:
    """One page of them fails, and another belongs to the tenant `rare`. Both are spread over the history."""
    stride = count // PAGE
    queue = f"$TASK.job.work task-work;ack;durable;task;slots={BATCH}"
    with closing(Connection(server.address)) as client:
        client.ask(publish("$TASKAPI.configure.work"))
        with closing(Connection(server.address, queue)) as worker:
            for start in range(0, count, BATCH):
                submissions = []
                for number in range(start, min(start + BATCH, count)):
                    tenant = "rare" if number % stride == 1 else number % TENANTS
                    headers = f"Task-Id: {number}\r\nTask-Tenant: {tenant}"
                    outcome = "+ACK" if number % stride else "+TERM invalid input"
                    submissions.append(publish("$TASKAPI.submit.work", outcome, headers=headers))
                client.pipeline(submissions)
                jobs = [worker.receive() for _ in submissions]
                client.pipeline([publish(job.reply, job.payload.decode()) for job in jobs])


def task_lists(divisor: int, options: argparse.Namespace, system: System, folder: Path) -> Rounds:
    count = options.size // divisor
    listing = ["--json", "task", "list"]
    # The words of Redis and of ringbolt, and the lines of the answer.
    queries = {
        "a page of failed ones": (["EVAL", REDIS_PAGE, "0", "failed"], [*listing, "--state=failed"], PAGE),
        "a page of one tenant": (["EVAL", REDIS_PAGE, "0", "rare"], [*listing, "--tenant=rare"], PAGE),
        "counts": (["EVAL", REDIS_COUNTS, "0"], [*listing, "--count"], 2),
    }
    spent: dict[str, float] = defaultdict(float)
    with system.start(folder) as server:
        if system.name == REDIS:
            run_command(system, server, ["EVAL", REDIS_TASKS, "0", str(count)])
        else:
            fill_tasks(server, count)
        while True:
            figures = {}
            for name, (redis, own, lines) in queries.items():
                if spent[name] < QUERY_SECONDS_MAX:
                    before = server.cpu_seconds()
                    seconds = run_command(system, server, redis if system.name == REDIS else own, lines)
                    spent[name] += seconds
                    figures[f"{count:,} tasks, {name}: time, ms"] = 1e3 * seconds
                    figures[f"{count:,} tasks, {name}: server CPU, ms"] = 1e3 * (server.cpu_seconds() - before)
            yield figures


def api_calls(divisor: int, _: argparse.Namespace, system: System, folder: Path) -> Rounds:
    count = 200 // divisor
    consumers = [{"durable_name": f"c{number}", "ack_policy": "explicit"} for number in range(count)]
    calls = {
        "deletes": [api("STREAM.MSG.DELETE.S", seq=1 + number, no_erase=True) for number in range(count)],
        "purges": [api("STREAM.PURGE.S", filter=f"s.{count + number}") for number in range(count)],
        "new consumers": [
            api(f"CONSUMER.CREATE.S.{one['durable_name']}", stream_name="S", config=one) for one in consumers
        ],
    }
    with system.start(folder) as server, closing(Connection(server.address)) as client:
        while True:
            figures = {}
            client.ask(api("STREAM.CREATE.S", name="S", subjects=["s.*"]))
            fill(client, "s.{}".format, 3 * count)
            for name, operations in calls.items():
                before = 0 if system.name == NATS else server.flushes()
                began = time.perf_counter()
                client.pipeline(operations)
                figures[f"{count} {name}: time, ms"] = 1e3 * (time.perf_counter() - began)
                if system.name != NATS:
                    figures[f"{count} {name}: flushes"] = server.flushes() - before
            state = client.ask(api("STREAM.INFO.S"))["state"]
            expect("messages", state["messages"], count)
            expect("consumers", state["consumer_count"], count)
            client.ask(api("STREAM.DELETE.S"))
            yield figures


def children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def command(divisor: int, options: argparse.Namespace, system: System, folder: Path) -> Rounds:
    count = options.size // 10 // divisor
    # redis-cli prints an entry's id, field and value on a line each.
    entries = (["XRANGE", "S", "-", "+"], 3 * count)
    queries = {
        "`stream read`": (entries, ["stream", "read", "S"]),
        "`stream read --raw`": (entries, ["stream", "read", "S", "--raw"]),
        "`kv list`": ((["HKEYS", "B"], count), ["kv", "list", "B"]),
    }
    with system.start(folder) as server:
        if system.name == REDIS:
            run_command(system, server, ["EVAL", REDIS_LINES, "0", str(count), VALUE])
        else:
            with closing(Connection(server.address)) as client:
                client.ask(api("STREAM.CREATE.S", name="S"))
                fill(client, lambda _: "S", count)
                fill_bucket(client, count)
        while True:
            figures = {}
            for name, (redis, own) in queries.items():
                before = children_cpu_seconds()
                seconds = run_command(system, server, *(redis if system.name == REDIS else (own, count)))
                cpu = children_cpu_seconds() - before
                figures[f"{name} of {count:,}: time per item, ns"] = 1e9 * seconds / count
                figures[f"{name} of {count:,}: the command's CPU per item, ns"] = 1e9 * cpu / count
            yield figures
