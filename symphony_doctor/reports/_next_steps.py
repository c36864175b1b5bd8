"""The next steps at the end of a report."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.finding import CommandHost, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report
from symphony_doctor.reports._words import listing
from symphony_doctor.reports.areas import down_nodes


class NextStep(Struct, frozen=True):
    """A line after the verdict: a whole sentence, or the purpose of a ``command``."""

    words: str
    command: str = ""
    reads_nodes: bool = False
    """the command reads more nodes, so it comes before every remedy"""
    repairs: bool = False

    @property
    def reads_and_repairs(self) -> bool:
        """Tell whether the command replaces every remedy: it repairs, or prints the remedies with more evidence."""
        return self.reads_nodes and self.repairs

    @property
    def line(self) -> str:
        """Return the step as one line, which ends with the command."""
        return f"{self.words}: {self.command}" if self.command else self.words


def next_steps(report: Report, *, is_healthy: bool) -> Iterator[NextStep]:
    """Yield the steps after the verdict, the most useful first."""
    if report.origin is not None:
        yield from map(NextStep, _origin_lines(report, report.origin))
        return
    if report.pending_restart:
        yield NextStep("To complete the repair", shell_line(*report.pending_restart))
        return
    for earlier in report.unfinished:
        words = "To continue" if earlier.command else f"To continue, repeat that `{earlier.name}`."
        yield NextStep(words, earlier.command, repairs=True)
    # a restart cannot continue before the problems are repaired
    if any(earlier.name != "restart" or not _has_problems(report) for earlier in report.unfinished):
        return
    offers = list(_offers(report))
    yield from offers
    # A few checks do not show that this is a good time for a restart. Beside problems, the report has the command
    # only if these can wait.
    is_good_time = (is_healthy or _has_problems(report)) and not report.is_narrowed
    if report.credentials_command and is_good_time:
        state = "is healthy" if is_healthy else "has no error"
        yield NextStep(f"While the cluster {state}, set up access", shell_line(*report.credentials_command))
    elif not offers and report.lacks_access:
        yield from _other_ways_to_see_more(report)


def _offers(report: Report) -> Iterator[NextStep]:
    """Yield the commands that repair the problems, and that collect the missing evidence."""
    if report.is_interactive and report.reading_repair and not report.is_narrowed:
        purpose = "To check and repair all nodes (asks before changes)"
        if _has_problems(report):
            purpose = "Run this next. It reads all nodes, plans the repair, and asks before changes"
        yield NextStep(purpose, shell_line(*report.reading_repair), reads_nodes=True, repairs=True)
        return
    repair = repair_step(report)
    if report.next_reads_nodes:
        yield NextStep("To see the rest", shell_line(*report.next_command), reads_nodes=True)
        if repair:
            yield NextStep("Or repair now", repair.command)
        return
    if repair:
        yield repair
    if report.next_command not in {(), report.credentials_command}:
        yield NextStep("To see the rest", shell_line(*report.next_command))


def repair_step(report: Report) -> NextStep | None:
    """Return the first offered `fix` that needs no decision. It names its checks if it leaves other problems."""
    problems = [found for found in report.with_one_repair().roots if found.severity > Severity.INFO]
    codes_by_command = by_key(
        (remedy.fix_command, found.code)
        for found in problems
        for remedy in found.finding.remedies
        # a choice is offered only together with its explanation
        if remedy.fix_arguments and not remedy.is_choice
    )
    if not codes_by_command:
        return None
    command, codes = next(iter(codes_by_command.items()))
    words = "To repair"
    if len(codes) < len(problems):
        words += f" {listing(dict.fromkeys(codes), 3)}"
    if report.is_interactive:
        words += " (asks before changes)"
    return NextStep(words, command, repairs=True)


def _origin_lines(report: Report, origin: CommandHost) -> Iterator[str]:
    """Yield where the commands of a report on bundles belong."""
    remedies = (remedy for found in report.roots if found.severity > Severity.INFO for remedy in found.finding.remedies)
    if not any(remedy.commands or remedy.action for remedy in remedies):
        return
    yield f"This is a bundle. Commands that name no host are for {one_line(origin.name)}."
    if origin.has_pseudonyms:
        yield "Replace its pseudonyms in commands. `bundle collect` has printed where the list of real names is."


def _other_ways_to_see_more(report: Report) -> Iterator[NextStep]:
    """Yield the next step of a partial report if no other diagnosis from here can see more."""
    are_pods = any(node.is_pod for node in report.nodes)
    unread_hosts = [] if are_pods else [node.name for node in report.nodes if "files" not in node.sources]
    if len(down_nodes(report)) == len(report.nodes) and not are_pods:
        yield NextStep("To see the rest, run the doctor as root on another node.")
    elif _has_problems(report):
        return  # their remedies come first
    elif report.is_narrowed:
        yield NextStep("To see the rest, diagnose without --select and --ignore.")
    elif report.credentials_command:
        yield NextStep("To see more, with one restart of a node", shell_line(*report.credentials_command))
    elif unread_hosts:
        yield NextStep(f"To see the rest, run the doctor as root on {listing(unread_hosts, 3)}.")
    elif report.is_unproven or report.is_interrupted:
        yield NextStep("To see what could not be read, add -v.")
    else:
        yield NextStep("To see more, the doctor needs system-account credentials or a monitoring port.")


def _has_problems(report: Report) -> bool:
    return any(found.severity > Severity.INFO for found in report.findings)
