"""A remedy that waits for another finding names it, and keeps its reason where no finding has that."""

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.waits import with_waits
from symphony_doctor.model.finding import Blocker, Remedy, Severity, remedy_from_advice, with_blocker
from tests.unit.reports import builder

WARNING = "Do not restart node2 yet: its certificate has expired"
SCALE = with_blocker(Remedy("Scale", ()), Blocker((WARNING,), frozenset({("SV003", "node2")})))


def certificate(node: str = "node2", **more: object):
    return builder.found("SV003", "tls-expiry", "Expired", nodes=(node,), **more)


def remedy_beside(*others) -> Remedy:
    waiting = builder.found("JS001", "replicas", "Too few", remedies=(SCALE,))
    findings = with_waits(builder.report(waiting, *others)).findings
    return next(found for found in findings if found.id == waiting.id).finding.remedies[0]


def test_only_the_finding_is_named() -> None:
    assert remedy_beside(certificate()).parts == (("After", "SV003"),)


@pytest.mark.parametrize(
    "others",
    [
        pytest.param((), id="no finding"),
        pytest.param((certificate("node3"),), id="another node"),
        pytest.param((certificate(severity=Severity.WARNING),), id="a warning"),
        pytest.param((certificate(remedies=(SCALE,)),), id="it waits too"),
    ],
)
def test_the_warning_stays_where_no_finding_covers_it(others) -> None:
    assert remedy_beside(*others).parts == (("First", WARNING),)


def test_advice_in_prose_has_its_warning_first() -> None:
    remedy = remedy_from_advice("Stop it. Do not rename it. Its log has the line")
    assert (remedy.title, *remedy.parts) == ("Stop it", ("First", "Do not rename it"), ("Note", "Its log has the line"))


def test_a_finding_that_follows_from_another_one_names_its_root_cause() -> None:
    root = builder.found("CF001", "config-unreadable", "Cannot read", nodes=("node2",))
    assert remedy_beside(root, certificate(cause=root)).parts == (("After", "CF001"),)
    assert remedy_beside(root, replace(certificate(cause=root), only_waits=True)).parts == (("First", WARNING),)


def test_the_awaited_finding_comes_first() -> None:
    waiting = builder.found("JS001", "replicas", "Too few", remedies=(SCALE,))
    assert [found.code for found in with_waits(builder.report(waiting, certificate())).findings] == ["SV003", "JS001"]
