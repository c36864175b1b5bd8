"""The next steps at the end of a report."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.finding import CommandHost, Severity
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.output.reports._words import listing
from symphony_doctor.output.reports.areas import down_nodes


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
    """Yield the steps that a report recommends after its verdict, the most useful first.

    A report on bundles only names the machine on which its commands must run. If a repair still needs a restart,
    that is the only step. Otherwise interrupted commands come first, and new steps follow only if none of those can
    be continued now: an interrupted restart must wait until the problems are repaired.
    """
    # `origin` is set only for bundles: it is the machine that the commands are for
    if report.origin is not None:
        yield from map(NextStep, _origin_lines(report, report.origin))
        return
    if report.pending_restart:
        yield NextStep("To complete the repair", shell_line(*report.pending_restart))
        return
    for interrupted in report.unfinished:
        text = "To continue" if interrupted.command else f"To continue, repeat that `{interrupted.name}`."
        yield NextStep(text, interrupted.command, repairs=True)
    if not _can_continue_unfinished_work(report):
        yield from _new_steps(report, is_healthy=is_healthy)


def _can_continue_unfinished_work(report: Report) -> bool:
    """Tell whether an interrupted command can be continued now. A restart must wait until the problems are repaired."""
    return any(interrupted.name != "restart" or not _has_problems(report) for interrupted in report.unfinished)


def _new_steps(report: Report, *, is_healthy: bool) -> Iterator[NextStep]:
    """Yield the commands that repair the problems or collect evidence, and then a way to get more access."""
    offers = list(_offers(report))
    yield from offers
    if report.credentials_command and _is_good_time_to_set_up_access(report, is_healthy=is_healthy):
        state = "is healthy" if is_healthy and report.overview.are_replicas_compared else "has no error"
        yield NextStep(f"While the cluster {state}, set up access", shell_line(*report.credentials_command))
    elif not offers and report.lacks_access:
        yield from _other_ways_to_see_more(report)


def _is_good_time_to_set_up_access(report: Report, *, is_healthy: bool) -> bool:
    """Tell whether a report that has a ``credentials_command`` should recommend it, although it restarts a node.

    A report of only a few selected checks does not show that a restart is harmless. Problems are not a reason against
    it, because a report with problems has that command only if they can wait.
    """
    return (is_healthy or _has_problems(report)) and not report.is_narrowed


def _offers(report: Report) -> Iterator[NextStep]:
    """Yield the commands that repair the problems, and those that collect the missing evidence.

    A person at a terminal gets one `fix` that does both, if there is one. Otherwise a command that reads more nodes
    comes before the repair, and any other diagnosis comes after it.
    """
    # `reading_repair` is a `fix` that also reads the unread nodes. A narrowed report has only selected checks
    offers_one_command = report.is_interactive and report.reading_repair and not report.is_narrowed
    if offers_one_command:
        purpose = "To check and repair all nodes (asks before changes)"
        if _has_problems(report):
            purpose = "Run this next. It reads all nodes, plans the repair, and asks before changes"
        yield NextStep(purpose, shell_line(*report.reading_repair), reads_nodes=True, repairs=True)
        return
    repair = repair_step(report)
    # `next_command` collects the evidence that this run lacks; here it reads further nodes
    if report.next_reads_nodes:
        yield NextStep("To see the rest", shell_line(*report.next_command), reads_nodes=True)
        if repair:
            yield NextStep("Or repair now", repair.command)
        return
    if repair:
        yield repair
    # the command that sets up access is offered separately
    if report.next_command and report.next_command != report.credentials_command:
        yield NextStep("To see the rest", shell_line(*report.next_command))


def repair_step(report: Report) -> NextStep | None:
    """Return the first offered `fix` that needs no decision of the operator; ``None`` if there is none.

    If that command does not repair all problems, the text names the checks whose problems it repairs.
    """
    # the root causes, whose remedies offer one common `fix` command wherever that is possible
    problems = [root for root in report.with_one_repair().roots if root.severity > Severity.INFO]
    codes_by_command = _codes_by_fix_command(problems)
    if not codes_by_command:
        return None
    first_command = next(iter(codes_by_command))
    repaired_codes = codes_by_command[first_command]
    text = "To repair"
    if len(repaired_codes) < len(problems):
        text += f" {listing(dict.fromkeys(repaired_codes), 3)}"
    if report.is_interactive:
        text += " (asks before changes)"
    return NextStep(text, first_command, repairs=True)


def _codes_by_fix_command(problems: list[ReportedFinding]) -> dict[str, list[str]]:
    """Return each `fix` command in the remedies of some problems, with the check codes of the problems it repairs.

    Remedies that the operator must choose are left out, because a choice is offered only with its explanation.
    """
    codes_by_command: dict[str, list[str]] = {}
    for problem in problems:
        for remedy in problem.finding.remedies:
            if remedy.fix_arguments and not remedy.is_choice:
                codes_by_command.setdefault(remedy.fix_command, []).append(problem.code)
    return codes_by_command


def _origin_lines(report: Report, origin: CommandHost) -> Iterator[str]:
    """Yield on which machine to run the commands of a report on bundles; nothing if the report has no commands."""
    problems = [root for root in report.roots if root.severity > Severity.INFO]
    if not any(map(_has_commands, problems)):
        return
    yield f"This is a bundle. Commands that name no host are for {one_line(origin.name)}."
    if origin.has_pseudonyms:
        yield "Replace its pseudonyms in commands. `bundle collect` has printed where the list of real names is."


def _has_commands(reported: ReportedFinding) -> bool:
    return any(remedy.commands or remedy.action for remedy in reported.finding.remedies)


def _other_ways_to_see_more(report: Report) -> Iterator[NextStep]:
    """Yield advice on how to complete a partial report, when no command from this machine can collect more.

    If the report has problems, their remedies come first, so yield nothing. The exception is a cluster on hosts whose
    nodes are all down.
    """
    are_pods = any(node.is_pod for node in report.nodes)
    are_all_down = len(down_nodes(report)) == len(report.nodes)
    if are_all_down and not are_pods:
        yield NextStep("To see the rest, run the doctor as root on another node.")
    elif not _has_problems(report):
        unread_hosts = [] if are_pods else [node.name for node in report.nodes if "files" not in node.sources]
        yield _advice_to_see_more(report, unread_hosts)


def _advice_to_see_more(report: Report, unread_hosts: list[str]) -> NextStep:
    """Return the first advice that applies to a partial report. ``unread_hosts`` are nodes whose files are unread."""
    if report.is_narrowed:
        return NextStep("To see the rest, diagnose without --select and --ignore.")
    if report.credentials_command:
        return NextStep("To see more, with one restart of a node", shell_line(*report.credentials_command))
    if unread_hosts:
        return NextStep(f"To see the rest, run the doctor as root on {listing(unread_hosts, 3)}.")
    if report.is_unproven or report.is_interrupted:
        return NextStep("To see what could not be read, add -v.")
    return NextStep("To see more, the doctor needs system-account credentials or a monitoring port.")


def _has_problems(report: Report) -> bool:
    return any(reported.severity > Severity.INFO for reported in report.findings)
