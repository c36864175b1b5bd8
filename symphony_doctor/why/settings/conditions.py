"""The conditions, the usages and the evidence that the rows of the table refer to."""

from __future__ import annotations

import ipaddress
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from itertools import chain
from typing import Final

from symphony_doctor.formats.nats.buckets import Bucket
from symphony_doctor.formats.nats.known_errors import is_between_servers
from symphony_doctor.model import retention
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.lookup import consumer_count_words, items_of, node_of
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.subjects import any_overlap, own_subjects, stored_subjects
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.why.clients import Involvement
from symphony_doctor.why.complaint import takes_subject
from symphony_doctor.why.consumers import consumers_of
from symphony_doctor.why.context import RECENT_SECONDS
from symphony_doctor.why.existence import gaps_in_streams
from symphony_doctor.why.listened import declaration_in, stored_while_listening
from symphony_doctor.why.operations import NO_MESSAGE, written_subjects
from symphony_doctor.why.paths import apply_mapping
from symphony_doctor.why.responses import DUPLICATE, REFUSED_LOGIN, Write, answered, clients_in, subscriptions_in
from symphony_doctor.why.settings.model import Condition, MappedSubject, Setting, Unit, value_words
from symphony_doctor.why.stream_reader import ttl_seconds

_ROUTE_LINE_FACTOR: Final = 16
"""A line on a route may be so many times as long as max_control_line (parser.go, overMaxControlLineLimit)."""

_SHORT_LIFETIME: Final = 5 * NANOSECONDS
"""A max_age within which a client can hardly read what another has written."""


# Values


def always(_: Setting) -> bool:
    """Hold for each setting."""
    return True


def is_limited(setting: Setting) -> bool:
    """Hold for a limit of which only -1 means none."""
    return setting.number >= 0


def is_positive(setting: Setting) -> bool:
    """Hold for a limit of which both 0 and -1 mean none."""
    return setting.number > 0


def is_off(setting: Setting) -> bool:
    """Hold for false, 0 and empty values."""
    return not setting.value


def below(bound: float) -> Condition:
    """Return the condition that a number is less than ``bound``."""
    return lambda setting: 0 <= setting.number < bound


def both(first: Condition, second: Condition) -> Condition:
    """Return the condition that two others hold."""
    return lambda setting: first(setting) and second(setting)


def either(first: Condition, second: Condition) -> Condition:
    """Return the condition that one of two others holds."""
    return lambda setting: first(setting) or second(setting)


def is_past(setting: Setting) -> bool:
    """Hold for a time that has passed."""
    moment = _unix_time(setting.value)
    return moment is not None and moment <= setting.context.cluster.observed_at


def is_future(setting: Setting) -> bool:
    """Hold for a time that has not come yet."""
    moment = _unix_time(setting.value)
    return moment is not None and moment > setting.context.cluster.observed_at


def _unix_time(value: object) -> float | None:
    """Return a time of a JWT or of the JetStream API in Unix seconds; ``None`` if the value is not one."""
    if isinstance(value, int):
        return value or None
    with suppress(ValueError, OverflowError):
        return datetime.fromisoformat(str(value)).timestamp()
    return None


def has_error(setting: Setting) -> bool:
    """Hold if the client has reported an error."""
    return bool(setting.context.complaint.error)


def has_error_about(words: str) -> Condition:
    """Return the condition that the client's error contains some words."""
    return lambda setting: words in setting.context.complaint.error


def has_timed_out(setting: Setting) -> bool:
    """Hold if the client's error is a timeout."""
    return re.search(r"(?i)time ?out|timed out|deadline exceeded", setting.context.complaint.error) is not None


def is_about_client(setting: Setting) -> bool:
    """Hold unless the error is a line of a server's log about a connection to another server."""
    return not is_between_servers(setting.context.complaint.error)


def has_no_error(setting: Setting) -> bool:
    """Hold if the client has reported no error."""
    return not has_error(setting)


# Users and accounts


def excludes_plain_clients(setting: Setting) -> bool:
    """Hold for connection types without STANDARD, or if the user's latest login was refused all the same."""
    peer = setting.owner.peer
    is_refused = peer is not None and peer.reason == REFUSED_LOGIN and setting.context.live.user is not None
    has_logged_in = any(login.is_passed for login in setting.context.live.logins.values())
    return "STANDARD" not in str(setting.value).upper() or (is_refused and has_logged_in)


def has_not_logged_in(setting: Setting) -> bool:
    """Hold unless the doctor could log in to the account."""
    return not any(login.is_passed for login in setting.context.live.logins.values())


def has_responses(setting: Setting) -> bool:
    """Hold for a user that may reply to requests regardless of its other permissions."""
    return setting.owner.get("resp") is not None


def excludes_address(setting: Setting) -> bool:
    """Hold for source networks, unless one contains the address of the user's latest connection."""
    peer = setting.owner.peer
    networks = setting.value.split(",") if isinstance(setting.value, str) else setting.value
    with suppress(ValueError, TypeError):
        address = ipaddress.ip_address(peer.ip if peer else "")
        return not any(address in ipaddress.ip_network(network.strip(), strict=False) for network in networks)
    return True


def address_of_client(setting: Setting) -> str:
    """Describe the address from which the user has last connected."""
    peer = setting.owner.peer
    return f"The server saw its client at {peer.ip}." if peer and peer.ip else ""


def excludes_now(setting: Setting) -> bool:
    """Hold for times of day, unless they are known to be in UTC and one contains the present moment."""
    if setting.owner.get("times_location") != "UTC":
        return True
    now = datetime.fromtimestamp(setting.context.cluster.observed_at, UTC).strftime("%H:%M:%S")
    with suppress(KeyError, TypeError):
        return not any(span["start"] <= now < span["end"] for span in setting.value)
    return True


def zone_of_times(setting: Setting) -> str:
    """Describe the time zone of a user's times of day."""
    zone = setting.owner.get("times_location")
    return f"They are in times_location = {value_words(zone)}." if zone else "They are in the server's time zone."


def is_forbidden_bearer(setting: Setting) -> bool:
    """Hold for a bearer token in an account that forbids these."""
    limits = setting.context.live.claims.get(setting.owner.account, {}).get("limits") or {}
    return bool(setting.value and limits.get("disallow_bearer"))


def connection_count(setting: Setting) -> int | None:
    """Return the client connections of an account."""
    live = setting.context.live
    is_counted = answered(live.accounts.get(setting.owner.account, {}))
    return live.connection_count(setting.owner.account) if is_counted else None


def has_no_connection_left(setting: Setting) -> bool:
    """Hold if an account has as many connections as it may."""
    return (connection_count(setting) or 0) >= setting.number


def busiest_clients(setting: Setting) -> str:
    """Name the clients with the most connections."""
    counts = Counter(peer.label for _, peer in clients_in(setting.context.live.clients))
    return " ".join(f"{count} of {label}." for label, count in counts.most_common(3))


def most_subscriptions(setting: Setting) -> str:
    """Name the client that has the most subscriptions."""
    peers = [peer for _, peer in clients_in(setting.context.live.clients) if peer.subscriptions]
    if not peers:
        return ""
    peer = max(peers, key=lambda peer: peer.subscriptions)
    return f"The most has {peer.label}: {peer.subscriptions:,}."


# Storage


def _streams_of_limit(setting: Setting) -> list[Stream]:
    """Return the streams that count towards the JetStream limits of an account, or of one of its tiers."""
    tier = re.search(r"\.R(\d)\.$", setting.owner.prefix)
    streams = [stream for stream in setting.context.cluster.streams if stream.account == setting.owner.account]
    return [stream for stream in streams if not tier or stream.config.num_replicas == int(tier[1])]


def stream_count(setting: Setting) -> int | None:
    """Return the number of streams that count towards a limit."""
    return None if gaps_in_streams(setting.context) else len(_streams_of_limit(setting))


def consumer_count(setting: Setting) -> int | None:
    """Return the number of consumers of the request's stream. Each limit of consumers is one for a stream."""
    state = retention.led_state(setting.context.stream)
    return state.consumers if state else None


def names_of_consumers(setting: Setting) -> str:
    """Describe the consumers of the request's stream."""
    context = setting.context
    if context.stream is None or not consumer_count(setting):
        return ""
    names = first_few((consumer.name for consumer in items_of(consumers_of(context))), 3)
    return f"Its consumers: {names or consumer_count_words(context.cluster, context.stream)}."


def _taken_bytes(setting: Setting) -> Iterator[tuple[int, str]]:
    """Yield the bytes that each stream takes of a storage limit, with its name and the way in which it does."""
    is_tier = "tiered_limits" in setting.owner.prefix
    for stream in _streams_of_limit(setting):
        if stream.config.is_file != ("disk" in setting.field.name):
            continue
        stored = stream.state.stored_bytes if stream.state else 0
        reserved = retention.number(stream.config, "max_bytes")
        # the limit of a tier is for one replica
        size = max(stored, reserved) * (1 if is_tier else stream.config.num_replicas)
        if size:
            yield size, f"{stream.name} ({size_words(size)} {'reserved' if reserved > stored else 'used'})"


def account_bytes(setting: Setting) -> int | None:
    """Return the bytes that the streams of an account use or reserve."""
    if gaps_in_streams(setting.context):
        return None
    replicas, size = _requested_bytes(setting)
    requested = size if "tiered_limits" in setting.owner.prefix else size * replicas
    return requested + sum(size for size, _ in _taken_bytes(setting))


def _requested_bytes(setting: Setting) -> tuple[int, int]:
    """Return the replicas and the max_bytes of a new stream that the client was seen to declare."""
    declaration = declaration_in(setting.context)
    if declaration is None or not declaration.is_of_stream or setting.context.stream is not None:
        return 0, 0
    replicas = declaration.config.get("num_replicas")
    size = declaration.config.get("max_bytes")
    return max(1, replicas) if isinstance(replicas, int) else 1, max(0, size) if isinstance(size, int) else 0


def largest_streams(setting: Setting) -> str:
    """Name the streams that take the most of a storage limit."""
    names = [name for _, name in sorted(_taken_bytes(setting), reverse=True)]
    largest = f"The largest: {first_few(names, 2)}. " if names else ""
    return largest + requested_size(setting)


def requested_size(setting: Setting) -> str:
    """Describe the size that the client's declaration reserves."""
    _, size = _requested_bytes(setting)
    return f"The client's declaration has max_bytes = {size_words(size)}." if size else ""


def is_storage_in_question(setting: Setting) -> bool:
    """Hold for a limit of the kind of storage that the request uses. Without a stream, the error decides."""
    is_of_disk = "disk" in setting.field.name
    declaration = declaration_in(setting.context)
    if declaration is not None and declaration.is_of_stream:
        return is_of_disk == (declaration.config.get("storage") != "memory")
    if setting.context.stream is not None:
        return is_of_disk == setting.context.stream.config.is_file
    is_memory_error = re.search(r"(?i)memory|\b10028\b", setting.context.complaint.error) is not None
    # the error for a stream that is too large is the same for both kinds
    return is_of_disk != is_memory_error or setting.field.name.endswith("stream_bytes")


def lacks_storage_of_stream(setting: Setting) -> bool:
    """Hold for a limit of 0 for the kind of storage that the request's stream has, or for both kinds."""
    stream = setting.context.stream
    has_neither = not setting.owner.get("disk_storage") and not setting.owner.get("mem_storage")
    is_of_stream = stream is not None and stream.config.is_file == ("disk" in setting.field.name)
    is_first = stream is None and "disk" in setting.field.name
    return setting.number == 0 and (is_of_stream or (has_neither and is_first))


def lacks_tier(setting: Setting) -> bool:
    """Hold for tiers without one for the replicas of the request's stream."""
    stream = setting.context.stream
    return stream is not None and f"R{stream.config.num_replicas}" not in setting.value


def server_bytes(setting: Setting) -> int | None:
    """Return the bytes that the streams on a server use or reserve."""
    jetstream = node_of(setting.context.cluster, setting.owner.node).jetstream
    if not isinstance(jetstream, Seen):
        return None
    _, requested = _requested_bytes(setting)
    if setting.field.name.endswith("max_file"):
        return requested + max(jetstream.value.reserved_storage, jetstream.value.storage)
    return requested + max(jetstream.value.reserved_memory, jetstream.value.memory)


def replicated_assets(setting: Setting) -> int | None:
    """Return the streams and consumers with several replicas on a server."""
    server = node_of(setting.context.cluster, setting.owner.node).server
    return server.value.ha_assets if isinstance(server, Seen) else None


def server_connections(setting: Setting) -> int | None:
    """Return the client connections of a server."""
    server = node_of(setting.context.cluster, setting.owner.node).server
    return server.value.connections if isinstance(server, Seen) else None


def client_address(setting: Setting) -> str:
    """Name the addresses of the client ports that have the same value."""
    nodes = setting.context.cluster.nodes
    alike = [node for node in nodes if isinstance(node.greeting, Seen)]
    urls = [node.client_url for node in alike if node.greeting.get().tls_required == setting.value]
    return f"The client ports: {first_few(filter(None, urls), 3)}."


# Subjects


def _queue_name_bytes(setting: Setting) -> int:
    """Estimate the bytes of the names of all queue groups on the request's subject, on the server that has most."""
    sizes = [0]
    for hop in setting.context.live.hops:
        for _, response in answered(hop.subscriptions):
            listed = response.subscriptions_list
            names = {subscription.qgroup for subscription in listed} - {""}
            # a server lists only the first page
            sizes.append(sum(len(name) + 1 for name in names) * max(response.total, len(listed)) // max(1, len(listed)))
    return max(sizes)


def overflows_route_line(setting: Setting) -> bool:
    """Hold if the queue groups of the subject do not fit into a line on a route, and a server has logged that."""
    warnings = chain.from_iterable(setting.context.live.warnings.values())
    is_logged = any(is_between_servers(line) and "control line" in line for line in warnings)
    return is_logged and _queue_name_bytes(setting) > _ROUTE_LINE_FACTOR * setting.number


def queue_groups(setting: Setting) -> str:
    """Describe the queue groups of the request's subject, if they are too many for a route."""
    if not overflows_route_line(setting):
        return ""
    subscribers = Counter[str]()
    for hop in setting.context.live.hops:
        subscribers.update({peer.label: peer.subscriptions for _, peer in clients_in(hop.clients)})
    culprits = [f" {label} has {plural(count, 'subscription')}." for label, count in subscribers.most_common(1)]
    size = size_words(_queue_name_bytes(setting))
    return f"The names of its queue groups take about {size}.{''.join(culprits)}"


def _repliers(setting: Setting) -> tuple[int, bool]:
    """Return how many subscribers get each request to an export, and whether one sends several messages for each."""
    hop = setting.owner.hop
    if hop is None:
        return 0, False
    peers = {(node, peer.cid): peer for node, peer in clients_in(hop.clients)}
    groups: set[object] = set()
    for node, subscription in subscriptions_in(hop.subscriptions):
        if (node, subscription.cid) in peers:
            # a queue group gets each request once
            groups.add(subscription.qgroup or (node, subscription.cid))
    return len(groups), any(peer.in_msgs >= 2 * peer.out_msgs > 0 for peer in peers.values())


def has_several_replies(setting: Setting) -> bool:
    """Hold if an exported service has several subscribers, or one that sends more messages than it receives."""
    count, sends_several = _repliers(setting)
    return count > 1 or sends_several


def replies_of_service(setting: Setting) -> str:
    """Describe the signs that a request to an exported service gets several replies."""
    count, sends_several = _repliers(setting)
    if count > 1:
        return f"{count} subscribers get each request."
    return "Its subscriber sends at least twice as many messages as it receives." if sends_several else ""


def passes_one_reply(setting: Setting) -> bool:
    """Hold for the response type of an export that carries the client's own requests, and only one reply to each."""
    return setting.value == "Singleton" and not setting.context.complaint.stream


def _is_dead_end(setting: Setting, subject: str) -> bool:
    """Tell whether the request cannot work if it arrives on a subject."""
    context = setting.context
    mapped = setting.owner.mapped
    if mapped is None:
        return False
    # libraries expect the subjects of the API, of buckets and of replies as they are
    if mapped.subject.startswith(("$JS.API.", "$JS.ACK.", "$KV.", "$O.", "_INBOX.")):
        return subject != mapped.subject
    if context.stream is not None and setting.owner.account == context.stream.account:
        return not takes_subject(context.stream, subject)
    hops = [hop for hop in context.live.hops if (hop.account, hop.subject) == (setting.owner.account, subject)]
    return any(answered(hop.subscriptions) and not subscriptions_in(hop.subscriptions) for hop in hops)


def applies_here(setting: Setting) -> bool:
    """Hold for the destination of a mapping, unless it is for another cluster."""
    return not _is_foreign(setting, setting.owner.get("cluster"))


def leads_nowhere(setting: Setting) -> bool:
    """Hold for the destination of a mapping on which the request cannot work."""
    mapped = setting.owner.mapped
    if mapped is None:
        return False
    destination = apply_mapping(mapped.subject, mapped.source, str(setting.value))
    return "*" not in destination and _is_dead_end(setting, destination)


def _weight_of_rest(mapped: MappedSubject) -> int:
    """Return the percentage of the messages for which a mapping has no destination."""
    return max(0, 100 - sum(destination.weight or 100 for destination in mapped.destinations))


def _drops_rest(mapped: MappedSubject) -> bool:
    """Tell whether a mapping drops the rest. That needs its own subject as a destination; otherwise the rest stays."""
    return any(destination.subject == mapped.source for destination in mapped.destinations)


def loses_rest(setting: Setting) -> bool:
    """Hold if the weights of a mapping add up to less than 100, and the other messages are lost."""
    mapped = setting.owner.mapped
    if mapped is None or not _weight_of_rest(mapped):
        return False
    return _drops_rest(mapped) or _is_dead_end(setting, mapped.subject)


def rest_of_mapping(setting: Setting) -> str:
    """Describe the messages for which a mapping has no destination."""
    mapped = setting.owner.mapped
    if mapped is None or not _weight_of_rest(mapped):
        return ""
    fate = "are dropped" if _drops_rest(mapped) else "keep their subject"
    return f"By the weight of its destinations, {_weight_of_rest(mapped)} % of the messages {fate}."


def misses_mapping(setting: Setting) -> bool:
    """Hold if the request cannot work on the subject that it has without a mapping."""
    mapped = setting.owner.mapped
    return mapped is not None and _is_dead_end(setting, mapped.subject)


# Streams


def _state(setting: Setting) -> StreamState | None:
    return retention.led_state(setting.owner.stream)


def is_bucket(setting: Setting) -> bool:
    """Hold for a key-value bucket or an object store."""
    stream = setting.owner.stream
    return stream is not None and stream.name.startswith(("KV_", "OBJ_"))


def is_not_found(setting: Setting) -> bool:
    """Hold if the client's error is that a message or a key was not found."""
    return NO_MESSAGE in setting.context.error.codes


def _untaken_subjects(setting: Setting) -> list[str]:
    """Return the subjects that the client writes, after mappings and imports, and that its stream does not take."""
    context = setting.context
    stream = setting.owner.stream
    if stream is None or stream is not context.stream or stream.config.mirror or stream.config.sources:
        return []
    subjects = written_subjects(context.complaint)
    if context.complaint.subject and any(takes_subject(stream, hop.subject) for hop in context.live.hops):
        return []
    # without a key, any subject of the bucket will do
    if subjects and not (context.complaint.subject or context.complaint.entry):
        subjects = (Bucket(stream.name).prefix() + ">",)
    return [subject for subject in subjects if not takes_subject(stream, subject)]


def lacks_subject(setting: Setting) -> bool:
    """Hold if a stream does not take a subject that the client writes."""
    return bool(_untaken_subjects(setting))


def untaken_subject(setting: Setting) -> str:
    """Name the subject that the client writes."""
    return f"It does not take {first_few(_untaken_subjects(setting), 1)}, the subject of the client."


def drops_unread(setting: Setting) -> bool:
    """Hold for a retention that removes messages which the client expects to find later."""
    state = _state(setting)
    has_no_interest = setting.value == "interest" and state is not None and not state.consumers
    is_origin = setting.owner.stream is not setting.context.stream
    return has_no_interest or is_origin or is_bucket(setting) or is_not_found(setting)


def consumers_of_queue(setting: Setting) -> str:
    """Describe an interest stream without consumers."""
    state = _state(setting)
    if setting.value == "interest" and state is not None and not state.consumers:
        return "It has interest retention and no consumer, so it drops each message."
    return ""


def has_removed(setting: Setting) -> bool:
    """Hold if a stream has fewer messages than it has stored."""
    state = _state(setting)
    first_sequence = retention.number(state.config, "first_seq") if state else 0
    return state is not None and state.last_sequence - max(0, first_sequence - 1) > state.messages


def removed_messages(setting: Setting) -> str:
    """Describe how many of its messages a stream still has."""
    state = _state(setting)
    if state is None or not has_removed(setting):
        return ""
    return f"It has {plural(state.messages, 'message')}, and its last sequence is {state.last_sequence:,}."


def expires_too_soon(setting: Setting) -> bool:
    """Hold if max_age is short, has emptied the stream, or can have removed a message that was not found."""
    state = _state(setting)
    if state is None or not has_removed(setting):
        return False
    # a queue is normally empty, and an expiry does not explain a transient error such as a timeout
    is_emptied = not state.messages and not retention.removes_acknowledged(state.config)
    is_explained = is_emptied and not setting.context.error.is_transient
    return setting.number <= _SHORT_LIFETIME or is_explained or is_not_found(setting)


def pushes_out(setting: Setting) -> bool:
    """Hold if a stream at this limit removes old messages that a client can still expect."""
    state = _state(setting)
    if state is None or retention.refuses_when_full(state.config) or not has_removed(setting):
        return False
    is_tiny = state.messages <= 1
    is_reached = retention.reached_limit(state) == setting.field.name or not state.messages
    return is_reached and (is_tiny or is_bucket(setting) or is_not_found(setting))


def unfits_bucket(setting: Setting) -> bool:
    """Hold if max_msgs_per_subject is none in a key-value bucket, or limits the chunks of an object."""
    stream = setting.owner.stream
    name = stream.name if stream else ""
    return setting.number < 1 if name.startswith("KV_") else name.startswith("OBJ_") and setting.number > 0


def limits_subjects(setting: Setting) -> bool:
    """Hold if max_msgs_per_subject is a limit that the client does not know as the history of its bucket."""
    return unfits_bucket(setting) or (is_positive(setting) and not is_bucket(setting))


def renames_subject(setting: Setting) -> bool:
    """Hold if a stream stores its messages under other subjects than it takes."""
    stream = setting.owner.stream
    if stream is None:
        return False
    stored = stored_subjects(stream.config) or ()
    subjects = written_subjects(setting.context.complaint) or own_subjects(stream.config)
    return bool(stored) and not all(any_overlap((subject,), stored) for subject in subjects)


def gets_directly(setting: Setting) -> bool:
    """Hold if the subject or the error of the complaint is that of a direct get."""
    complaint = setting.context.complaint
    return ".DIRECT.GET." in f"{complaint.subject} {complaint.error}".upper()


def may_get_directly(setting: Setting) -> bool:
    """Hold if a read of a key has had no responders."""
    return bool(setting.context.complaint.entry) and setting.context.error.first_link == "subscriber"


def exceeds_nodes(setting: Setting) -> bool:
    """Hold for more replicas than the cluster has nodes."""
    return setting.number > setting.context.cluster.size > 0


def size_of_cluster(setting: Setting) -> str:
    """Describe the number of nodes."""
    return f"The cluster has {plural(setting.context.cluster.size, 'node')}."


def is_other_cluster(setting: Setting) -> bool:
    """Hold for the name of a cluster that no server has."""
    return _is_foreign(setting, setting.value)


def _is_foreign(setting: Setting, cluster_name: object) -> bool:
    servers = [node.server.value for node in setting.context.cluster.nodes if isinstance(node.server, Seen)]
    return bool(cluster_name and servers) and all(server.cluster_name != cluster_name for server in servers)


def lacks_tagged_nodes(setting: Setting) -> bool:
    """Hold for placement tags that fewer servers have than the stream has replicas."""
    if not isinstance(setting.value, list):
        return False
    wanted = {str(tag).lower() for tag in setting.value}
    servers = [node.server.value for node in setting.context.cluster.nodes if isinstance(node.server, Seen)]
    tagged = [server for server in servers if server.tags is None or wanted.issubset(server.tags)]
    replicas = setting.owner.get("num_replicas")
    return len(tagged) < (replicas if isinstance(replicas, int) else 1) <= len(servers)


# Consumers, mirrors and sources


def _filters(setting: Setting) -> list[str]:
    """Return the subject filters in a setting, which can be one, a list, or a list of transforms."""
    parts = setting.value if isinstance(setting.value, list) else [setting.value]
    return [str(part.get("src") or ">") if isinstance(part, dict) else str(part) for part in parts]


def selects_no_subject(setting: Setting) -> bool:
    """Hold for filters that match no subject under which their stream stores messages."""
    stream = setting.owner.stream
    stored = stored_subjects(stream.config) if stream else None
    if stored is None:
        return False
    return not any_overlap(_filters(setting), stored)


def subjects_of_stream(setting: Setting) -> str:
    """Name the subjects under which the stream stores messages."""
    stream = setting.owner.stream
    stored = stored_subjects(stream.config) if stream else None
    if stream is None or stored is None:
        return ""
    transform = retention.setting(stream.config, "subject_transform.dest")
    reason = f", because of its subject_transform.dest = {transform}" if transform else ""
    return f"The subjects in stream {stream.name} are {first_few(stored, 3)}{reason}."


def _taken_messages(setting: Setting) -> int | None:
    """Return how many messages a consumer has selected, or a mirror has copied; ``None`` if that is unknown."""
    consumer = setting.owner.consumer
    if consumer is not None:
        delivered = consumer.delivered.get("consumer_seq")
        return None if consumer.is_of_follower or delivered is None else delivered + consumer.num_pending
    copy = retention.led_state(setting.context.stream)
    return copy.messages if copy and setting.owner.stream is not setting.context.stream else None


def skips_messages(setting: Setting) -> bool:
    """Hold if a consumer or a copy has none of the messages of its stream, or is new and lacks some of them."""
    state = _state(setting)
    taken = _taken_messages(setting)
    if state is None or taken is None or taken >= state.messages:
        return False
    consumer = setting.owner.consumer
    copy = retention.led_state(setting.context.stream)
    created_at = consumer.created.timestamp() if consumer and consumer.created else 0.0
    if consumer is None and copy is not None:
        created_at = copy.created_at
    return not taken or setting.context.cluster.observed_at - created_at < RECENT_SECONDS


def skips_all_messages(setting: Setting) -> bool:
    """Hold if a consumer or a copy has none of the messages of its stream."""
    return skips_messages(setting) and not _taken_messages(setting)


def skipped_messages(setting: Setting) -> str:
    """Compare the messages of a consumer or a copy with those of its stream."""
    state = _state(setting)
    taken = _taken_messages(setting)
    if state is None or taken is None or taken >= state.messages:
        return ""
    return f"It has {taken:,} of the {plural(state.messages, 'message')} in stream {state.config.name}."


def is_beyond_stream(setting: Setting) -> bool:
    """Hold for a start sequence that is later than the next message of the stream."""
    state = _state(setting)
    return state is not None and setting.number > state.last_sequence + 1


def is_named(setting: Setting) -> bool:
    """Hold for an owner that the complaint names."""
    return setting.owner.involvement is Involvement.CERTAIN and not setting.owner.is_request


def is_in_question(setting: Setting) -> bool:
    """Hold for an owner that the complaint names, and after an error for any: healthy watchers skip messages too."""
    return is_named(setting) or has_error(setting)


def is_existing(setting: Setting) -> bool:
    """Hold for a consumer that exists, other than the one that the client requests."""
    consumer = setting.owner.consumer
    return consumer is not None and consumer.name != setting.context.complaint.consumer


def filters_of_consumer(setting: Setting) -> str:
    """Name the several filters of a consumer."""
    filters = setting.owner.get("filter_subjects")
    return f"It has filter_subjects = {value_words(filters)}." if filters else ""


def ignores_acknowledgements(setting: Setting) -> bool:
    """Hold for a consumer with the ack_policy none."""
    return setting.owner.get("ack_policy") in {None, "none"}


def needs_acknowledgements(setting: Setting) -> bool:
    """Hold for a consumer that waits for acknowledgements."""
    return not ignores_acknowledgements(setting)


def has_backlog(setting: Setting) -> bool:
    """Hold for a consumer with messages that it has not delivered."""
    consumer = setting.owner.consumer
    return consumer is not None and not consumer.is_of_follower and consumer.num_pending > 0


def is_unbound(setting: Setting) -> bool:
    """Hold for a push consumer without a subscriber."""
    consumer = setting.owner.consumer
    return consumer is not None and not consumer.is_of_follower and not consumer.push_bound


def is_push_in_conflict(setting: Setting) -> bool:
    """Hold for a push consumer, and for a pull consumer if the error is that it is one."""
    error = setting.context.complaint.error
    if re.search(r"(?i)already bound|duplicate subscription", error):
        return bool(clients_in(setting.context.live.readers)) or bool(setting.value and not is_unbound(setting))
    return bool(setting.value) or re.search(r"(?i)pull based|must use pull|not a push", error) is not None


def readers(setting: Setting) -> str:
    """Name the clients of a push consumer."""
    labels = [peer.label for _, peer in clients_in(setting.context.live.readers)]
    return f"It is read by {first_few(labels, 2)}." if labels else ""


def waits_for_acknowledgements(setting: Setting) -> bool:
    """Hold if a consumer has further messages, and as many unacknowledged ones as it allows."""
    consumer = setting.owner.consumer
    return consumer is not None and has_backlog(setting) and consumer.num_ack_pending >= setting.number


def has_redelivered(setting: Setting) -> bool:
    """Hold for a consumer that has delivered some of its unacknowledged messages again."""
    consumer = setting.owner.consumer
    return consumer is not None and consumer.num_redelivered > 0


def redeliveries(setting: Setting) -> str:
    """Describe the messages that a consumer has delivered again."""
    consumer = setting.owner.consumer
    if consumer is None or not consumer.num_redelivered:
        return ""
    return f"It has redelivered {plural(consumer.num_redelivered, 'message')}."


def has_given_up(setting: Setting) -> bool:
    """Hold if a consumer has used up the deliveries of a message. That counts as redelivered, but not as pending."""
    consumer = setting.owner.consumer
    return consumer is not None and consumer.num_redelivered > consumer.num_ack_pending


def is_consumer_missing(setting: Setting) -> bool:
    """Hold if the complaint names a consumer that the stream does not have."""
    name = setting.context.complaint.consumer
    return bool(name) and all(consumer.name != name for consumer in items_of(consumers_of(setting.context)))


def starts_early(setting: Setting) -> bool:
    """Hold for a backoff whose first wait is less than a second."""
    waits = setting.value if isinstance(setting.value, list) else []
    return bool(waits) and isinstance(waits[0], int) and waits[0] < NANOSECONDS


# The client's messages


def _writes(setting: Setting) -> list[Write]:
    listened = setting.context.live.listened
    return [write for write in listened.writes if setting.field.name in write.headers] if listened else []


def _duplicate_count(setting: Setting) -> int:
    """Count the writes that were seen to get the response "duplicate", or that repeat the ID of an earlier one."""
    writes = _writes(setting)
    if any(write.response for write in writes):
        return sum(1 for write in writes if write.response == DUPLICATE)
    return len(writes) - len({write.headers[setting.field.name] for write in writes})


def has_only_duplicates(setting: Setting) -> bool:
    """Hold if each response to a write with an ID was "duplicate"."""
    return {write.response for write in _writes(setting)} - {""} == {DUPLICATE}


def has_duplicates(setting: Setting) -> bool:
    """Hold if at least half of the writes with an ID are duplicates, or the stream stored none of them."""
    is_unanswered = not any(write.response for write in _writes(setting))
    has_stored_none = is_unanswered and has_no_error(setting) and stored_while_listening(setting.context) == 0
    return 2 * _duplicate_count(setting) >= len(_writes(setting)) or has_stored_none


def duplicates(setting: Setting) -> str:
    """Describe the writes that were duplicates, and the stream's window for them."""
    writes = _writes(setting)
    stream = setting.context.stream
    if not writes or stream is None:
        return ""
    window = value_words(retention.number(stream.config, "duplicate_window"), Unit.NANOSECONDS)
    if any(write.response for write in writes):
        seen = f"{_duplicate_count(setting)} of {plural(len(writes), 'write')} got the response duplicate."
    else:
        seen = f"{_duplicate_count(setting)} of {plural(len(writes), 'write')} repeated the ID of an earlier one."
    return f"{seen} Stream {stream.name} has duplicate_window = {window}."


def rolls_up_stream(setting: Setting) -> bool:
    """Hold for a rollup that removes all other messages of the stream."""
    return str(setting.value).lower() == "all"


def is_short_ttl(setting: Setting) -> bool:
    """Hold for a TTL of a few seconds."""
    return 0 < ttl_seconds(str(setting.value)) <= _SHORT_LIFETIME / NANOSECONDS
