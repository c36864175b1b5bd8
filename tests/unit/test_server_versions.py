"""The table of server versions: its edges, and that no other module compares versions."""

import re
from pathlib import Path

import pytest

from symphony_doctor.model import server_versions
from symphony_doctor.model.configuration import ConfigProblem
from symphony_doctor.model.server_versions import OUTDATED_PEERS, REFUSES_BARE_ORIGINS, Versions

_ROOT = Path(__file__).parents[2]
_VERSION_IN_CODE = re.compile(r"""[(\[]2, (9|1\d)\b|2\\\.1\d|(startswith|[<>=]=?) ?\(*["']2\.(9|1\d)\b""")


@pytest.mark.parametrize("version", ["2.11.12", "2.11.17", "2.12.3", "v2.12.15", "2.14.0", "2.14.11", "2.12.3-RC.1"])
def test_a_range_has_the_backport_and_all_later_series(version):
    assert version in OUTDATED_PEERS


@pytest.mark.parametrize("version", ["", "dev", "2.10.29", "2.11.11", "2.12.0", "2.12.2", "2.15.0-RC.1", "3.0.0"])
def test_a_range_lacks_the_releases_between_its_edges_and_outside(version):
    assert version not in OUTDATED_PEERS


def test_an_unknown_version_counts_as_the_oldest():
    assert "" in Versions(before=("2.10.28", "2.11.2"), source="")


def test_each_range_names_its_source_and_lists_one_release_of_a_series_in_order():
    ranges = [value for value in vars(server_versions).values() if isinstance(value, Versions)]
    assert ranges
    for versions in ranges:
        assert ".go: " in versions.source
        for edge in (versions.since, versions.before):
            series = [server_versions.release_numbers(release)[:2] for release in edge]
            assert series == sorted(set(series))


@pytest.mark.parametrize(
    ("since", "refusing", "accepting"),
    [
        (REFUSES_BARE_ORIGINS.since[0], ["2.11.14", "2.12.5", "2.14.0"], ["2.10.29", "2.11.12", "2.12.4"]),
        pytest.param("2.12", ["2.12.0", "2.15.1"], ["2.11.17"], id="as earlier bundles have it"),
    ],
)
def test_a_problem_of_a_configuration_concerns_the_versions_that_refuse_it(since, refusing, accepting):
    problem = ConfigProblem("nats.config:3", "refused", since)
    assert [version for version in (*refusing, *accepting) if problem.concerns(version)] == refusing


def test_no_other_module_compares_server_versions():
    folders = (_ROOT / "symphony_doctor", _ROOT / "checks")
    sources = [path for folder in folders for path in folder.rglob("*.py") if "testing" not in path.parts]
    comparing = {path.name for path in sources if _VERSION_IN_CODE.search(path.read_text())}
    assert comparing == {"server_versions.py"}
