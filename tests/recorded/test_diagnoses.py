"""The doctor on recorded evidence of real clusters, judged by the same rules as the live tests."""

from __future__ import annotations

from functools import cache

import pytest

from symphony_doctor.cli.commands import run
from symphony_doctor.lab.faults import FAULTS
from tests.hosts import faults as on_hosts
from tests.hosts.specification.screens import SCREENS
from tests.support.diagnosing import MODES, above_info, roots
from tests.support.expected import LAB_FAULTS, assert_diagnosed
from tests.support.recorded_proofs import verdict
from tests.support.recordings import Recording, recording, recordings

_load_checks_once = cache(run.load_checks)


@pytest.fixture(autouse=True)
def _same_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """The search for installed checks would be a quarter of each run."""
    monkeypatch.setattr(run, "load_checks", lambda directories, _judging: _load_checks_once(directories))


def bundles(group: str) -> list[tuple[Recording, str]]:
    return [(each, name) for each in recordings(group) for name in each.record["bundles"]]


@pytest.mark.parametrize("mode", [MODES[0], *(pytest.param(mode, marks=pytest.mark.extended) for mode in MODES[1:])])
@pytest.mark.parametrize("fault", FAULTS)
def test_fault(fault: str, mode: str) -> None:
    recorded = recording(f"lab/{fault}")
    done = recorded.diagnose(mode)
    assert_diagnosed(LAB_FAULTS[fault], recorded.made, recorded.record["urls"], mode, done.status, done.report)


def test_the_table_has_every_fault_and_the_best_access_finds_each() -> None:
    table = on_hosts.documented()
    assert table.keys() == on_hosts.FAULTS.keys()
    assert on_hosts.NEVER not in {cells[-1] for cells in table.values()}


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize(
    ("fault", "view"), [(fault, view) for fault in on_hosts.documented() for view in on_hosts.views(fault)]
)
def test_fault_on_hosts(fault: str, view: str) -> None:
    recorded = recording(f"hosts/{fault}")
    on_hosts.assert_as_documented(fault, recorded.record["size"], *on_hosts.views(fault)[view], recorded.diagnose(view))


@pytest.mark.quick_cases(25)
@pytest.mark.parametrize(("recorded", "name"), bundles("checks"), ids=str)
def test_proof(recorded: Recording, name: str) -> None:
    assert verdict(recorded.diagnose(name), name.partition("-")[0]) == recorded.record["verdicts"][name]


@pytest.mark.quick_cases(14)
@pytest.mark.parametrize(("recorded", "name"), bundles("healthy"), ids=str)
def test_healthy(recorded: Recording, name: str) -> None:
    done = recorded.diagnose(name)
    size = recorded.record["size"]
    assert [each["code"] for each in above_info(done.report)] == ([] if size % 2 else ["QU003"])
    assert (done.status, len(done.report["cluster"]["nodes"])) == (0, size)


@pytest.mark.quick_cases(10)
@pytest.mark.parametrize(("recorded", "name"), bundles("specification"), ids=str)
def test_step_of_the_specification(recorded: Recording, name: str) -> None:
    SCREENS[name].check(recorded.diagnose(name).report)


def test_a_single_copy_without_files_among_untidy_data() -> None:
    """Its server lists the stream NOTES, and no sample has its directory."""
    (finding,) = recording("kept/single-copy-without-files").diagnose("020").findings("JS002")
    assert (finding["subject"]["name"], finding["nodes"]) == ("NOTES", ["node3"])


def test_a_dead_host_under_another_name_explains_the_replicas_of_its_server() -> None:
    """The operator has called the directory of node3 "third", and it cannot be read."""
    done = recording("kept/dead-host-under-another-name").diagnose("001")
    assert done.findings("JS003")
    assert roots(done.report) == [("QU002", "error", ("third",), "quorum")]


def test_a_dead_host_is_down_although_a_peer_still_lists_a_part_of_its_route() -> None:
    """The doctor has the monitoring ports, and cannot ask node2 through that route."""
    done = recording("kept/dead-host-with-a-stale-route").diagnose("015")
    assert roots(done.report) == [("QU002", "error", ("node2",), "quorum")]


def test_a_newer_jwt_of_another_operator_is_not_the_account() -> None:
    """Only node2 has it. No server has its imports, and none should."""
    assert recording("kept/newer-foreign-jwt").diagnose("011").codes == {"AC003"}


def test_refused_attempts_that_end_in_a_write_error_are_no_unstable_route() -> None:
    """The log of node1 has five among 2,340 refusals of the route password."""
    done = recording("kept/refused-routes-that-break").diagnose("004")
    assert done.findings("LG004")
    assert not done.findings("RT010")


def test_a_replica_of_a_busy_interest_stream_that_started_empty_and_dropped_its_messages() -> None:
    """It has fewer messages than a consumer has yet to acknowledge. A further start could drop them again."""
    (finding,) = recording("kept/interest-replica-started-empty").diagnose("015").findings("JS016")
    assert finding["title"] == "Stream EVENTS lacks messages on node3"
    assert finding["remedies"][0]["title"].startswith("Scale EVENTS to 1 replica")
