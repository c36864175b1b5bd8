"""The next steps in a report: at its end, and before the first manual remedy."""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.finding import CommandHost, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report
from symphony_doctor.reports._words import listing
from symphony_doctor.reports.areas import down_nodes


def next_lines(report: Report, *, is_healthy: bool) -> Iterator[str]:
    """Yield the lines after the verdict."""
    if report.origin is not None:
        yield from _origin_lines(report, report.origin)
    if report.pending_restart:
        yield f"To complete the repair: {shell_line(*report.pending_restart)}"
        return
    for earlier in report.unfinished:
        yield f"To continue: {earlier.command}" if earlier.command else f"To continue, repeat that `{earlier.name}`."
    # a restart cannot continue before the problems are repaired
    has_problems = any(found.severity > Severity.INFO for found in report.findings)
    if any(earlier.name != "restart" or not has_problems for earlier in report.unfinished):
        return
    making = report.credentials_command
    if is_diagnosis := report.next_command not in {(), making}:
        yield f"To see the rest: {shell_line(*report.next_command)}"
    # a few checks do not show that this is a good time for a restart
    if making and is_healthy and not report.is_narrowed:
        yield f"While the cluster is healthy, set up access: {shell_line(*making)}"
    elif not is_diagnosis and report.lacks_access:
        yield _without_diagnosis(report)


def _origin_lines(report: Report, origin: CommandHost) -> Iterator[str]:
    """Yield where the commands of a report on bundles belong."""
    remedies = (remedy for found in report.roots if found.severity > Severity.INFO for remedy in found.finding.remedies)
    if not any(remedy.commands or remedy.action for remedy in remedies):
        return
    yield f"This is a bundle. Commands that name no host are for {one_line(origin.name)}."
    if origin.has_pseudonyms:
        yield "Replace its pseudonyms in commands. `bundle collect` has printed where the list of real names is."


def _without_diagnosis(report: Report) -> str:
    """Return the next step of a partial report if no other diagnosis from here can see more."""
    if offer := _first_offer(report):
        return f"To repair {offer[0]}: {offer[1]}"
    if len(down_nodes(report)) == len(report.nodes):
        return "To see the rest, run the doctor as root on another node."
    if found := next((each for each in report.roots if each.severity > Severity.INFO), None):
        return f"Next: Resolve {one_line(found.code)} as described above. Then diagnose again."
    if report.is_narrowed:
        return "To see the rest, diagnose without --select and --ignore."
    if report.credentials_command:
        return f"To see more, with one restart of a node: {shell_line(*report.credentials_command)}"
    if unread := _unread(report):
        return f"To see the rest, run the doctor as root on {unread}."
    if report.is_unproven or report.is_interrupted:
        return "Next: Find out with -v what could not be read. Then diagnose again."
    return "No node may restart now for the system account. A monitoring port shows more."


def first_command(report: Report) -> tuple[str, str] | None:
    """Return a sentence and a command that go before the first remedy: reading more nodes, else any offered repair."""
    if report.next_reads_nodes:
        unread = _unread(report) or "all files"
        words = f"First read {unread}. The doctor may then offer to do the repair:"
        if _first_offer(report):
            words = f"First read {unread}, so that one repair covers all nodes:"
        return words, shell_line(*report.next_command)
    offer = _first_offer(report)
    return offer and (f"The next remedy is manual. The doctor has one for {offer[0]}, further below:", offer[1])


def _first_offer(report: Report) -> tuple[str, str] | None:
    """Return the first command of `fix`, after the codes of the problems that it repairs."""
    problems = (found for found in report.with_one_repair().roots if found.severity > Severity.INFO)
    codes_by_command = by_key(
        (remedy.fix_command, found.code)
        for found in problems
        for remedy in found.finding.remedies
        # a choice is offered only together with its explanation
        if remedy.fix_arguments and not remedy.is_choice
    )
    return next(((listing(dict.fromkeys(codes), 3), command) for command, codes in codes_by_command.items()), None)


def _unread(report: Report) -> str:
    return listing([node.name for node in report.nodes if "files" not in node.sources], 3)
