"""Conditions and evidence for the settings that select and deliver the messages of a stream."""

from __future__ import annotations

import re
from typing import Final

from symphony_doctor.diagnosis.why.clients import Involvement
from symphony_doctor.diagnosis.why.consumers import consumers_of
from symphony_doctor.diagnosis.why.context import RECENT_SECONDS
from symphony_doctor.diagnosis.why.responses import clients_in
from symphony_doctor.diagnosis.why.settings.conditions.streams import is_bucket, state_of
from symphony_doctor.diagnosis.why.settings.conditions.values import has_error
from symphony_doctor.diagnosis.why.settings.model import RequestSetting, format_setting_value
from symphony_doctor.model import retention
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.subjects import any_overlap, stored_subjects
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import first_few, plural

_SMALL_BATCH: Final = 10


def _filters(setting: RequestSetting) -> list[str]:
    """Return the subject filters in a setting, which can be one, a list, or a list of transforms."""
    parts = setting.value if isinstance(setting.value, list) else [setting.value]
    return [str(part.get("src") or ">") if isinstance(part, dict) else str(part) for part in parts]


def selects_no_subject(setting: RequestSetting) -> bool:
    """Tell whether the filters match no subject under which their stream stores messages."""
    stream = setting.owner.stream
    stored = stored_subjects(stream.config) if stream else None
    if stored is None:
        return False
    return not any_overlap(_filters(setting), stored)


def subjects_of_stream(setting: RequestSetting) -> str:
    """Name the subjects under which the stream stores messages."""
    stream = setting.owner.stream
    stored = stored_subjects(stream.config) if stream else None
    if stream is None or stored is None:
        return ""
    transform = retention.setting(stream.config, "subject_transform.dest")
    reason = f", because of its subject_transform.dest = {transform}" if transform else ""
    return f"The subjects in stream {stream.name} are {first_few(stored, 3)}{reason}."


def _taken_messages(setting: RequestSetting) -> int | None:
    """Return how many messages a consumer has selected, or a mirror has copied; ``None`` if that is unknown."""
    consumer = setting.owner.consumer
    if consumer is not None:
        delivered = consumer.deliveries
        return None if consumer.is_of_follower or delivered is None else delivered + consumer.num_pending
    copy = retention.led_state(setting.context.stream)
    return copy.messages if copy and setting.owner.stream is not setting.context.stream else None


def skips_messages(setting: RequestSetting) -> bool:
    """Tell whether a consumer or a mirror seems to skip messages of the stream that it reads.

    ``taken_count`` is the number of messages that the consumer has delivered or has pending, or that the mirror has
    copied. It must be below the stream's count. For a new consumer or mirror that is enough; an older one must have
    taken no message at all.
    """
    state = state_of(setting)
    taken_count = _taken_messages(setting)
    if state is None or taken_count is None or taken_count >= state.messages:
        return False
    consumer = setting.owner.consumer
    if consumer is not None:
        created_at = consumer.created.timestamp() if consumer.created else 0.0
    else:
        mirror_state = retention.led_state(setting.context.stream)
        created_at = mirror_state.created_at if mirror_state is not None else 0.0
    is_new = setting.context.cluster.observed_at - created_at < RECENT_SECONDS
    return not taken_count or is_new


def skips_all_messages(setting: RequestSetting) -> bool:
    """Tell whether a consumer or a copy has none of the messages of its stream."""
    return skips_messages(setting) and not _taken_messages(setting)


def skipped_messages(setting: RequestSetting) -> str:
    """Compare the messages of a consumer or a copy with those of its stream."""
    state = state_of(setting)
    taken = _taken_messages(setting)
    if state is None or taken is None or taken >= state.messages:
        return ""
    return f"It has {taken:,} of the {plural(state.messages, 'message')} in stream {state.config.name}."


def is_beyond_stream(setting: RequestSetting) -> bool:
    """Tell whether a start sequence is later than the next message of the stream."""
    state = state_of(setting)
    return state is not None and setting.number > state.last_sequence + 1


def is_named(setting: RequestSetting) -> bool:
    """Tell whether the complaint names the setting's owner."""
    return setting.owner.involvement is Involvement.CERTAIN and not setting.owner.is_request


def is_in_question(setting: RequestSetting) -> bool:
    """Tell whether the complaint names the setting's owner, or has an error. Healthy watchers skip messages too."""
    return is_named(setting) or has_error(setting)


def is_existing(setting: RequestSetting) -> bool:
    """Tell whether the setting's consumer exists, and is not the one that the client requests."""
    consumer = setting.owner.consumer
    return consumer is not None and consumer.name != setting.context.complaint.consumer


def filters_of_consumer(setting: RequestSetting) -> str:
    """Name the several filters of a consumer."""
    filters = setting.owner.get("filter_subjects")
    return f"It has filter_subjects = {format_setting_value(filters)}." if filters else ""


def ignores_acknowledgements(setting: RequestSetting) -> bool:
    """Tell whether a consumer has the ack_policy none."""
    return setting.owner.get("ack_policy") in {None, "none"}


def needs_acknowledgements(setting: RequestSetting) -> bool:
    """Tell whether a consumer waits for acknowledgements."""
    return not ignores_acknowledgements(setting)


def has_backlog(setting: RequestSetting) -> bool:
    """Tell whether a consumer's leader reports messages that the consumer has not delivered."""
    consumer = setting.owner.consumer
    return consumer is not None and not consumer.is_of_follower and consumer.num_pending > 0


def is_durable_watcher(setting: RequestSetting) -> bool:
    """Tell whether a durable consumer watches a bucket: it pushes, and does not wait for acknowledgements."""
    is_watcher = is_bucket(setting) and setting.owner.get("deliver_subject") and ignores_acknowledgements(setting)
    return bool(setting.value and is_watcher)


def is_unbound(setting: RequestSetting) -> bool:
    """Tell whether a push consumer's leader reports that it has no subscriber."""
    consumer = setting.owner.consumer
    return consumer is not None and not consumer.is_of_follower and not consumer.push_bound


def is_push_in_conflict(setting: RequestSetting) -> bool:
    """Tell whether a consumer's deliver_subject, or the lack of one, conflicts with what the client tries.

    After an error that it is already bound, a push consumer must have a subscriber. Otherwise any push consumer is
    in conflict, and a pull consumer if the error is that it is one.
    """
    error = setting.context.complaint.error
    if re.search(r"(?i)already bound|duplicate subscription", error):
        return bool(clients_in(setting.context.live.readers)) or bool(setting.value and not is_unbound(setting))
    return bool(setting.value) or re.search(r"(?i)pull based|must use pull|not a push", error) is not None


def readers(setting: RequestSetting) -> str:
    """Name the clients of a push consumer."""
    labels = [peer.label for _, peer in clients_in(setting.context.live.readers)]
    return f"It is read by {first_few(labels, 2)}." if labels else ""


def waits_for_acknowledgements(setting: RequestSetting) -> bool:
    """Tell whether a consumer has further messages, and as many unacknowledged ones as it allows."""
    consumer = setting.owner.consumer
    return consumer is not None and has_backlog(setting) and consumer.num_ack_pending >= setting.number


def has_too_many_pulls(setting: RequestSetting) -> bool:
    """Tell whether a consumer has as many waiting pulls as it allows, or had while more came during `--listen`."""
    consumer = setting.owner.consumer
    listened = setting.context.live.listened
    if consumer is None:
        return False
    watched = listened.consumers.get(consumer.name) if listened else None
    # with max_waiting = 1, a single healthy client reaches the limit
    return 1 < setting.number <= consumer.num_waiting or bool(watched and watched.was_full and watched.pulls)


def limits_waiting_consumer(setting: RequestSetting) -> bool:
    """Tell whether the named consumer has this small max_batch, a backlog, and no waiting pull."""
    for consumer in items_of(consumers_of(setting.context)):
        if consumer.name == setting.context.complaint.consumer and consumer.config.get("max_batch") == setting.value:
            return bool(consumer.num_pending) and not consumer.num_waiting and setting.number < _SMALL_BATCH
    return False


def cuts_batches(setting: RequestSetting) -> bool:
    """Tell whether a consumer has a backlog, no waiting pull, and a max_ack_pending below a small batch."""
    consumer = setting.owner.consumer
    is_idle = consumer is not None and not (consumer.num_waiting or consumer.push_bound)
    return is_idle and has_backlog(setting) and setting.number < _SMALL_BATCH


def has_redelivered(setting: RequestSetting) -> bool:
    """Tell whether a consumer has delivered some of its unacknowledged messages again."""
    consumer = setting.owner.consumer
    return consumer is not None and consumer.num_redelivered > 0


def redeliveries(setting: RequestSetting) -> str:
    """Describe the messages that a consumer has delivered again."""
    consumer = setting.owner.consumer
    if consumer is None or not consumer.num_redelivered:
        return ""
    return f"It has redelivered {plural(consumer.num_redelivered, 'message')}."


def has_given_up(setting: RequestSetting) -> bool:
    """Tell whether a consumer has used up the deliveries of a message, and so has given it up."""
    consumer = setting.owner.consumer
    return consumer is not None and consumer.has_given_up


def is_consumer_missing(setting: RequestSetting) -> bool:
    """Tell whether the complaint names a consumer that the stream does not have."""
    name = setting.context.complaint.consumer
    return bool(name) and all(consumer.name != name for consumer in items_of(consumers_of(setting.context)))


def starts_early(setting: RequestSetting) -> bool:
    """Tell whether the first wait of a backoff is less than a second."""
    waits = setting.value if isinstance(setting.value, list) else []
    return bool(waits) and isinstance(waits[0], int) and waits[0] < NANOSECONDS
