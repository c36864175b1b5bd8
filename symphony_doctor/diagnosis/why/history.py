"""Past events that explain a complaint: outages, restarts and elections, and the loss of a stream in memory."""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Final, NamedTuple

from symphony_doctor.diagnosis.why.context import Note, RequestContext, fault_note, possible_cause, unchecked_note
from symphony_doctor.model import retention, timing
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.lookup import items_of, reported_consumers
from symphony_doctor.model.timeline import DOWN, Absence, Episode
from symphony_doctor.model.words import join_names
from symphony_doctor.output.reports._words import duration
from symphony_doctor.output.reports.episode_text import headline_of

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
    incident = _last_ended_incident(context)
    if incident is None:
        yield from _recent_change_notes(context)
    elif now - incident.until < _RECENT_SECONDS:
        yield _incident(incident, now)
        yield from _recent_change_notes(context)
    else:
        yield from _recent_change_notes(context)
        yield _incident(incident, now)

    for node in context.cluster.nodes:
        if _started_at(node) is None:
            yield unchecked_note("the time of its start is unknown", node.name)


def _last_ended_incident(context: RequestContext) -> Episode | None:
    ended_incidents = [episode for episode in _episodes(context) if episode.is_incident and not episode.is_open]
    return ended_incidents[-1] if ended_incidents else None


def _recent_change_notes(context: RequestContext) -> Iterator[Note]:
    """Yield one possible cause that names all recent restarts and elections, if there were any."""
    if changes := recent_changes(context):
        fix = f"Let the client retry. {doctor_command('restart')} moves the leaders away before it stops a node"
        detail = "Requests fail until clients have reconnected and leaders are elected."
        yield possible_cause(join_names(changes), fix, detail)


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
    time_by_change = {f"{name} was restarted": started_at for name, started_at in _restart_times(context).items()}

    state = context.stream.state if context.stream else None
    if state and state.led_since > state.created_at + _FIRST_ELECTION_SECONDS:
        time_by_change[f"{state.leader} became the leader of {state.config.name}"] = state.led_since

    phrases = []
    for change, changed_at in time_by_change.items():
        age_seconds = now - changed_at
        if age_seconds < _RECENT_SECONDS:
            phrases.append(f"{change} {duration(age_seconds)} ago")
    return phrases


def _restart_times(context: RequestContext) -> dict[str, float]:
    """Return when each restarted node last started. A start before the oldest stream existed is not a restart."""
    cluster = context.cluster
    stream_creation_times = [stream.state.created_at for stream in cluster.streams if stream.state]
    first_creation = min(filter(None, stream_creation_times), default=cluster.observed_at)
    restart_times = {}
    for node in cluster.nodes:
        started_at = _started_at(node)
        if started_at is not None and started_at > first_creation:
            restart_times[node.name] = started_at
    return restart_times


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
    started_at_by_node = _start_times_of_replicas(context, stream, peers)
    if any(started_at < state.created_at for started_at in started_at_by_node.values()):
        return  # a replica has run ever since the stream was created
    if len(started_at_by_node) < len(peers):
        yield unchecked_note(f"{stream.name} is in memory, and the restarts of its nodes are unknown")
    elif not _has_survived(state, last_start=max(started_at_by_node.values())):
        yield from _loss_by_restarts(context, stream, state, started_at_by_node)


def _start_times_of_replicas(context: RequestContext, stream: Stream, peers: Container[str]) -> dict[str, float]:
    """Return the known start time of each node that is one of a stream's ``peers``, or that lists the stream."""
    started_at_by_node = {}
    for node in context.cluster.nodes:
        has_replica = node.peer_name in peers or node.name in stream.listed_by
        started_at = _started_at(node)
        if has_replica and started_at is not None:
            started_at_by_node[node.name] = started_at
    return started_at_by_node


def _has_survived(state: StreamState, *, last_start: float) -> bool:
    """Tell whether a stream still has a message, or at least the record of one, from before its last node started."""
    # an empty stream still reports the time of its last message; 0 means unknown
    oldest_message_at = state.first_at if state.messages else state.last_at
    return bool(state.last_sequence) and 0 < oldest_message_at < last_start


def _loss_by_restarts(
    context: RequestContext, stream: Stream, state: StreamState, started_at_by_node: dict[str, float]
) -> Iterator[Note]:
    """Yield a certain or possible loss for a stream in memory that has no message from before its nodes restarted.

    The loss is a certain cause only if it is proven, still matters, and the complaint is about reading. It still
    matters if it is recent, or nothing was stored since. An older loss is a possible cause until max_age would have
    removed the messages anyway.
    """
    proven_loss = _describe_proven_loss(context, stream, state, started_at_by_node)
    loss = proven_loss or _describe_possible_loss(context, stream, state, started_at_by_node)
    if loss is None:
        return
    fix = (
        "Publish the lost messages again, and create the stream with file storage. "
        f"Restart nodes with {doctor_command('restart')}, which waits for the replicas"
    )
    last_start = max(started_at_by_node.values())
    is_recent = context.cluster.observed_at - last_start < _RECENT_SECONDS
    is_still_empty = state.last_sequence == 0
    if is_recent or is_still_empty:
        yield fault_note(loss.title, fix, loss.detail, is_sure=proven_loss is not None and _is_about_reading(context))
    elif _is_within_max_age(context, state, last_start):
        yield fault_note(loss.title, fix, loss.detail, is_sure=False)


class _LossDescription(NamedTuple):
    title: str
    detail: str


def _describe_proven_loss(
    context: RequestContext, stream: Stream, state: StreamState, started_at_by_node: dict[str, float]
) -> _LossDescription | None:
    """Describe how restarts emptied a stream in memory; ``None`` unless that is proven.

    It is proven if all its nodes were down at once, or if a consumer has got further than the stream now reaches.
    """
    last_start = max(started_at_by_node.values())
    seconds_between_starts = last_start - min(started_at_by_node.values())
    were_down_together = seconds_between_starts < timing.HEARTBEAT or _were_all_down(context, set(started_at_by_node))
    if not were_down_together and not _has_consumer_ahead(context, stream, state):
        return None
    node_names = join_names(sorted(started_at_by_node))
    together = " together" if were_down_together and len(started_at_by_node) > 1 else ""
    age = duration(context.cluster.observed_at - last_start)
    title = f"Stream {stream.name} is in memory, and became empty when {node_names} restarted{together}"
    return _LossDescription(title, f"That was {age} ago. All messages from before are lost.")


def _describe_possible_loss(
    context: RequestContext, stream: Stream, state: StreamState, started_at_by_node: dict[str, float]
) -> _LossDescription | None:
    """Describe a sign that restarts may have emptied a stream in memory; ``None`` if there is no sign.

    The signs are a sequence that begins at 1 after the restarts, and restarts so close together that a replica may not
    have caught up in between.
    """
    last_start = max(started_at_by_node.values())
    seconds_between_starts = last_start - min(started_at_by_node.values())
    age = duration(context.cluster.observed_at - last_start)
    if state.first_sequence <= 1:
        detail = f"That was {age} ago. Its sequence begins after that time, so any earlier messages are lost."
    elif seconds_between_starts < _HASTY_RESTART_SECONDS:
        detail = (
            f"They restarted within {duration(seconds_between_starts)}, {age} ago. "
            "Unless each replica caught up before the next restart, the messages of that time are lost."
        )
    else:
        return None
    node_names = join_names(sorted(started_at_by_node))
    title = f"Stream {stream.name} is in memory, and has no message from before {node_names} restarted"
    return _LossDescription(title, detail)


def _is_about_reading(context: RequestContext) -> bool:
    """Tell whether the complaint can be about a failed read, such as "key not found", rather than a refused write."""
    return not context.complaint.error or bool(context.complaint.consumer) or context.error.is_routine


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
