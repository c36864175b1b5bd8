"""No built-in check proposes a remedy whose premise is false, also if a store has vanished beside the fault."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.observation import NodeFiles, Snapshot
from symphony_doctor.testing import installed_checks
from symphony_doctor.workflows.gather import cluster_of
from tests.support.recordings import Recording, recordings

FULL_VIEWS = [
    (recorded, name)
    for recorded in (*recordings("lab"), *recordings("checks"))
    for name in recorded.record["bundles"]
    if name == "both" or name.endswith("-found")
]


def withheld(snapshot: Snapshot, *, only_roots: bool = False) -> list[str]:
    report = diagnose(installed_checks(), cluster_of(snapshot))
    findings = report.roots if only_roots else report.findings
    titles = [f"{found.code} {remedy.title}" for found in findings for remedy in found.finding.remedies]
    return [title for title in titles if "This repair is not possible" in title]


def without_store(snapshot: Snapshot, name: str) -> Snapshot:
    observations = []
    for seen in snapshot.observations:
        if isinstance(seen, NodeFiles) and seen.directory.endswith(name) and isinstance(seen.store, Seen):
            store = replace(seen.store.value, accounts=(), positions=(), layout=None, is_absent=True)
            empty = {"store": Seen(store, store.path), "stream_directories": Seen((), store.path)}
            observations.append(replace(seen, instance=Seen(Instance(), ""), **empty))
        else:
            observations.append(seen)
    return replace(snapshot, observations=tuple(observations))


@pytest.mark.quick_cases(15)
@pytest.mark.parametrize(("recorded", "name"), FULL_VIEWS, ids=str)
def test_the_remedies_of_a_fault_have_true_premises(recorded: Recording, name: str) -> None:
    assert withheld(read_bundle(recorded.bundle(name)).snapshot) == []


@pytest.mark.quick_cases(5)
@pytest.mark.parametrize("recorded", recordings("lab"), ids=str)
def test_no_root_cause_is_repaired_from_a_store_that_has_vanished(recorded: Recording) -> None:
    snapshot = read_bundle(recorded.bundle("both")).snapshot
    assert withheld(without_store(snapshot, "node1"), only_roots=True) == []
