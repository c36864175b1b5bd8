"""The consumers of a request's stream, from the best evidence that there is."""

from __future__ import annotations

from symphony_doctor.diagnosis.why.context import RequestContext
from symphony_doctor.diagnosis.why.responses import ConsumerState
from symphony_doctor.formats.nats.api_responses import RaftGroupInfo
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Consumer
from symphony_doctor.model.lookup import reported_consumers


def requested_consumers(context: RequestContext) -> Seen[list[ConsumerState]] | None:
    """Return the consumers with their whole configuration, if a server has responded to the request for them."""
    consumers = context.live.consumers
    if not isinstance(consumers, Seen):
        return None
    # an empty list proves nothing if a server has not responded
    if consumers.lacking and not consumers.value:
        return None
    return consumers


def consumers_of(context: RequestContext) -> Evidence[list[ConsumerState]]:
    """Return the consumers of the request's stream, with the reason why the list may be incomplete.

    The consumers that `why` has requested from the servers are preferred, because they have their whole
    configuration. Otherwise those that the diagnosis has seen are converted. An unnamed account or stream matches
    any.
    """
    complaint = context.complaint
    nodes = context.cluster.nodes
    requested = requested_consumers(context)
    if requested is not None:
        lacking = requested.lacking
        # a consumer with one replica can be on a node that is down
        if lacking is None and any(node.is_down for node in nodes):
            lacking = Missing.of(Reason.SERVER_DOWN)
        return Seen(requested.value, requested.where, lacking)
    consumers = [
        _as_consumer_state(consumer)
        for consumer in reported_consumers(*nodes)
        if complaint.account in {"", consumer.account} and complaint.stream in {"", consumer.stream}
    ]
    return Seen(consumers, "JSZ", lacking=_gap_in_consumers(context))


def _as_consumer_state(consumer: Consumer) -> ConsumerState:
    """Convert a consumer of a diagnosis or a bundle, which has only a part of its configuration."""
    filters = list(consumer.delivery.filters) if consumer.delivery else []
    return ConsumerState(
        name=consumer.name,
        config={"max_ack_pending": consumer.limit, "filter_subjects": filters},
        cluster=RaftGroupInfo(leader=consumer.leader),
        num_pending=consumer.waiting,
        num_ack_pending=consumer.unacknowledged,
        push_bound=consumer.has_client,
        paused=consumer.is_paused,
    )


def _gap_in_consumers(context: RequestContext) -> Missing | None:
    """Return the first reason why the diagnosis may have missed consumers."""
    if not context.cluster.nodes:
        return context.live.lacking
    for node in context.cluster.nodes:
        if isinstance(node.jetstream, Missing):
            return node.jetstream
        if node.jetstream.value.consumers_lacking:
            return node.jetstream.value.consumers_lacking
    return None
