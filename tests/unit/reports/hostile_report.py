"""A report with markup in every name."""

from __future__ import annotations

from symphony_doctor.model.finding import EvidenceEntry, Remedy, Risk, Subject
from symphony_doctor.model.report import NodeCoverage, Report

from . import builder, page

EVIL = "<script>alert(1)</script>\"'><img src=x onerror=alert(1)>&amp;{{ 7*7 }} javascript:alert(1)"


def evil() -> Report:
    """Give a report in which everything that is from elsewhere is markup."""
    subject = Subject("stream", EVIL, EVIL)
    remedy = Remedy(EVIL, (EVIL, f"# {EVIL}"), Risk.DESTRUCTIVE)
    entry = EvidenceEntry(EVIL, EVIL, EVIL, EVIL)
    root = builder.found(
        "XX001", EVIL, EVIL, subject=subject, nodes=(EVIL,), detail=EVIL, evidence=(entry,) * 9, remedies=(remedy,)
    )
    more = builder.found("XX002", EVIL, EVIL, subject=subject, nodes=(EVIL,), evidence=(entry,), cause=root)
    found = builder.report(
        root, more, nodes=(NodeCoverage(EVIL, ("files", EVIL), (EVIL,)),), problems=(EVIL,), name=EVIL
    )
    return page.with_overview(found, page.overview(page.placement(EVIL), names=(EVIL, "node2", "node3")))
