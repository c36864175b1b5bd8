"""The report of a probe: it fits a terminal, and names stay text in every format."""

from __future__ import annotations

from collections.abc import Collection

import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families
from rich.cells import cell_len

from symphony_doctor.common.errors import UnknownCode
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.probe import ProbeBucket, ProbeClient, ProbeResults, ProbeStep
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports import FORMATS
from symphony_doctor.output.reports.text.screen import to_screen
from symphony_doctor.testing import healthy
from symphony_doctor.workflows.check_selection import choose, load_checks

PUBLIC = ("wss://symphony.a-long-name-of-a-department.corp.test/ws", "nats://symphony.corp.test:4222")
SLOW = ProbeStep(4.9)
LOST = ProbeStep(failure=Missing.of(Reason.TIMED_OUT, detail="after 5 s without a message"), is_fault=True)
REFUSED = ProbeStep(failure=Missing.of(Reason.SERVER_DOWN), is_fault=True)


def report_of(
    nodes: int, *, down: Collection[str] = (), cut: Collection[str] = (), public: tuple[str, ...] = PUBLIC
) -> Report:
    """Return the report of a probe in which some nodes are down, or cut off from the others."""
    cluster = healthy(nodes)
    names = [*(node.name for node in cluster.nodes), *public]

    def client(name: str) -> ProbeClient:
        if name in down:
            return ProbeClient(name, name in public, login=REFUSED)
        messages = tuple((each, LOST if (each in cut) != (name in cut) else SLOW) for each in names if each not in down)
        stored = LOST if name in cut else SLOW
        return ProbeClient(name, name in public, "", SLOW, messages, stored, stored)

    bucket = ProbeBucket("symphony_doctor_probe_0", 3, create=SLOW, remove=SLOW)
    results = ProbeResults("A", "/run/key.creds", tuple(map(client, names)), bucket)
    return diagnose(load_checks(()).of_probe, replace(cluster, probe=Seen(results, "probe")))


@pytest.mark.parametrize("nodes", [1, 3, 5, 9])
@pytest.mark.parametrize("fault", ["", "down", "cut"])
def test_the_screen_fits_80_columns_and_24_rows(nodes: int, fault: str) -> None:
    report = report_of(nodes, down=["node1"] if fault == "down" else (), cut=["node1"] if fault == "cut" else ())
    lines = to_screen(report).splitlines()
    assert max(map(cell_len, lines)) <= 80
    assert len(lines) < 24 or nodes > 5
    assert len(report.roots) == bool(fault)


def test_a_node_that_is_cut_off_is_one_problem() -> None:
    (root,) = report_of(5, cut=["node4"]).roots
    assert "Clients of node4 cannot" in root.finding.title
    assert "with node1, node2, node3 and node5" in root.finding.title


def test_the_metrics_have_each_step() -> None:
    families = {
        each.name: each for each in text_string_to_metric_families(FORMATS["prometheus"](report_of(3, cut=["node2"])))
    }
    failed = {
        (each.labels["client"], each.labels["step"], each.labels["to"])
        for each in families["symphony_doctor_probe_step_passed"].samples
        if not each.value
    }
    assert {("node1", "message", "node2"), ("node2", "write", "")} <= failed
    assert ("node1", "message", "node3") not in failed
    assert {each.value for each in families["symphony_doctor_probe_step_seconds"].samples} == {4.9}


@pytest.mark.parametrize("name", sorted(FORMATS))
def test_a_name_stays_text(name: str) -> None:
    hostile = "nats://\x1b[2J<script>alert(1)</script>\n|x"
    text = FORMATS[name](report_of(3, public=(hostile,), down=[hostile]))
    assert "\x1b" not in text
    assert name not in {"html", "markdown", "junit"} or "<script>alert" not in text.replace("\\<", "")


def test_run_names_the_command_of_a_check_that_it_does_not_have() -> None:
    with pytest.raises(UnknownCode, match="PR003 is a check of `symphony-doctor probe`"):
        choose(load_checks(()), ["PR003"], [])
