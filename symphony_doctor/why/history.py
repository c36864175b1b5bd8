"""Past events that explain a complaint: outages, restarts and elections, and the loss of a stream in memory."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.model import retention, timing
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.lookup import items_of, reported_consumers
from symphony_doctor.model.timeline import DOWN, Absence, Episode
from symphony_doctor.model.words import join_names
from symphony_doctor.reports._words import duration
from symphony_doctor.reports.episode_words import headline_of
from symphony_doctor.why.context import Note, RequestContext, fault_note, possible_cause, unchecked_note

_RECENT_SECONDS: Final = 900.0
"""Seconds for which a restart or an election can explain an error."""

_FIRST_ELECTION_SECONDS: Final = 15.0
"""Seconds after the creation of a stream in which it gets its first leader."""

_HASTY_RESTART_SECONDS: Final = 2 * timing.ELECTION_TIMEOUT_MAX
"""Seconds for the restarts of all nodes that may leave no time for an election between them."""


def past_events(context: RequestContext) -> Iterator[Note]:
    """Yield as possible causes the events that can explain a past error: the last incident, restarts and elections.

    A recent incident comes before the recent restarts and elections, and an older incident after them. A node whose
    start time is unknown gets a note too, because it may have restarted.
    """
    now = context.cluster.observed_at
    ended_incidents = [episode for episode in _episodes(context) if episode.is_incident and not episode.is_open]
    last_incident = ended_incidents[-1] if ended_incidents else None
    if last_incident is not None and now - last_incident.until < _RECENT_SECONDS:
        yield _incident(last_incident, now)
    if changes := recent_changes(context):
        fix = f"Let the client retry. {doctor_command('restart')} moves the leaders away before it stops a node"
        detail = "Requests fail until clients have reconnected and leaders are elected."
        yield possible_cause(join_names(changes), fix, detail)
    if last_incident is not None and now - last_incident.until >= _RECENT_SECONDS:
        yield _incident(last_incident, now)

    for node in context.cluster.nodes:
        if _started_at(node) is None:
            yield unchecked_note("the time of its start is unknown", node.name)


def _episodes(context: RequestContext) -> tuple[Episode, ...]:
    """Return the episodes (groups of related events) in the timeline of the last 24 hours."""
    timeline = context.report.overview.timeline
    return timeline.episodes if timeline is not None else ()


def _incident(episode: Episode, now: float) -> Note:
    """Return a past incident as a possible cause."""
    fix = f"Compare that time with the time of the error. {doctor_command('timeline')} shows what happened"
    return possible_cause(f"{duration(now - episode.at)} ago, {headline_of(episode)}", fix)


def recent_changes(context: RequestContext) -> list[str]:
    """Return a phrase for each recent restart of a node, and for a recent change of the stream's leader.

    An example is ``node1 was restarted 3 min ago``. The first start of a node and the first election do not count.
    """
    now = context.cluster.observed_at
    stream_creation_times = [stream.state.created_at for stream in context.cluster.streams if stream.state]
    # a start before the oldest stream was created is taken as the first start, not as a restart
    first_creation = min(filter(None, stream_creation_times), default=now)
    time_by_change = {}
    for node in context.cluster.nodes:
        started_at = _started_at(node)
        if started_at is not None and started_at > first_creation:
            time_by_change[f"{node.name} was restarted"] = started_at

    state = context.stream.state if context.stream else None
    if state and state.led_since > state.created_at + _FIRST_ELECTION_SECONDS:
        time_by_change[f"{state.leader} became the leader of {state.config.name}"] = state.led_since

    phrases = []
    for change, changed_at in time_by_change.items():
        age_seconds = now - changed_at
        if age_seconds < _RECENT_SECONDS:
            phrases.append(f"{change} {duration(age_seconds)} ago")
    return phrases


def _started_at(node: Node) -> float | None:
    """Return the last start of a node's server, from the server or else from its log."""
    if isinstance(node.server, Seen):
        return node.server.value.started_at
    return max((log.started_at for log in items_of(node.log) if log.started_at), default=None)


def memory_loss(context: RequestContext, stream: Stream, state: StreamState) -> Iterator[Note]:
    """Yield a note if a stream in memory has lost its messages through restarts, or if that is unknown.

    Such a stream keeps its messages only while one of its replicas runs, so a loss is suspected if every node with a
    replica has restarted and no older message remains. A mirror or a stream with sources is skipped, because it
    copies its messages again.
    """
    is_refilled = stream.config.mirror or stream.config.sources
    if stream.config.is_file or is_refilled:
        return
    peers = {state.leader, *(replica.name for replica in state.replicas)}
    started_at_by_node = {}
    for node in context.cluster.nodes:
        has_replica = node.peer_name in peers or node.name in stream.listed_by
        started_at = _started_at(node)
        if has_replica and started_at is not None:
            started_at_by_node[node.name] = started_at
    if any(started_at < state.created_at for started_at in started_at_by_node.values()):
        return  # a replica has run ever since the stream was created
    if len(started_at_by_node) < len(peers):
        yield unchecked_note(f"{stream.name} is in memory, and the restarts of its nodes are unknown")
        return
    # an empty stream still reports the time of its last message; 0 means unknown
    oldest_message_at = state.first_at if state.messages else state.last_at
    if state.last_sequence and 0 < oldest_message_at < max(started_at_by_node.values()):
        return  # a message, or at least its sequence, has survived
    yield from _loss_by_restarts(context, stream, state, started_at_by_node)


def _loss_by_restarts(
    context: RequestContext, stream: Stream, state: StreamState, started_at_by_node: dict[str, float]
) -> Iterator[Note]:
    """Yield a certain or possible loss for a stream in memory that has no message from before its nodes restarted.

    The loss is certain if all its nodes were down at once, or if a consumer is ahead of the stream. It is possible if
    the stream's sequence begins at 1, or if the restarts were close together. Otherwise nothing is yielded.

    An old loss is reported only if nothing was stored since, or until max_age would have removed the messages anyway.
    """
    last_start = max(started_at_by_node.values())
    seconds_between_starts = last_start - min(started_at_by_node.values())
    seconds_since_start = context.cluster.observed_at - last_start
    were_down_together = seconds_between_starts < timing.HEARTBEAT or _were_all_down(context, set(started_at_by_node))
    is_loss_certain = were_down_together or _has_consumer_ahead(context, stream, state)

    node_names = join_names(sorted(started_at_by_node))
    age = duration(seconds_since_start)
    title = f"Stream {stream.name} is in memory, and has no message from before {node_names} restarted"
    if is_loss_certain:
        together = " together" if were_down_together and len(started_at_by_node) > 1 else ""
        title = f"Stream {stream.name} is in memory, and became empty when {node_names} restarted{together}"
        detail = f"That was {age} ago. All messages from before are lost."
    elif state.first_sequence <= 1:
        detail = f"That was {age} ago. Its sequence begins after that time, so any earlier messages are lost."
    elif seconds_between_starts < _HASTY_RESTART_SECONDS:
        detail = (
            f"They restarted within {duration(seconds_between_starts)}, {age} ago. "
            "Unless each replica caught up before the next restart, the messages of that time are lost."
        )
    else:
        return  # nothing suggests a loss

    fix = (
        "Publish the lost messages again, and create the stream with file storage. "
        f"Restart nodes with {doctor_command('restart')}, which waits for the replicas"
    )
    is_recent_or_still_empty = not state.last_sequence or seconds_since_start < _RECENT_SECONDS
    # a loss explains a failed read, such as the routine "key not found", but not a refused write
    is_about_reading = not context.complaint.error or bool(context.complaint.consumer) or context.error.is_routine
    explains_complaint = is_loss_certain and is_about_reading and is_recent_or_still_empty
    if is_recent_or_still_empty or _is_within_max_age(context, state, last_start):
        yield fault_note(title, fix, detail, is_sure=explains_complaint)


def _is_within_max_age(context: RequestContext, state: StreamState, lost_at: float) -> bool:
    """Tell whether the lost messages could still be in the stream without the loss."""
    return context.cluster.observed_at - lost_at < retention.max_age(state.config)


def _were_all_down(context: RequestContext, node_names: set[str]) -> bool:
    """Tell whether the logs show that the last restarts of some nodes overlap."""
    last_outage_by_node: dict[str, Absence] = {}
    for episode in _episodes(context):
        for absence in episode.absences:
            if absence.node in node_names and absence.cause.kind in DOWN:
                last_outage_by_node[absence.node] = absence
    if last_outage_by_node.keys() != node_names:
        return False
    last_stop = max(absence.at for absence in last_outage_by_node.values())
    first_return = min(absence.until for absence in last_outage_by_node.values())
    return last_stop < first_return


def _has_consumer_ahead(context: RequestContext, stream: Stream, state: StreamState) -> bool:
    """Tell whether a consumer has delivered a sequence that the stream does not have any more."""
    for consumer in reported_consumers(*context.cluster.nodes):
        is_of_stream = (consumer.account, consumer.stream) == (stream.account, stream.name)
        delivery = consumer.delivery
        # ``stream_end`` is the stream's last sequence at the time of the consumer's report, so it can be newer
        if is_of_stream and delivery and delivery.sequence > max(delivery.stream_end, state.last_sequence):
            return True
    return False
