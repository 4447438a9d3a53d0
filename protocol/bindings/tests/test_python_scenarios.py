"""The rules of a worker in protocol/scenarios, against a server and with the fake job."""

import json

import pytest
from conftest import ROOT, Server
from scenario import FakeCaller, RealCaller, Stage

pytestmark = [pytest.mark.both_wheels, pytest.mark.parametrize("flavor", ["aio", "blocking"])]

SCENARIOS = {
    path.stem: json.loads(path.read_text()) for path in sorted(ROOT.glob("protocol/scenarios/*.json"))
}
WITHOUT_SERVER = [name for name, scenario in SCENARIOS.items() if scenario["needs"] == "nothing"]
# pytest would skip a test that has no parameters.
assert WITHOUT_SERVER


@pytest.mark.parametrize("name", SCENARIOS)
def test_worker(server: Server, name: str, flavor: str) -> None:
    scenario = SCENARIOS[name]
    assert scenario.keys() == {"rule", "needs", "handler", "caller"}
    assert scenario["needs"] in ("nothing", "server", "fault")
    stage = Stage(scenario["handler"], flavor)
    stage.play(RealCaller(stage, server).perform(scenario["caller"]))


@pytest.mark.parametrize("name", WITHOUT_SERVER)
def test_fake_job(name: str, flavor: str) -> None:
    stage = Stage(SCENARIOS[name]["handler"], flavor)
    stage.play(FakeCaller(stage).perform(SCENARIOS[name]["caller"]))


@pytest.mark.parametrize(
    ("run", "error"),
    [
        ({"step": 1, "attempt": 1, "do": [{"op": "dance"}]}, "no operation dance"),
        ({"step": 1, "attempt": 1, "do": [{"op": "return", "colour": "red"}]}, "colour"),
        ({"step": 1, "attempt": 1, "state": "one", "do": [{"op": "return"}]}, "has seen"),
    ],
)
def test_runner_reports_what_it_cannot_play(run: dict, error: str, flavor: str) -> None:
    stage = Stage({"a": [run]}, flavor)
    caller = [{"op": "submit", "task": "a"}, {"op": "ends", "task": "a", "state": "failed"}]
    with pytest.raises(AssertionError, match=error):
        stage.play(FakeCaller(stage).perform(caller))
