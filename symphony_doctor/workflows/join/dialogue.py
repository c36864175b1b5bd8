"""The dialogue of a join or its undo: the confirmation of losses before it, and the report afterwards."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.changes.join.context import JoinContext, JoinFailed
from symphony_doctor.changes.join.memory import NamedLoss
from symphony_doctor.changes.join.steps import Join
from symphony_doctor.changes.join.text import machine_lines, wrapped
from symphony_doctor.changes.session.session import Declined
from symphony_doctor.model.command import confirmation, doctor_command
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.words import first_few, join_names
from symphony_doctor.output.reports._summary import state_without_problems
from symphony_doctor.output.reports.timeouts import timeout_text
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.join.restore import (
    result_lines,
)

_HEALTH_WAIT_SECONDS = 60.0
MAX_LOSSES_SHOWN = 20


def confirm_losses(losses: Sequence[NamedLoss], context: JoinContext) -> None:
    """Let the operator type the name of each stream or node that loses data, unless ``--yes-destructive`` has it.

    Then add the streams to the confirmed losses in the join record. Raises ``Declined`` if a name is not confirmed.
    """
    session = context.session
    texts_by_name = by_key((loss.name, loss.text) for loss in losses if loss.name not in session.options.confirmed)
    declined_names = []
    for name, texts in texts_by_name.items():
        if not session.dialogue.agrees_to_loss(". ".join(texts), name):
            declined_names.append(name)
    if declined_names:
        context.notify(confirmation_advice(declined_names))
        raise Declined("Nothing was changed")
    # a loss without an account is that of a node
    stream_keys = dict.fromkeys(loss.key for loss in losses if loss.account)
    context.record.confirmed += tuple(stream_keys)


def confirmation_advice(names: Iterable[str]) -> str:
    """Return the sentence with the options that confirm the losses of some names."""
    options = " ".join(confirmation(name) for name in names)
    return f"To confirm the loss, use {options}"


async def report_result(context: JoinContext, join: Join) -> int:
    """Print the result of a join and the cluster's health. Return the exit status; raise ``JoinFailed`` for losses.

    The status is 1 if a check finds an error, a stream has too few replicas, or a stream that only a replaced node had
    is not restored.
    """
    record = context.record
    context.notify("\n")
    # the names of the streams that got fewer replicas than intended, by the reason
    under_replicated = join.replication.limited
    for reason, stream_names in under_replicated.items():
        print_paragraph(context, f"Too few replicas for {first_few(stream_names, 3)}: {reason}.")
    require_no_losses(context, "join")
    _print_summary(context, join)

    # streams with too few replicas will not get more by themselves, so do not wait for a healthy cluster then
    wait_seconds = 0 if under_replicated else _HEALTH_WAIT_SECONDS
    errors = await _report_remaining_errors(context, wait_seconds)
    _print_pending_restarts(context, join, has_errors=bool(errors))
    context.notify("\n".join(result_lines(record.lost_streams)))

    are_streams_restored = all(stream.is_restored for stream in record.lost_streams)
    if errors or under_replicated or not are_streams_restored:
        return 1
    _print_healthy(context, join)
    return 0


def _print_summary(context: JoinContext, join: Join) -> None:
    """Print the summary of a join, and the lines about the machines that it has replaced, if any."""
    for paragraph in _summary_paragraphs(context, join.replication.compared):
        print_paragraph(context, paragraph)
    if context.record.replaced:
        context.notify("\n".join(machine_lines(context.nodes, context.record)))


def _print_pending_restarts(context: JoinContext, join: Join, *, has_errors: bool) -> None:
    """Name the members that still run with their former routes. If the cluster has no errors, say how to restart."""
    if not join.outdated:
        return
    print_paragraph(context, f"The new routes of {join_names(join.outdated)} take effect with the next restart.")
    if not has_errors:
        context.notify(f"{doctor_command('run')} shows how to restart safely.")


def _print_healthy(context: JoinContext, join: Join) -> None:
    """Print the state of the cluster or the timeouts. Print nothing while members still run with former routes."""
    if not join.outdated:
        report = context.session.report
        context.notify(f"{timeout_text(report) or state_without_problems(report)}.")


async def _report_remaining_errors(context: JoinContext, seconds: float) -> list[ReportedFinding]:
    """Wait up to ``seconds`` until no check finds an error. Print and return the errors that remain."""
    all_checks = load_checks(()).checks
    await context.session.wait_for(lambda report: not _errors(report), seconds, all_checks)
    errors = _errors(context.session.report)
    for error in errors:
        context.notify(f"{error.severity.name} {error.code} {error.finding.title}")
    if errors:
        context.notify(f"{doctor_command('run')} explains each finding.")
    return errors


def _errors(report: Report) -> list[ReportedFinding]:
    return [finding for finding in report.findings if finding.severity >= Severity.ERROR]


def require_no_losses(context: JoinContext, operation: str) -> None:
    """Print the recorded losses and raise ``JoinFailed``, if there are any. ``operation`` is "join" or "undo"."""
    record = context.record
    if record.lost:
        context.session.dialogue.show(f"  {line}" for line in record.lost[:MAX_LOSSES_SHOWN])
        saved = f" A copy of the storage from before the join is in {record.saved}" if record.saved else ""
        raise JoinFailed(f"{len(record.lost)} streams or consumers differ from before the {operation}.{saved}")


def _summary_paragraphs(context: JoinContext, compared: Collection[tuple[str, str]]) -> Iterable[str]:
    """Yield the summary of a join: the ``compared`` streams, the confirmed losses, and the copy of the storage.

    ``compared`` has the account and the name of each stream whose replicas were verified.
    """
    record = context.record
    # ``record.confirmed`` has the streams for which the user has accepted a loss
    streams = [stream for stream in record.streams if stream.key in compared and stream.key not in record.confirmed]
    yield _cluster_summary(context, streams)

    if names := _confirmed_loss_names(context):
        yield f"As confirmed, these streams lost messages or positions: {names}"
    if record.saved:
        yield f"A copy of the old storage stays on {context.primary.name} until you remove it: {record.saved}"


def _confirmed_loss_names(context: JoinContext) -> str:
    """Return the names of the streams for which the user has accepted a loss, with their accounts; empty if none.

    The streams that existed only on replaced nodes are left out, because the result of a join lists them separately.
    """
    only_on_replaced_nodes = {stream.key for stream in context.record.lost_streams}
    confirmed_losses = [key for key in context.record.confirmed if key not in only_on_replaced_nodes]
    return ", ".join(f"{name} (account {account})" for account, name in confirmed_losses)


def _cluster_summary(context: JoinContext, streams: Collection[StreamRecord]) -> str:
    """Return the sentences that name the joined nodes, and count the compared streams with their contents."""
    message_count = sum(stream.messages for stream in streams)
    consumer_count = 0
    for stream in streams:
        consumer_count += sum(1 for consumer in stream.consumers if consumer.is_durable)
    node_names = ", ".join(node.name for node in context.nodes)
    return (
        f"{node_names} are now one cluster of {len(context.nodes)} nodes. "
        f"All replicas of {len(streams)} streams were compared. "
        f"They had {message_count:,} messages and {consumer_count} consumers before."
    )


def print_paragraph(context: JoinContext, paragraph: str) -> None:
    """Print a text in wrapped lines."""
    context.notify("\n".join(wrapped(paragraph)))
