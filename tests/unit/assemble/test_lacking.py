"""Why something is not known is said once, whatever did not tell."""

from __future__ import annotations

import pytest

from symphony_doctor.diagnosis.assemble import RunScope, assemble
from symphony_doctor.diagnosis.assemble.missing_reasons import better_reason
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.sources.observation import NodeFiles

OFFLINE = Missing(EvidenceState.NOT_ASKED, "no network (--offline)")
NO_FILES = Missing(EvidenceState.NOT_ASKED, "no directory of it was given")
TIMED_OUT = Missing(EvidenceState.TIMED_OUT, "no answer within 5 s")


def test_the_same_reason_of_both_is_said_once() -> None:
    assert better_reason(OFFLINE, OFFLINE) == OFFLINE


def test_two_reasons_are_both_said() -> None:
    assert better_reason(OFFLINE, NO_FILES).why == "no directory of it was given, and no network (--offline)"


def test_what_failed_goes_before_what_was_not_asked_for() -> None:
    assert better_reason(TIMED_OUT, NO_FILES) == TIMED_OUT
    assert better_reason(Seen(1, "VARZ"), NO_FILES) == NO_FILES


@pytest.mark.parametrize(
    ("network", "why"),
    [(True, "the host of its UI port is unknown"), (False, "no network (--offline)")],
)
def test_of_a_directory_that_was_given_nobody_asks_to_give_it(network: bool, why: str) -> None:  # noqa: FBT001
    lost = Missing(EvidenceState.ABSENT, "not there")
    (node,) = assemble([NodeFiles(None, "/n", lost, lost, lost, lost)], 1.0, RunScope(network=network)).nodes
    assert isinstance(node.ui, Missing)
    assert (node.ui.state, node.ui.why) == (EvidenceState.NOT_ASKED, why)
