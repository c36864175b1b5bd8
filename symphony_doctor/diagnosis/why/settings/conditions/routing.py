"""Conditions and evidence for the settings that route a message: exports, mappings and routes."""

from __future__ import annotations

from collections import Counter
from itertools import chain
from typing import Final

from symphony_doctor.diagnosis.why.complaint import takes_subject
from symphony_doctor.diagnosis.why.existence import is_proven_unsubscribed
from symphony_doctor.diagnosis.why.paths import apply_mapping
from symphony_doctor.diagnosis.why.responses import answered, clients_in, subscriptions_in
from symphony_doctor.diagnosis.why.settings.model import MappedSubject, RequestSetting
from symphony_doctor.formats.nats.known_errors import is_between_servers
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import plural

_ROUTE_LINE_FACTOR: Final = 16
"""A line on a route may be so many times as long as max_control_line (parser.go, overMaxControlLineLimit)."""


def _queue_name_bytes(setting: RequestSetting) -> int:
    """Estimate the bytes of the names of all queue groups on the request's subject, on the server that has most."""
    estimates = [0]
    for hop in setting.context.live.hops:
        for _, response in answered(hop.subscriptions):
            subscriptions = response.subscriptions_list
            names = {subscription.qgroup for subscription in subscriptions} - {""}
            listed_bytes = sum(len(name) + 1 for name in names)
            # a server lists only the first page, so scale that up to all its subscriptions
            total_count = max(response.total, len(subscriptions))
            estimates.append(listed_bytes * total_count // max(1, len(subscriptions)))
    return max(estimates)


def overflows_route_line(setting: RequestSetting) -> bool:
    """Tell whether the queue groups of the subject do not fit into a line on a route, and a server has logged that."""
    warnings = chain.from_iterable(setting.context.live.warnings.values())
    is_logged = any(is_between_servers(line) and "control line" in line for line in warnings)
    return is_logged and _queue_name_bytes(setting) > _ROUTE_LINE_FACTOR * setting.number


def queue_groups(setting: RequestSetting) -> str:
    """Describe the queue groups of the request's subject, if they are too many for a route."""
    if not overflows_route_line(setting):
        return ""
    subscribers = Counter[str]()
    for hop in setting.context.live.hops:
        subscribers.update({peer.label: peer.subscriptions for _, peer in clients_in(hop.clients)})
    culprits = [f" {label} has {plural(count, 'subscription')}." for label, count in subscribers.most_common(1)]
    size = format_size(_queue_name_bytes(setting))
    return f"The names of its queue groups take about {size}.{''.join(culprits)}"


def _repliers(setting: RequestSetting) -> tuple[int, bool]:
    """Return two signs that a request to an exported service gets several replies.

    The first is the number of subscribers that get each request. The second is whether one of them sends at least
    twice as many messages as it receives. The ``hop`` is the exported subject with its subscriptions and their
    clients; without one, there is no sign.
    """
    hop = setting.owner.hop
    if hop is None:
        return 0, False
    peer_by_connection = {(node, peer.cid): peer for node, peer in clients_in(hop.clients)}
    receivers: set[object] = set()
    for node, subscription in subscriptions_in(hop.subscriptions):
        connection = (node, subscription.cid)
        if connection in peer_by_connection:
            # a queue group gets each request once
            receivers.add(subscription.qgroup or connection)
    # a server counts from its own side: ``in_msgs`` are those that the client has sent
    sends_several = any(peer.in_msgs >= 2 * peer.out_msgs > 0 for peer in peer_by_connection.values())
    return len(receivers), sends_several


def has_several_replies(setting: RequestSetting) -> bool:
    """Tell whether an exported service has several subscribers, or one that sends more messages than it receives."""
    count, sends_several = _repliers(setting)
    return count > 1 or sends_several


def replies_of_service(setting: RequestSetting) -> str:
    """Describe the signs that a request to an exported service gets several replies."""
    count, sends_several = _repliers(setting)
    if count > 1:
        return f"{count} subscribers get each request."
    return "Its subscriber sends at least twice as many messages as it receives." if sends_several else ""


def passes_one_reply(setting: RequestSetting) -> bool:
    """Tell whether an export carries the client's own requests, and passes only one reply to each."""
    return setting.value == "Singleton" and not setting.context.complaint.stream


def _is_dead_end(setting: RequestSetting, subject: str) -> bool:
    """Tell whether the request fails if a subject mapping of its account delivers it to ``subject``.

    ``mapped.subject`` is the subject that the request had before the mapping. The request fails if the mapping
    changes a subject that client libraries rely on, if the request's stream does not listen on ``subject``, or if
    the servers prove that ``subject`` has no subscriber. Return false if the setting is not about a mapping.
    """
    context = setting.context
    account = setting.owner.account
    mapped = setting.owner.mapped
    if mapped is None:
        return False
    # libraries expect the subjects of the API, of buckets and of replies as they are
    if mapped.subject.startswith(("$JS.API.", "$JS.ACK.", "$KV.", "$O.", "_INBOX.")):
        return subject != mapped.subject
    if context.stream is not None and account == context.stream.account:
        return not takes_subject(context.stream, subject)
    hops = [hop for hop in context.live.hops if hop.account == account and hop.subject == subject]
    # ``subscriptions`` has the response of each server, and is empty if none was asked
    return any(hop.subscriptions and is_proven_unsubscribed(hop) for hop in hops)


def applies_here(setting: RequestSetting) -> bool:
    """Tell whether the destination of a mapping applies in this cluster, and is not meant for another."""
    return not _is_foreign(setting, setting.owner.get("cluster"))


def leads_nowhere(setting: RequestSetting) -> bool:
    """Tell whether the request cannot work on a mapping's destination, or the client's error names that subject."""
    mapped = setting.owner.mapped
    if mapped is None:
        return False
    destination = apply_mapping(mapped.subject, mapped.source, str(setting.value))
    is_denied = destination != mapped.subject and f'"{destination}"'.lower() in setting.context.complaint.error.lower()
    return is_denied or ("*" not in destination and _is_dead_end(setting, destination))


def _weight_of_rest(mapped: MappedSubject) -> int:
    """Return the percentage of the messages for which a mapping has no destination."""
    return max(0, 100 - sum(destination.weight or 100 for destination in mapped.destinations))


def _drops_rest(mapped: MappedSubject) -> bool:
    """Tell whether a mapping drops the rest. That needs its own subject as a destination; otherwise the rest stays."""
    return any(destination.subject == mapped.source for destination in mapped.destinations)


def loses_rest(setting: RequestSetting) -> bool:
    """Tell whether the weights of a mapping add up to less than 100, and the other messages are lost."""
    mapped = setting.owner.mapped
    if mapped is None or not _weight_of_rest(mapped):
        return False
    return _drops_rest(mapped) or _is_dead_end(setting, mapped.subject)


def rest_of_mapping(setting: RequestSetting) -> str:
    """Describe the messages for which a mapping has no destination."""
    mapped = setting.owner.mapped
    if mapped is None or not _weight_of_rest(mapped):
        return ""
    fate = "are dropped" if _drops_rest(mapped) else "keep their subject"
    return f"By the weight of its destinations, {_weight_of_rest(mapped)} % of the messages {fate}."


def misses_mapping(setting: RequestSetting) -> bool:
    """Tell whether the request cannot work on the subject that it has without a mapping."""
    mapped = setting.owner.mapped
    return mapped is not None and _is_dead_end(setting, mapped.subject)


def is_other_cluster(setting: RequestSetting) -> bool:
    """Tell whether the value is the name of a cluster that no server is in."""
    return _is_foreign(setting, setting.value)


def _is_foreign(setting: RequestSetting, cluster_name: object) -> bool:
    servers = [node.server.value for node in setting.context.cluster.nodes if isinstance(node.server, Seen)]
    return bool(cluster_name and servers) and all(server.cluster_name != cluster_name for server in servers)
