"""The rules of workers and callers in protocol/scenarios, against a server and with the fake job."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from conftest import ROOT, Listener, Server
from scenario import FakeCaller, RealCaller, Stage, answer_script

pytestmark = [pytest.mark.both_wheels, pytest.mark.parametrize("flavor", ["aio", "blocking"])]

SCENARIOS = {
    path.stem: {"flags": [], "script": [], "handler": {}} | json.loads(path.read_text())
    for path in sorted(ROOT.glob("protocol/scenarios/*.json"))
}
WITHOUT_SERVER = [name for name, scenario in SCENARIOS.items() if scenario["needs"] == "nothing"]
# pytest would skip a test that has no parameters.
assert WITHOUT_SERVER


@pytest.mark.parametrize("name", SCENARIOS)
def test_client(unstarted: Server, name: str, flavor: str) -> None:
    scenario = SCENARIOS[name]
    assert scenario.keys() == {"rule", "needs", "flags", "script", "handler", "caller"}
    assert scenario["needs"] in ("nothing", "server", "fault")
    unstarted.start(*scenario["flags"], streams="" if scenario["script"] else "data")
    stage = Stage(scenario["handler"], flavor)
    with closing(Listener(unstarted, "$TASKAPI.>")) as hub, ThreadPoolExecutor() as pool:
        script = pool.submit(answer_script, hub, scenario["script"])
        stage.play(RealCaller(stage, unstarted).perform(scenario["caller"]))
        script.result()


@pytest.mark.parametrize("name", WITHOUT_SERVER)
def test_fake_job(name: str, flavor: str) -> None:
    stage = Stage(SCENARIOS[name]["handler"], flavor)
    stage.play(FakeCaller(stage).perform(SCENARIOS[name]["caller"]))


@pytest.mark.parametrize(
    ("run", "error"),
    [
        ([{"op": "dance"}], "no operation dance"),
        ([{"op": "return", "colour": "red"}], "colour"),
        ([{"op": "job", "state": "one"}, {"op": "return"}], "has seen"),
    ],
)
def test_runner_reports_what_it_cannot_play(run: list, error: str, flavor: str) -> None:
    stage = Stage({"a": [run]}, flavor)
    caller = [{"op": "submit", "task": "a"}, {"op": "ends", "task": "a", "state": "failed"}]
    with pytest.raises(AssertionError, match=error):
        stage.play(FakeCaller(stage).perform(caller))
