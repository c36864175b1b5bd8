"""Conditions and evidence for the settings of a stream."""

from __future__ import annotations

import re
from typing import Final

from symphony_doctor.diagnosis.why.complaint import Complaint, takes_subject
from symphony_doctor.diagnosis.why.consumers import consumers_of
from symphony_doctor.diagnosis.why.context import RequestContext
from symphony_doctor.diagnosis.why.operations import NO_MESSAGE, written_subjects
from symphony_doctor.diagnosis.why.paths import origins_of
from symphony_doctor.diagnosis.why.settings.conditions.values import is_positive
from symphony_doctor.diagnosis.why.settings.model import RequestSetting, ValueUnit
from symphony_doctor.diagnosis.why.sharing import origin_stream
from symphony_doctor.formats.nats.buckets import Bucket
from symphony_doctor.model import retention
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.subjects import any_overlap, own_subjects, stored_subjects
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import first_few, plural

_RECORD_OVERHEAD_BYTES: Final = 100
_FEW_MESSAGES: Final = 10
_LARGE_MESSAGE_BYTES: Final = 64 * 1024

SHORT_LIFETIME: Final = 5 * NANOSECONDS
"""A max_age within which a client can hardly read what another has written."""


def state_of(setting: RequestSetting) -> StreamState | None:
    """Return the state of the stream of a setting's owner, if its leader has reported it."""
    return retention.led_state(setting.owner.stream)


def is_bucket(setting: RequestSetting) -> bool:
    """Tell whether the setting's stream is a key-value bucket or an object store."""
    stream = setting.owner.stream
    return stream is not None and stream.name.startswith(("KV_", "OBJ_"))


def is_not_found(setting: RequestSetting) -> bool:
    """Tell whether the client's error is that a message or a key was not found."""
    return NO_MESSAGE in setting.context.error.codes


def _untaken_subjects(setting: RequestSetting) -> list[str]:
    """Return the subjects that the client writes, and that the request's stream does not listen on.

    The list is empty if the setting belongs to another stream, or to a stream that copies its messages from others. It
    is also empty if a mapping or an import leads the client's subject to one that the stream takes.
    """
    context = setting.context
    stream = setting.owner.stream
    if stream is None or stream is not context.stream or stream.config.mirror or stream.config.sources:
        return []
    if context.complaint.subject and any(takes_subject(stream, hop.subject) for hop in context.live.hops):
        return []
    return [subject for subject in _subjects_to_take(context.complaint, stream) if not takes_subject(stream, subject)]


def _subjects_to_take(complaint: Complaint, stream: Stream) -> tuple[str, ...]:
    """Return the subjects on which a stream must listen to get the client's writes.

    If the complaint names only a bucket, and no subject or key, any subject of that bucket is enough.
    """
    subjects = written_subjects(complaint)
    if subjects and not (complaint.subject or complaint.entry):
        return (Bucket(stream.name).prefix() + ">",)
    return subjects


def lacks_subject(setting: RequestSetting) -> bool:
    """Tell whether a stream does not take a subject that the client writes."""
    return bool(_untaken_subjects(setting))


def untaken_subject(setting: RequestSetting) -> str:
    """Name the subject that the client writes."""
    return f"It does not take {first_few(_untaken_subjects(setting), 1)}, the subject of the client."


def drops_unread(setting: RequestSetting) -> bool:
    """Tell whether a stream's retention removes messages which the client expects to find later."""
    state = state_of(setting)
    has_no_interest = setting.value == "interest" and state is not None and not state.consumers
    is_origin = setting.owner.stream is not setting.context.stream
    return has_no_interest or is_origin or is_bucket(setting) or is_not_found(setting)


def consumers_of_queue(setting: RequestSetting) -> str:
    """Describe an interest stream without consumers."""
    state = state_of(setting)
    if setting.value == "interest" and state is not None and not state.consumers:
        return "It has interest retention and no consumer, so it drops each message."
    return ""


def has_removed(setting: RequestSetting) -> bool:
    """Tell whether a stream has fewer messages than it has stored."""
    state = state_of(setting)
    first_sequence = retention.number(state.config, "first_seq") if state else 0
    return state is not None and state.last_sequence - max(0, first_sequence - 1) > state.messages


def removed_messages(setting: RequestSetting) -> str:
    """Describe how many of its messages a stream still has."""
    state = state_of(setting)
    if state is None or not has_removed(setting):
        return ""
    return f"It has {plural(state.messages, 'message')}, and its last sequence is {state.last_sequence:,}."


def expires_too_soon(setting: RequestSetting) -> bool:
    """Tell whether max_age is short, has emptied the stream, or can have removed a message that was not found."""
    state = state_of(setting)
    if state is None or not has_removed(setting):
        return False
    if setting.context.cluster.observed_at - state.created_at < setting.number / NANOSECONDS:
        return False
    # a queue is normally empty, and an expiry does not explain a transient error such as a timeout
    is_emptied = not state.messages and not retention.removes_acknowledged(state.config)
    is_explained = is_emptied and not setting.context.error.is_transient
    return setting.number <= SHORT_LIFETIME or is_explained or is_not_found(setting)


def pushes_out(setting: RequestSetting) -> bool:
    """Tell whether a stream is at this limit, max_msgs or max_bytes, and has removed messages that a client expects.

    Removing old messages is normal. It is suspect only if hardly any remain, if the stream is a bucket, or if the
    client's error is "not found".
    """
    state = state_of(setting)
    if state is None or not has_removed(setting):
        return False
    # A stream that refuses new messages when it is full removes old ones only if its limit was lowered. So the limit
    # is suspected only if the client misses a message.
    if retention.refuses_when_full(state.config) and not is_not_found(setting):
        return False
    if not _is_at_this_limit(setting, state):
        return False
    return _has_hardly_any_messages(setting, state) or is_bucket(setting) or is_not_found(setting)


def _is_at_this_limit(setting: RequestSetting, state: StreamState) -> bool:
    """Tell whether a stream has reached the limit of a setting, or is empty because its max_bytes fits no message.

    A stream removes a message at once if that is larger than its max_bytes.
    """
    fits_no_message = (
        not state.messages and setting.field.unit is ValueUnit.BYTES and setting.number < _LARGE_MESSAGE_BYTES
    )
    return retention.reached_limit(state) == setting.field.name or fits_no_message


def _has_hardly_any_messages(setting: RequestSetting, state: StreamState) -> bool:
    """Tell whether a stream has at most one message, or only a few while the complaint is about a consumer."""
    has_few_for_consumer = bool(setting.context.complaint.consumer) and state.messages < _FEW_MESSAGES
    return state.messages <= 1 or has_few_for_consumer


def unfits_bucket(setting: RequestSetting) -> bool:
    """Tell whether max_msgs_per_subject is unlimited in a key-value bucket, or limits the chunks of an object."""
    stream = setting.owner.stream
    name = stream.name if stream else ""
    if name.startswith("KV_"):
        return setting.number < 1
    return name.startswith("OBJ_") and setting.number > 0


def cuts_subjects(setting: RequestSetting) -> bool:
    """Tell whether a limit for each subject has removed messages that were not found, or leaves a consumer few."""
    state = state_of(setting)
    # a queue lacks the messages that were acknowledged
    if state is None or retention.removes_acknowledged(state.config):
        return False
    leaves_few = bool(setting.context.complaint.consumer) and setting.number < _FEW_MESSAGES
    return has_removed(setting) and (is_not_found(setting) or leaves_few)


def limits_subjects(setting: RequestSetting) -> bool:
    """Tell whether max_msgs_per_subject is a limit that the client does not know as the history of its bucket."""
    return unfits_bucket(setting) or (is_positive(setting) and not is_bucket(setting))


def is_smaller_than_origin(setting: RequestSetting) -> bool:
    """Tell whether the average message in the origin of a mirror or a source is larger than a limit."""
    stream = setting.owner.stream
    for origin in origins_of(stream):
        state = retention.led_state(origin_stream(setting.context, stream, origin)) if stream else None
        # the stored size includes the subject and some overhead
        if state and state.messages and state.stored_bytes / state.messages > setting.number + _RECORD_OVERHEAD_BYTES:
            return True
    return False


def hides_messages(setting: RequestSetting) -> bool:
    """Tell whether a stream's subject transform may store messages under subjects where readers do not look for them.

    ``setting.value`` is the destination of the transform. Any transform is suspect if the stream is a bucket, or if
    the client's error is that a message or key was not found. Otherwise it is suspect if the destination is one
    fixed subject, or if the client's consumer still filters for the subjects from before the transform.
    """
    context = setting.context
    stream = setting.owner.stream
    if stream is None:
        return False
    if is_bucket(setting) or is_not_found(setting):
        return True
    # a wildcard, $1 or {{wildcard(1)}} carries a part of the original subject over
    has_placeholder = re.search(r"[*>$]|\{\{", setting.value)
    merges_all_subjects = not has_placeholder
    return merges_all_subjects or _filters_for_untransformed_subjects(context, stream)


def _filters_for_untransformed_subjects(context: RequestContext, stream: Stream) -> bool:
    """Tell whether the named consumer filters for subjects that a stream listens on, but for none that it stores.

    For example, a stream transforms ``orders.>`` to ``stored.>``, and the consumer still filters for ``orders.new``.
    """
    for consumer in items_of(consumers_of(context)):
        if consumer.name == context.complaint.consumer:
            selects_stored = any_overlap(consumer.filters, stored_subjects(stream.config) or (">",))
            return not selects_stored and any_overlap(consumer.filters, own_subjects(stream.config))
    return False


def gets_directly(setting: RequestSetting) -> bool:
    """Tell whether the subject or the error of the complaint is that of a direct get."""
    complaint = setting.context.complaint
    return ".DIRECT.GET." in f"{complaint.subject} {complaint.error}".upper()


def may_get_directly(setting: RequestSetting) -> bool:
    """Tell whether a read of a key has had no responders."""
    return bool(setting.context.complaint.entry) and setting.context.error.first_link == "subscriber"


def exceeds_nodes(setting: RequestSetting) -> bool:
    """Tell whether a stream has more replicas than the cluster has nodes."""
    return setting.number > setting.context.cluster.size > 0


def size_of_cluster(setting: RequestSetting) -> str:
    """Describe the number of nodes."""
    return f"The cluster has {plural(setting.context.cluster.size, 'node')}."


def lacks_tagged_nodes(setting: RequestSetting) -> bool:
    """Tell whether fewer servers have a stream's placement tags than the stream has replicas."""
    if not isinstance(setting.value, list):
        return False
    wanted = {str(tag).lower() for tag in setting.value}
    servers = [node.server.value for node in setting.context.cluster.nodes if isinstance(node.server, Seen)]
    tagged = [server for server in servers if server.tags is None or wanted.issubset(server.tags)]
    replicas = setting.owner.get("num_replicas")
    return len(tagged) < (replicas if isinstance(replicas, int) else 1) <= len(servers)
