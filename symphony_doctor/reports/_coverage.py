"""What a run has seen: its access to the servers, and the checks that passed on some nodes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.access import Means
from symphony_doctor.model.report import CheckResult, Report, Status
from symphony_doctor.model.words import plural
from symphony_doctor.reports._words import listing

_WORDS: Final = {
    Means.SYSTEM_CREDENTIALS: "system account, with {source}",
    Means.SYSTEM_SEED: "system account, with a seed in {source}",
    Means.MONITORING_PORT: "monitoring port",
    Means.SYMPHONY_SEED: "Symphony account",
    Means.ACCOUNT_CREDENTIALS: "ordinary account {account} ({source})",
    Means.META_LOG: "metadata on disk",
}


def access_words(report: Report) -> str:
    """Say by which means the state of the servers was obtained; nothing if no server was reached."""
    if (probe := report.overview.probe) is not None:
        name = one_line(probe.source.rpartition("/")[2])
        return "Symphony account" if probe.is_own_user else f"the user in {name}" if name else ""
    used = [each for each in report.access if each.failure is None]
    # the name of a file is enough for one line; the JSON report has its path
    said = (_WORDS[each.means].format(source=each.source.rpartition("/")[2], account=each.account) for each in used)
    words = ", ".join(dict.fromkeys(said))
    if any(each.means.is_system for each in used):
        return one_line(words)
    if not words and not any("info" in node.sources for node in report.nodes):
        return ""
    # a bundle of an earlier release does not have its means
    is_unknown = not words and any("nats" in node.sources for node in report.nodes)
    return "" if is_unknown else f"{one_line(words) or 'open ports only'}; no login to the system account"


def counts(results: Iterable[CheckResult], unit: str = "") -> str:
    """Count checks that found nothing: ``12 passed, 9 passed on node1, 2 skipped``. ``unit`` names the first."""
    every = list(results)
    partly = [each.passed_on for each in every if each.passed_on]
    nodes = [node for node in (partly[0] if partly else ()) if all(node in each for each in partly)]
    where = listing(nodes, 2) if nodes else "some nodes"
    numbers = {
        "passed": sum(each.status is Status.PASSED for each in every),
        f"passed on {where}": len(partly),
        "skipped": sum(each.status is Status.SKIPPED for each in every) - len(partly),
    }
    parts: list[str] = []
    for outcome, number in numbers.items():
        if not number:
            continue
        names_unit = unit and not parts
        amount = plural(number, unit) if names_unit else number
        parts.append(f"{amount} {outcome}")
    return ", ".join(parts)
