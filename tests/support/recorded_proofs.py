"""Chooses the samples of a live test such as ``test_js001_fault_...`` that prove the same without servers."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from symphony_doctor.sources.observation import Snapshot
from tests.support.evidence import Diagnosis
from tests.support.program import Done
from tests.support.recordings import diagnose_bundle, write_snapshot


def verdict(done: Done, code: str) -> list[str] | None:
    """Return a line for each finding of a check, without its wording. None if the check has not decided."""
    keys = ("code", "severity", "nodes", "id", "cause")
    report = done.report
    has_passed = any((each["code"], each["status"]) == (code, "passed") for each in report["checks"])
    lines = _lines([tuple(each[key] for key in keys) for each in report["findings"]], code)
    return lines if lines or has_passed else None


def _lines(findings: Sequence[tuple], code: str) -> list[str]:
    codes = {id_: each for each, _, _, id_, _ in findings}
    return sorted(
        {
            f"{severity} on {', '.join(nodes) or 'no node'}" + (f", caused by {codes[cause]}" if cause else "")
            for each, severity, nodes, _, cause in findings
            if each == code
        }
    )


def choose(
    proofs: Iterable[tuple[str, str]], diagnoses: Sequence[Diagnosis]
) -> Iterator[tuple[str, Snapshot, list[str]]]:
    """Yield a name, a sample and its live verdict for each proof, if a bundle gives that verdict too.

    A fault gets the first sample with the finding, and the last one in which the check passes, if the test has one.
    """
    for code, kind in proofs:
        live = [(each, _lines(each.findings, code)) for each in diagnoses if each.findings is not None]
        found = [(each, lines) for each, lines in live if lines and kind == "fault"]
        passed = [(each, lines) for each, lines in reversed(live) if not lines]
        for name, candidates in ((f"{code}-found", found), (f"{code}-passed", passed)):
            for each, lines in candidates:
                if _replayed(snapshot := each.snapshot, code) == lines:
                    yield name, snapshot, lines
                    break


def _replayed(snapshot: Snapshot, code: str) -> list[str] | None:
    with tempfile.TemporaryDirectory() as folder:
        return verdict(diagnose_bundle(write_snapshot(Path(folder) / "bundle.tar.gz", snapshot)), code)
