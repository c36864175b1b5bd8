"""In no recording does a check advise a stop that the gate has not judged, or one that ends the quorum."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Operation
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.safety.gate import Gate, RefusalKind
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.testing import installed_checks
from symphony_doctor.workflows.gather import cluster_of
from tests.support.broken_clusters import NOT_A_MEMBER, stops_in_words
from tests.support.recordings import recording, recordings

RECORDINGS = [recorded for folder in ("lab", "hosts", "healthy", "checks") for recorded in recordings(folder)]


def is_withheld(remedy) -> bool:
    """Tell whether the gate has refused a remedy, and left it no command."""
    return bool(remedy.blockers) and not remedy.commands


@pytest.mark.quick_cases(10)
@pytest.mark.parametrize("recorded", RECORDINGS, ids=str)
def test_every_stop_has_passed_the_gate(recorded) -> None:
    for name in recorded.record["bundles"]:
        cluster = cluster_of(read_bundle(recorded.bundle(name)).snapshot)
        gate = Gate(cluster, is_preview=True)
        for found in diagnose(installed_checks(), cluster).findings:
            for remedy in found.finding.remedies:
                if found.code in NOT_A_MEMBER or remedy.title.startswith("Do not ") or is_withheld(remedy):
                    continue
                assert remedy.restarts_by_hand or not stops_in_words(remedy), (name, found.code, remedy.title)
                operations = [command for command in remedy.commands if getattr(command, "operation", None)]
                restarted = [first.node for first in operations[:1] if first.operation is Operation.RESTART]
                # of two servers with one name, one adds nothing to the quorum
                for node in () if found.code in {"RT004", "CF018"} else (*restarted, *remedy.restarts_by_hand):
                    grounds = {gate_refusal.ground for gate_refusal in gate.gate_refusals((node,))}
                    assert RefusalKind.QUORUM not in grounds, (name, found.code, remedy.title)


def test_giving_up_most_replicas_of_a_stream_names_that_stream() -> None:
    bundle = recording("checks/js004_fault_two_of_three_members_down").bundle("JS004-found")
    (root,) = diagnose(installed_checks(), cluster_of(read_bundle(bundle).snapshot)).roots
    assert "stream KV_three (unless a running replica keeps them)" in root.finding.remedies[-1].costs[0]
