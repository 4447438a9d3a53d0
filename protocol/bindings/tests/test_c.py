"""Compiles C programs against the installed library and runs them."""

import json
import re
import shlex
import signal
import subprocess
import time
from pathlib import Path
from subprocess import PIPE

import pytest
import ringbolt
from conftest import ROOT, TRANSPORTS, Server, guide_examples, run, wait_until

SOURCES = ROOT / "protocol/c"
WARNINGS = ["-Wall", "-Wextra", "-Wpedantic", "-Werror"]


def pkg_config(*flags: str) -> list[str]:
    return shlex.split(run("pkg-config", *flags, "ringbolt"))


def build(source: Path, directory: Path, *flags: str, compiler: str = "cc") -> Path:
    program, [libdir] = directory / source.stem, pkg_config("--variable=libdir")
    library = [*pkg_config("--cflags", "--libs"), f"-Wl,-rpath,{libdir}"]
    run(compiler, *WARNINGS, *flags, source, *library, "-o", program)
    return program


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Path:
    # With 32 bits of address randomization, older sanitizers crash in position-independent programs.
    flags = ["-g", "-pthread", "-no-pie", "-fsanitize=address"]
    return build(SOURCES / "tests/api.c", tmp_path_factory.mktemp("api"), *flags)


@pytest.mark.parametrize(
    "name",
    [
        "requests_across_threads",
        "bad_arguments",
        "jobs",
        "streams",
        "buckets",
        "registry",
        "error_of_an_agent_is_the_error_of_its_call",
        "agent_reads_urgent_calls_first",
        "agent_reads_no_expired_call",
        "event_loop_sleeps_when_idle",
        "busy_worker_does_not_hold_back_its_reply",
    ],
)
def test_api(api: Path, server: Server, name: str) -> None:
    run(api, name, server.address, "request_timeout", "30s")


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_transport_carries_messages_and_reports_a_lost_server(
    api: Path, unstarted: Server, transport: str
) -> None:
    address, options = unstarted.start_with_transport(transport)
    arguments = [address, "max_reconnects", "0", *(str(part) for pair in options.items() for part in pair)]
    assert json.loads(run(api, "messaging", *arguments))["transport"] == transport
    with subprocess.Popen([api, "lost_server", *arguments], stdin=PIPE, stdout=PIPE) as process:
        assert process.stdout and process.stdout.readline()
        unstarted.kill()
    assert process.returncode == 0


def test_library_has_a_soname_and_exports_exactly_the_header() -> None:
    library = Path(*pkg_config("--variable=libdir"), "libringbolt.so")
    header = Path(*pkg_config("--variable=includedir"), "ringbolt.h").read_text()
    exported = {line.split()[-1] for line in run("nm", "-D", "--defined-only", library).splitlines()}
    assert exported == set(re.findall(r"(ringbolt_\w+)\(", header))
    assert re.search(r"SONAME +libringbolt\.so\.0\n", run("objdump", "-p", library))
    assert pkg_config("--modversion") == [ringbolt.__version__]
    assert not library.is_relative_to(ROOT)


@pytest.mark.parametrize(("compiler", "standard"), [("cc", "c99"), ("c++", "c++11")])
def test_guide(server: Server, tmp_path: Path, compiler: str, standard: str) -> None:
    for program, output in guide_examples("c.md", "c", server):
        (tmp_path / "hello.c").write_text(program)
        assert run(build(tmp_path / "hello.c", tmp_path, f"-std={standard}", compiler=compiler)) == output


def test_orders_example_links_statically(server: Server, tmp_path: Path) -> None:
    flags = pkg_config("--static", "--cflags", "--libs")
    flags[flags.index("-lringbolt")] = "-l:libringbolt.a"
    run("cc", *WARNINGS, SOURCES / "examples/orders.c", *flags, "-o", tmp_path / "orders")
    assert "libringbolt" not in run("objdump", "-p", tmp_path / "orders")
    assert run(tmp_path / "orders", server.address) == "shipped order 1: rope\n"


def test_service_example_has_one_thread_and_survives_a_restart(
    server: Server, client: ringbolt.Client, tmp_path: Path
) -> None:
    program = build(SOURCES / "examples/service.c", tmp_path)
    with subprocess.Popen([program, server.unix], stdin=PIPE) as service:
        wait_until(client.registry.list_agents)
        server.kill()
        server.start()
        wait_until(client.registry.list_agents)
        assert client.registry.call("echo", "after").data == b"after"
        wait_until(lambda: len(list(Path(f"/proc/{service.pid}/task").iterdir())) == 1)
    assert service.returncode == 0


def test_program_that_only_polls_without_waiting_reconnects(api: Path, server: Server) -> None:
    options = ["connection_timeout", "300ms", "retry_on_initial_connect", "true"]
    with subprocess.Popen([api, "occasional_poller", server.unix, *options], stdout=PIPE) as process:
        assert process.stdout and process.stdout.readline() and process.stdout.readline()
        server.kill()
        server.start()
        with ringbolt.connect(server.unix) as client:

            def has_received() -> bool:
                client.publish("data", b"after")
                return process.poll() is not None

            wait_until(has_received)
    assert process.returncode == 0


def test_tasks_reach_each_outcome_without_memory_errors(server: Server, tmp_path: Path) -> None:
    leaks = ["--leak-check=full", "--show-leak-kinds=definite", "--errors-for-leak-kinds=definite"]
    program = build(SOURCES / "tests/tasks.c", tmp_path, "-g")
    run("valgrind", "--quiet", "--error-exitcode=1", *leaks, program, "outcomes", server.address)


def test_job_outlasts_the_wait_of_its_queue_without_a_call(server: Server, tmp_path: Path) -> None:
    program = build(SOURCES / "tests/tasks.c", tmp_path, "-g", "-no-pie", "-fsanitize=address")
    run(program, "long_job", server.address)


def test_stopping_worker_keeps_its_job_and_takes_no_other_when_its_node_shuts_down(
    cluster: list[Server], tmp_path: Path
) -> None:
    command = [build(SOURCES / "tests/tasks.c", tmp_path), "stopping_worker", cluster[0].address]
    with ringbolt.connect(cluster[1].address) as staying:
        with subprocess.Popen(command, stdin=PIPE, stdout=PIPE) as worker:
            assert worker.stdout and worker.stdout.readline()
            wait_until(lambda: not staying.registry.list_agents())
            waiting = staying.tasks.submit("work")
            cluster[0].process.terminate()
            cluster[0].process.wait(60)
            # Without a claim, the job would be back in its queue by now.
            time.sleep(7)
        assert (worker.returncode, waiting.status().state) == (0, "submitted")
        with pytest.raises(ringbolt.TaskFailedError, match="no luck"):
            staying.tasks.get("running").result(60)


def test_worker_example_serves_python_through_a_restart_and_exits_on_ctrl_c(
    server: Server, client: ringbolt.Client, tmp_path: Path
) -> None:
    with subprocess.Popen([build(SOURCES / "examples/worker.c", tmp_path), server.unix]) as worker:
        try:
            assert client.tasks.submit("shout", b"before").result(timeout=60) == b"BEFORE"
            server.kill()
            server.start()
            wait_until(client.registry.list_agents)
            assert client.tasks.submit("shout", b"after").result(timeout=60) == b"AFTER"
        finally:
            worker.send_signal(signal.SIGINT)
    assert worker.returncode == 0
