"""The samples that the doctor took during a live test, as startup/evidence_tap.py has saved them."""

from __future__ import annotations

import pickle
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from symphony_doctor.sources.observation import Sample, ServerAnswers, Snapshot


@dataclass(frozen=True)
class Diagnosis:
    """One or two samples, and the findings of their report: code, severity, nodes, id and cause.

    ``findings`` is None for a sample without a report, such as that of a gate.
    """

    samples: tuple[Path, ...]
    findings: list[tuple[str, str, tuple[str, ...], str, str | None]] | None = None

    @property
    def snapshot(self) -> Snapshot:
        """The evidence in the form of a bundle, which has only the server responses of an earlier sample."""
        *before, last = map(_load, self.samples)
        if not before:
            return last
        answers = tuple(each for each in before[0].observations if isinstance(each, ServerAnswers))
        return replace(last, earlier=Sample(before[0].observed_at, answers))


@dataclass(frozen=True)
class Evidence:
    """The folder of the tap."""

    folder: Path

    def labs(self) -> list[Path]:
        """Return the directories of the labs that were started."""
        return [_load(each) for each in sorted(self.folder.glob("*.lab"))]

    def diagnoses(self) -> list[Diagnosis]:
        """Return one for each sample, the oldest first."""
        found = {each: Diagnosis((each,)) for each in sorted(self.folder.glob("*.sample"))}
        return list((found | {each.samples[-1]: each for each in self._reported()}).values())

    def _reported(self) -> Iterator[Diagnosis]:
        by_process: dict[str, list[Path]] = defaultdict(list)
        for path in sorted(self.folder.iterdir()):
            samples = by_process[path.stem.partition("-")[2]]
            if path.suffix == ".sample":
                samples.append(path)
            elif path.suffix == ".report" and samples:
                findings, has_second_sample = _load(path)
                yield Diagnosis(tuple(samples[-2 if has_second_sample else -1 :]), findings)
                samples.clear()

    def clear(self) -> None:
        """Remove all files. The folder stays: hosts have mounted it."""
        for each in self.folder.iterdir():
            each.unlink(missing_ok=True)


def _load(path: Path) -> Any:
    return pickle.loads(path.read_bytes())  # noqa: S301 - written by the tap, in a private folder
