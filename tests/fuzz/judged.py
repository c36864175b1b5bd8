"""What was read goes all the way: every check judges it, and every format shows it."""

from __future__ import annotations

import io
from collections.abc import Mapping
from functools import cache, partial
from typing import Final

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.report import CheckStatus, Report
from symphony_doctor.output.reports import FORMATS
from symphony_doctor.sources.bundles.manifest import SNAPSHOT, BundleError, check_time, read_json
from symphony_doctor.sources.observation import ServerAnswers, Snapshot
from symphony_doctor.testing import installed_checks
from symphony_doctor.workflows.gather import cluster_of

from . import samples
from .answer_readers import READERS as ANSWERS
from .answer_readers import asked
from .reader import Reader

_EVIDENCE: Final = {
    "VARZ": "server", "ROUTEZ": "routes", "JSZ": "jetstream", "RAFTZ": "meta_group", "HEALTHZ": "health",
    "CONNZ": "lost_clients",
}  # fmt: skip


def judged(seen: Snapshot) -> Report:
    """Judge a snapshot and write it in every format; no check may crash, and no format may fail."""
    report = diagnose(installed_checks(), cluster_of(seen))
    crashed = [f"{each.code}: {each.reason}" for each in report.results if each.status is CheckStatus.CRASHED]
    assert crashed == [], crashed
    for name, render in FORMATS.items():
        text = render(report, verbosity=1, color=name == "terminal")
        assert text.encode()
    return report


@cache
def _recorded() -> Snapshot:
    seen: Snapshot = read_json(Snapshot, io.BytesIO(samples.bundled(SNAPSHOT)[0]).read, SNAPSHOT)
    return seen


def _answer(endpoint: str, data: bytes) -> None:
    """Judge a cluster of three of which one server answers one question with these bytes."""
    evidence = {_EVIDENCE[endpoint]: getattr(asked(endpoint, data), _EVIDENCE[endpoint])}
    seen = _recorded()
    observations = tuple(
        replace(each, **evidence) if isinstance(each, ServerAnswers) and each.server_name == "node2" else each
        for each in seen.observations
    )
    assert observations != seen.observations or evidence
    judged(replace(seen, observations=observations))


def _snapshot(data: bytes) -> None:
    seen: Snapshot = read_json(Snapshot, io.BytesIO(data).read, SNAPSHOT)
    check_time(seen.observed_at)
    if seen.earlier is not None:
        check_time(seen.earlier.observed_at)
    judged(seen)


READERS: Final[Mapping[str, Reader]] = {
    **{
        f"judged-{endpoint}": Reader(partial(_answer, endpoint), (), ANSWERS[endpoint].samples)
        for endpoint in _EVIDENCE
    },
    "judged-snapshot": Reader(_snapshot, (BundleError,), lambda: samples.bundled(SNAPSHOT)),
}
"""Those that cost some fifty milliseconds each time."""
