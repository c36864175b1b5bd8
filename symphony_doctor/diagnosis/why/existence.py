"""Decides whether the evidence proves that an account has no further streams, or a subject no subscriber."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.diagnosis.why.context import Note, RequestContext, gap_notes, unseen_note
from symphony_doctor.diagnosis.why.responses import Hop, subscriptions_in
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.model.lookup import items_of, meta_view


def _listing(context: RequestContext) -> StreamListing | None:
    """Return the meta leader's list of the account's streams, if it was requested."""
    for listing in context.cluster.listings:
        if listing.account == context.complaint.account:
            return listing
    return None


def unanswered_streams(context: RequestContext) -> tuple[str, ...]:
    """Return the account's streams that the meta leader lists, and for which no leader has responded."""
    listing = _listing(context)
    if listing is None:
        return ()
    # a stream without a leader can still have a state in the list, which a follower or the meta leader has reported
    leaderless = [state.config.name for state in items_of(listing.streams) if state.replicas and not state.leader]
    return tuple(dict.fromkeys((*listing.unanswered, *leaderless)))


def listed_streams(context: RequestContext) -> set[str]:
    """Return the names of the account's streams, including those whose nodes are unknown."""
    names = {stream.name for stream in context.cluster.streams if context.complaint.account in {"", stream.account}}
    listing = _listing(context)
    if listing is not None:
        names.update(listing.unanswered)
        names.update(state.config.name for state in items_of(listing.streams))
    return names


def gaps_in_streams(context: RequestContext) -> list[Note]:
    """Return the reasons why the account may have streams that the diagnosis has not seen; empty if all are known.

    The meta leader's list of the streams is complete. Without that list, every peer of the meta group must have
    reported its own streams. If a node has not, and the request for the list has failed too, that failure is the
    reason.
    """
    listing = _listing(context)
    nodes = context.cluster.nodes
    if listing is not None and isinstance(listing.streams, Seen):
        return []
    if not nodes:
        return [unseen_note("node")]
    if node_gaps := gap_notes((node.name, node.jetstream) for node in nodes):
        if listing is not None and isinstance(listing.streams, Missing):
            return [unseen_note(listing.streams)]
        return node_gaps
    # all nodes have reported, but one may have JetStream disabled, or the meta group may have further peers
    return _gaps_despite_reports(nodes)


def _gaps_despite_reports(nodes: Sequence[Node]) -> list[Note]:
    """Return why streams may be unseen although every node has reported its JetStream state.

    A server with JetStream disabled lists no streams. And if the meta group has more peers than there are nodes, a
    stream with one replica can be on a peer that is gone.
    """
    disabled = Missing.of(Reason.NOT_READ, "its server", "lists no streams without JetStream")
    notes = [unseen_note(disabled, node.name) for node in nodes if not node.jetstream.get().enabled]

    meta_group_views = filter(None, map(meta_view, nodes))
    if any(view.size > len(nodes) for view in meta_group_views):
        notes.append(unseen_note("response from a further peer of the meta group"))
    return notes


def is_proven_unsubscribed(hop: Hop) -> bool:
    """Tell whether all servers have responded, and none has a subscription to the subject of a hop."""
    return not subscriptions_in(hop.subscriptions) and not gap_notes(hop.subscriptions.items())
