"""What a run has seen: its access to the servers, and the checks that passed on some nodes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.access import Means
from symphony_doctor.model.report import CheckResult, CheckStatus, Report
from symphony_doctor.model.words import plural
from symphony_doctor.output.reports._words import listing

_MEANS_TEXTS: Final = {
    Means.SYSTEM_CREDENTIALS: "system account, with {source}",
    Means.SYSTEM_SEED: "system account, with a seed in {source}",
    Means.MONITORING_PORT: "monitoring port",
    Means.SYMPHONY_SEED: "Symphony account",
    Means.ACCOUNT_CREDENTIALS: "ordinary account {account} ({source})",
    Means.META_LOG: "metadata on disk",
}
_WITHOUT_LOGIN: Final = frozenset({Means.MONITORING_PORT, Means.META_LOG})
_NO_SEED: Final = "no login: symphony.config has no account seed that the doctor can use"


def access_text(report: Report) -> str:
    """Describe how the state of the servers was obtained, for the line "Access" of a report.

    Return an empty string if no server was reached, or if the means are unknown.
    """
    probe = report.overview.probe
    # a report of `probe` has a single login, as an ordinary user
    if probe is not None:
        if probe.is_own_user:
            return "Symphony account"
        file_name = one_line(_file_name(probe.source))
        return f"the user in {file_name}" if file_name else ""
    return _describe_logins(report)


def _describe_logins(report: Report) -> str:
    """List the means by which the doctor has reached the servers, and say so if none was the system account."""
    successful = [access for access in report.access if access.failure is None]
    descriptions = [
        _MEANS_TEXTS[access.means].format(source=_file_name(access.source), account=access.account)
        for access in successful
    ]
    text = ", ".join(dict.fromkeys(descriptions))
    if any(access.means.is_system for access in successful):
        return one_line(text)
    if not text and not _has_only_greetings(report):
        return ""
    has_login = any(access.means not in _WITHOUT_LOGIN for access in successful)
    lack = _NO_SEED if report.lacks_account_seed and not has_login else "no login to the system account"
    return f"{one_line(text) or 'open ports only'}; {lack}"


def _has_only_greetings(report: Report) -> bool:
    """Tell whether some port has sent its greeting (source "info"), and no server has answered a request ("nats").

    A bundle of an earlier release can have the answers of servers without recording the login that obtained them.
    """
    was_port_reached = any("info" in node.sources for node in report.nodes)
    has_any_answer = any("nats" in node.sources for node in report.nodes)
    return was_port_reached and not has_any_answer


def _file_name(path: str) -> str:
    """Return the last part of a path, which is enough for one line. The JSON report has the whole path."""
    return path.rpartition("/")[2]


def counts(results: Iterable[CheckResult], unit: str = "") -> str:
    """Count the checks that found nothing: ``12 passed, 9 passed on node1, 2 skipped``.

    A ``unit`` such as ``check`` follows the first number. A check that passed on only some nodes has the status
    "skipped", but is not counted as such.
    """
    all_results = list(results)
    # ``passed_on`` names the nodes on which a skipped check has passed
    partly_passed = [result for result in all_results if result.passed_on]
    count_by_outcome = {
        "passed": sum(result.status is CheckStatus.PASSED for result in all_results),
        f"passed on {_common_nodes_text(partly_passed)}": len(partly_passed),
        "skipped": sum(result.status is CheckStatus.SKIPPED for result in all_results) - len(partly_passed),
    }
    parts: list[str] = []
    for outcome, count in count_by_outcome.items():
        if not count:
            continue
        is_first_number = not parts
        amount = plural(count, unit) if unit and is_first_number else count
        parts.append(f"{amount} {outcome}")
    return ", ".join(parts)


def _common_nodes_text(results: list[CheckResult]) -> str:
    """Name the nodes on which all of these checks passed; ``some nodes`` if there are none."""
    common_nodes = list(results[0].passed_on) if results else []
    for result in results[1:]:
        common_nodes = [node for node in common_nodes if node in result.passed_on]
    return listing(common_nodes, 2) if common_nodes else "some nodes"
