"""What installers read from the wheels."""

import re
import tomllib
from importlib.metadata import requires

import pytest
from conftest import ROOT


@pytest.mark.both_wheels
def test_both_wheels_have_the_dependencies_of_the_project() -> None:
    """uv reads them from one wheel of a version, and may install the other."""
    project = tomllib.loads((ROOT / "protocol/python/pyproject.toml").read_text())["project"]
    declared = [re.sub(r"\s", "", line) for line in requires("ringbolt") or () if "extra" not in line]
    assert declared == project["dependencies"]
    assert declared[0].startswith("nats-py")
