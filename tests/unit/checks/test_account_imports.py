"""AC011: what accounts share, where streams have an origin in another account."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Severity
from symphony_doctor.testing import SYMPHONY, USER, healthy

from .account_states import BOTH, sharing
from .judging import only, silent

FROM_SYMPHONY = tuple((SYMPHONY, kind) for kind in BOTH)


def test_ac011_absent() -> None:
    """The one account exports what the other imports."""
    assert silent("AC011", sharing(BOTH, FROM_SYMPHONY))


@pytest.mark.parametrize("exports", [(), ("service",), ("stream",)])
def test_ac011_fault_an_export_is_gone(exports: tuple[str, ...]) -> None:
    """A mirror needs both kinds: a service for requests, and a stream for the messages."""
    finding = only("AC011", sharing(exports, FROM_SYMPHONY))
    assert finding.subject.name == SYMPHONY
    assert finding.title.endswith("does not export what 1 account imports from it")


def test_ac011_fault_no_imports() -> None:
    """The account of the mirror imports nothing: only its own mirrors stand still."""
    finding = only("AC011", sharing(BOTH, ()))
    assert (finding.subject.name, finding.severity) == (USER, Severity.WARNING)


def test_ac011_near_miss_mirrors_that_need_no_import() -> None:
    """A mirror of a stream of the same account, or of one in another domain."""
    assert silent("AC011", healthy())
    assert silent("AC011", sharing((), (), "$JS.edge.API"))
