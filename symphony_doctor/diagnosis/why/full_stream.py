"""Describes the data that fills a stream that refuses messages, and chooses the remedy for that."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.diagnosis.why.consumers import consumers_of
from symphony_doctor.diagnosis.why.contents_inquiry import limit_of_subjects, reached_limit
from symphony_doctor.diagnosis.why.context import Note, RequestContext, fault_note, unseen_note
from symphony_doctor.diagnosis.why.entry_names import has_wildcard, name_in
from symphony_doctor.diagnosis.why.responses import ConsumerState
from symphony_doctor.diagnosis.why.settings.table import kinds_that_cause
from symphony_doctor.diagnosis.why.stored import Contents, EntryOperation
from symphony_doctor.formats.nats.buckets import is_chunk_subject
from symphony_doctor.model import retention
from symphony_doctor.model.command import doctor_command, shell_line
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.jetstream import StreamState, own_name
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.subjects import covers
from symphony_doctor.model.words import cut_middle, first_few, plural
from symphony_doctor.output.reports._words import duration

_NOTABLE_SHARE: Final = 0.2
"""The share of a stream above which something counts as filling it."""

_RECORD_OVERHEAD_BYTES: Final = 30
"""The bytes that a file store adds to the subject and the payload of a message."""

_ABANDONED: Final = 300.0
"""Seconds without a chunk after which an upload is not expected to end. A purge would destroy one that does."""

_MARKER_HEADER_BYTES: Final = 35
_MAX_NAMED: Final = 3
_MAX_NAME_CHARACTERS: Final = 60


class Filling(Struct, frozen=True):
    """A description of the data that fills a stream, with its remedy."""

    detail: str
    fix: str


def full_stream(context: RequestContext) -> Iterator[Note]:
    """Yield the limit at which the request's stream refuses messages, with the data that fills the stream.

    A limit of the whole stream is judged first, and otherwise the limit for each subject. Yield nothing if no leader
    has reported the stream's state, or if a full stream cannot explain the complaint.
    """
    state = retention.led_state(context.stream)
    if state is None or not _can_full_stream_explain(context):
        return
    if limit_name := reached_limit(state, context.error):
        yield from _stream_limit_notes(context, state, limit_name)
    elif limit_of_subjects(state):
        # ``lacking`` is the reason to show if the contents were not requested
        contents = context.live.contents or context.live.lacking
        if isinstance(contents, Missing):
            yield unseen_note(contents)
        else:
            yield from _full_subjects(state, contents, is_refused=context.error.is_of_full_stream)


def _can_full_stream_explain(context: RequestContext) -> bool:
    """Tell whether a full stream can explain the complaint.

    It can if the error says so. Otherwise it explains neither a failed read, nor an error that another setting causes.
    """
    if context.error.is_of_full_stream:
        return True
    is_read = bool(context.complaint.consumer) or context.complaint.subject.startswith("$JS.")
    return not is_read and not kinds_that_cause(context.complaint.error)


def _stream_limit_notes(context: RequestContext, state: StreamState, limit_name: str) -> Iterator[Note]:
    """Yield that a stream has reached its limit, max_bytes or max_msgs, with what fills it and how to free room."""
    if _has_given_up(context):
        # CO005 reports messages that no consumer will deliver
        yield from context.finding_notes("CO005")
    filling = filling_of(context, state, limit_name)
    is_sure = context.error.is_of_full_stream or not context.complaint.is_read
    fix = f"{filling.fix}. Otherwise raise {limit_name}"
    note = fault_note(_full_stream_title(state, limit_name), fix, filling.detail, is_sure=is_sure)
    # Check JS009 reports the same limit. This note also says how to free room, so it is shown first.
    yield ahead_of(context.finding_notes("JS009"), note)


def ahead_of(findings: Iterable[Note], note: Note) -> Note:
    """Raise the severity of a note to that of some findings about the same limit, at most to an error.

    Its remedy, which frees room, is then shown before theirs, which raises the limit.
    """
    if note.cause is None:
        return note
    severity = max([note.cause.severity, *(finding.cause.severity for finding in findings if finding.cause)])
    return replace(note, cause=replace(note.cause, severity=min(severity, Severity.ERROR)))


def _full_stream_title(state: StreamState, limit: str) -> str:
    """Return a title that compares the use of a stream with its ``max_msgs`` or ``max_bytes``."""
    maximum = retention.number(state.config, limit)
    if limit == "max_msgs":
        return f"Stream {state.config.name} is full: {state.messages:,} of {maximum:,} messages (max_msgs)"
    condition = "is full" if retention.reached_limit(state) else "has little room"
    usage = f"{format_size(state.stored_bytes)} of {format_size(maximum)}"
    return f"Stream {state.config.name} {condition}: {usage} (max_bytes)"


def _has_given_up(context: RequestContext) -> bool:
    """Tell whether a consumer may have given up messages after max_deliver attempts.

    Such messages still count as redelivered, but no longer as unacknowledged.
    """
    return any(consumer.has_given_up for consumer in items_of(consumers_of(context)))


def _full_subjects(state: StreamState, contents: Contents, *, is_refused: bool) -> Iterator[Note]:
    """Yield a fault that names the subjects which have reached max_msgs_per_subject, and so refuse messages.

    It is certain if the user's error is that of a full stream (``is_refused``), or if only the subject of the request
    was counted (``contents.of_subject`` is set).
    """
    if isinstance(contents.subjects, Missing):
        yield unseen_note(contents.subjects)
        return
    maximum = limit_of_subjects(state)
    full_subjects = sorted(subject for subject, count in contents.subjects.value.items() if count >= maximum)
    if not full_subjects:
        return
    names = first_few((cut_middle(subject, _MAX_NAME_CHARACTERS) for subject in full_subjects), _MAX_NAMED)
    title = f"Stream {state.config.name} refuses messages on {names}"
    detail = f"It keeps {plural(maximum, 'message')} for each subject, and has discard_new_per_subject."
    if retention.removes_acknowledged(state.config):
        fix = "Let the consumer of this subject acknowledge its messages"
    else:
        fix = "If the limit does not guard against duplicates, publish on another subject"
    is_sure = is_refused or contents.of_subject is not None
    yield fault_note(title, f"{fix}. Otherwise raise max_msgs_per_subject", detail, is_sure=is_sure)


def filling_of(context: RequestContext, state: StreamState, limit: str) -> Filling:
    """Return a description of the data that fills a stream, with a remedy that frees room.

    ``limit`` names the limit that is reached: max_bytes or max_msgs. An explanation for the kind of stream (queue,
    object store, key-value bucket) is preferred to the general one. If the contents were not read, the reason is
    appended.
    """
    contents = context.live.contents or context.live.lacking
    filling = _filling_by_kind(context, state, contents, limit) or _general_filling(context, state, contents)
    if isinstance(contents, Contents):
        return filling
    reason = "that needs --as and running servers"
    if isinstance(context.live.contents, Missing):
        reason = context.live.contents.why
    return Filling(f"{filling.detail} Its subjects were not seen: {reason}.", filling.fix)


def _filling_by_kind(
    context: RequestContext, state: StreamState, contents: Contents | Missing, limit: str
) -> Filling | None:
    """Explain a full queue, object store or key-value bucket; ``None`` for another stream, or if nothing fits."""
    if retention.removes_acknowledged(state.config):
        return _queue_filling(context, state, contents)
    if not isinstance(contents, Contents):
        return None
    if state.config.name.startswith("OBJ_"):
        return _object_store_filling(state, contents)
    if state.config.name.startswith("KV_"):
        return _bucket_filling(state, contents, limit)
    return None


def _subject_counts(contents: Contents | Missing) -> dict[str, int]:
    """Return the number of messages of each subject; empty if the subjects were not listed."""
    if isinstance(contents, Contents) and isinstance(contents.subjects, Seen):
        return contents.subjects.value
    return {}


def _most_frequent(counts: Mapping[str, int]) -> str:
    """Return a text with the subjects that have the most messages, such as ``a.b.> (900), a.c.> (80)``.

    ``counts`` has the number of messages of each subject. Until one entry has a notable share of them, the subjects are
    grouped by ever shorter prefixes: ``a.b.c``, then ``a.b.>``, then ``a.>``.
    """
    notable_count = _NOTABLE_SHARE * sum(counts.values())
    longest_prefix_tokens = max((subject.count(".") for subject in counts), default=0)
    prefix_tokens = min(8, longest_prefix_tokens)
    counts_by_group = Counter(counts)
    while prefix_tokens > 0 and max(counts_by_group.values()) < notable_count:
        counts_by_group = _count_by_prefix(counts, prefix_tokens)
        prefix_tokens -= 1
    largest_groups = counts_by_group.most_common(_MAX_NAMED)
    return ", ".join(f"{cut_middle(subject, _MAX_NAME_CHARACTERS)} ({count:,})" for subject, count in largest_groups)


def _count_by_prefix(counts: Mapping[str, int], prefix_tokens: int) -> Counter[str]:
    """Add up the counts of the subjects that begin with the same tokens, under a pattern such as ``a.b.>``."""
    counts_by_prefix = Counter[str]()
    for subject, count in counts.items():
        tokens = subject.split(".")
        if len(tokens) > prefix_tokens:
            tokens = [*tokens[:prefix_tokens], ">"]
        counts_by_prefix[".".join(tokens)] += count
    return counts_by_prefix


def _subjects_sentence(contents: Contents | Missing) -> str:
    """Describe the most frequent subjects, from their counts or else from samples; empty if nothing was read."""
    if counts := _subject_counts(contents):
        return f"Most messages: {_most_frequent(counts)}."
    if isinstance(contents, Missing):
        return ""
    sampled = Counter(sample.subject for sample in contents.samples)
    sample = f" Of {len(contents.samples)} sampled messages: {_most_frequent(sampled)}." if sampled else ""
    return f"It has {contents.subject_count:,} subjects.{sample}"


def _oldest_sentence(context: RequestContext, state: StreamState) -> str:
    """Return a sentence on the max_age of a stream, with the age of its oldest message if that is known."""
    max_age = retention.max_age(state.config)
    expiry = f"max_age is {duration(max_age)}" if retention.number(state.config, "max_age") else "there is no max_age"
    if not state.first_at:
        return f"For this stream, {expiry}."
    age = duration(max(0.0, context.cluster.observed_at - state.first_at))
    return f"The oldest message is {age} old, and {expiry}."


def _general_filling(context: RequestContext, state: StreamState, contents: Contents | Missing) -> Filling:
    """Describe a full stream by its subjects and its oldest message, with the usual remedy for its kind."""
    detail = f"{_subjects_sentence(contents)} {_oldest_sentence(context, state)}".strip()
    if state.config.name.startswith("KV_"):
        compact = shell_line("nats", "kv", "compact", own_name(state.config.name))
        return Filling(detail, f"Delete the keys that are not needed. 30 min later, `{compact}` removes their markers")
    if state.config.name.startswith("OBJ_"):
        return Filling(detail, "Delete the objects that are not needed")
    if retention.removes_acknowledged(state.config):
        return Filling(detail, "Find out which consumer has unacknowledged messages, with --consumer")
    verb = "lower" if retention.number(state.config, "max_age") else "set"
    fix = (
        f"If old messages are not needed, {verb} max_age or purge their subjects. "
        f"That deletes them permanently, so save them first with {doctor_command('backup save')}"
    )
    return Filling(detail, fix)


def _queue_filling(context: RequestContext, state: StreamState, contents: Contents | Missing) -> Filling | None:
    """Explain why a work queue or an interest stream is full, although it removes acknowledged messages.

    Either it has no consumer, or its messages match no consumer's filter, or they wait for a slow consumer. Of the last
    two, the one with more messages is named. The first two can be proven only if all consumers are known. Return
    ``None`` if no explanation fits.
    """
    evidence = consumers_of(context)
    consumers = items_of(evidence)
    are_all_known = isinstance(evidence, Seen) and evidence.lacking is None and len(consumers) >= state.consumers
    if are_all_known and not consumers:
        detail = f"It has no consumer, so no message is removed. {_subjects_sentence(contents)}".strip()
        return Filling(detail, "Create a consumer and start its client: it then gets these messages")

    age_sentence = _oldest_sentence(context, state)
    slowest = _slowest_consumer(consumers)
    backlog = _backlog_of(slowest) if slowest else 0
    unselected_by_subject = _unselected_subjects(consumers, _subject_counts(contents)) if are_all_known else {}
    unselected_count = sum(unselected_by_subject.values())
    if unselected_count > backlog:
        subjects = _most_frequent(unselected_by_subject)
        detail = f"No consumer selects {unselected_count:,} of its messages: {subjects}. {age_sentence}"
        return Filling(detail, "Add a consumer for these subjects, and correct the publisher if they are a mistake")
    return _backlog_filling(slowest, state, age_sentence) if slowest else None


def _slowest_consumer(consumers: Iterable[ConsumerState]) -> ConsumerState | None:
    """Return the consumer with the largest backlog. Only the report of a consumer's leader has true counts."""
    reported_by_leader = [consumer for consumer in consumers if not consumer.is_of_follower]
    return max(reported_by_leader, key=_backlog_of, default=None)


def _backlog_filling(consumer: ConsumerState, state: StreamState, age_sentence: str) -> Filling | None:
    """Explain a full stream by the messages that a consumer has not acknowledged; ``None`` if their share is small."""
    backlog = _backlog_of(consumer)
    if backlog < _NOTABLE_SHARE * state.messages:
        return None
    name = consumer.name
    detail = (
        f"Consumer {name} has not acknowledged {backlog:,} of its messages: {consumer.num_pending:,} wait, "
        f"{consumer.num_ack_pending:,} were delivered. {age_sentence}"
    )
    action = f"Resume consumer {name}" if consumer.paused else f"Start or speed up the client of {name}"
    return Filling(detail, f"{action}: each acknowledgement makes room. Deleting the consumer can lose its messages")


def _backlog_of(consumer: ConsumerState) -> int:
    """Return the number of messages that a consumer has not acknowledged, whether it has delivered them or not."""
    return consumer.num_pending + consumer.num_ack_pending


def _unselected_subjects(consumers: tuple[ConsumerState, ...], counts: Mapping[str, int]) -> dict[str, int]:
    """Return the subjects that no consumer selects, with their numbers of messages."""
    filters: set[str] = set()
    for consumer in consumers:
        filters.update(consumer.filters)
    patterns = [pattern for pattern in filters if has_wildcard(pattern)]

    def is_selected(subject: str) -> bool:
        return subject in filters or any(covers(pattern, subject) for pattern in patterns)

    return {subject: count for subject, count in counts.items() if not is_selected(subject)}


def _bucket_filling(state: StreamState, contents: Contents, limit: str) -> Filling | None:
    """Explain a full key-value bucket by its delete markers or its earlier revisions; ``None`` if both are few.

    ``limit`` is the name of the limit that the bucket has reached: ``max_bytes`` or ``max_msgs``.
    """
    return _delete_marker_filling(state, contents, limit) or _history_filling(state, contents)


def _delete_marker_filling(state: StreamState, contents: Contents, limit: str) -> Filling | None:
    """Explain a full bucket by the markers that deleted keys leave behind; ``None`` if their share is small.

    That share is estimated from sampled messages. ``limit`` is ``max_bytes`` or ``max_msgs``, whichever is reached.
    """
    samples = contents.samples
    markers = [sample for sample in samples if sample.operation is not EntryOperation.WRITTEN]
    marker_share = len(markers) / max(1, len(samples))
    has_one_message_per_key = state.messages == contents.subject_count
    if limit == "max_bytes" and markers and has_one_message_per_key:
        # convert the share of keys into a share of bytes: a marker is much smaller than a value
        marker_bytes = _RECORD_OVERHEAD_BYTES + _MARKER_HEADER_BYTES + len(markers[0].subject)
        marker_share *= marker_bytes * contents.subject_count / max(1, state.stored_bytes)
    if marker_share < _NOTABLE_SHARE:
        return None
    bucket = own_name(state.config.name)
    kind = "keys" if isinstance(contents.subjects, Seen) else "messages"
    detail = f"{len(markers)} of {len(samples)} sampled {kind} are delete markers, which stay in the bucket."
    fix = (
        f"Remove those older than 30 min with `{shell_line('nats', 'kv', 'compact', bucket)}`. "
        "The earlier values of deleted keys go with them, and a mirror that is behind misses the deletions"
    )
    return Filling(detail, fix)


def _history_filling(state: StreamState, contents: Contents) -> Filling | None:
    """Explain a full bucket by the earlier revisions of its keys; ``None`` if their share is small."""
    # each key is one subject, so all further messages are earlier revisions
    earlier_count = state.messages - contents.subject_count
    if earlier_count < _NOTABLE_SHARE * state.messages:
        return None
    history = retention.number(state.config, "max_msgs_per_subject") or "unlimited"
    detail = f"{earlier_count:,} of its {state.messages:,} messages are earlier revisions; the history is {history}."
    fix = "If clients do not read earlier revisions, lower the history. That deletes them permanently"
    return Filling(f"{detail} {_subjects_sentence(contents)}", fix)


def _object_store_filling(state: StreamState, contents: Contents) -> Filling | None:
    """Explain a full object store by orphaned chunks, by deleted objects, or else by its largest objects.

    Orphaned chunks belong to no object. They can be identified only if the descriptions of all objects were read;
    otherwise the numbers of subjects give a lower bound. Return ``None`` if the subjects or the objects are unknown.
    """
    orphan_counts = contents.orphaned_chunks()
    if orphan_counts and _are_orphans_notable(state, contents, orphan_counts.total()):
        return _orphan_filling(state, orphan_counts, contents.orphan_age)

    subjects = _subject_counts(contents)
    if filling := _surplus_uploads_filling(subjects):
        return filling

    deleted_objects = [sample for sample in contents.samples if sample.operation is not EntryOperation.WRITTEN]
    if deleted_objects and len(deleted_objects) >= _NOTABLE_SHARE * state.messages:
        detail = f"{len(deleted_objects):,} of its {state.messages:,} messages describe deleted objects."
        return Filling(detail, "Copy the objects to a new store: a deleted object keeps its description")
    return _largest_objects(contents) if subjects else None


def _are_orphans_notable(state: StreamState, contents: Contents, orphan_count: int) -> bool:
    """Tell whether orphaned chunks are a notable share of a store's messages, or of its bytes.

    Their size is not known, so all bytes that the objects do not account for are attributed to them.
    """
    object_bytes = sum(sample.description.size for sample in contents.samples if sample.description)
    unexplained_bytes = state.stored_bytes - object_bytes
    return orphan_count >= _NOTABLE_SHARE * state.messages or unexplained_bytes >= _NOTABLE_SHARE * state.stored_bytes


def _surplus_uploads_filling(subjects: Mapping[str, int]) -> Filling | None:
    """Explain a full object store by notably more uploads than objects among its ``subjects``; otherwise ``None``."""
    # each upload has one subject for its chunks, and each object has one for its description
    upload_count = sum(1 for subject in subjects if is_chunk_subject(subject.encode()))
    object_count = len(subjects) - upload_count
    surplus_count = upload_count - object_count
    if surplus_count < max(1, _NOTABLE_SHARE * upload_count):
        return None
    detail = (
        f"At least {surplus_count:,} of its {upload_count:,} uploads belong to no object: they failed, or still run."
    )
    return Filling(detail, "Find out why uploads fail. Then copy the objects to a new store")


def _largest_objects(contents: Contents) -> Filling | None:
    """Name the largest objects among those whose descriptions were read; ``None`` without any."""
    sizes = [(sample.subject, sample.description.size) for sample in contents.samples if sample.description]
    if not sizes:
        return None
    largest = sorted(sizes, key=lambda subject_and_size: subject_and_size[1], reverse=True)[:_MAX_NAMED]
    labels = [
        f"{cut_middle(name_in(subject), _MAX_NAME_CHARACTERS)} ({format_size(size)})" for subject, size in largest
    ]
    among = "" if contents.has_all_descriptions else f" of {len(contents.samples):,} that were read"
    fix = f"Delete the objects that are not needed. {doctor_command('backup save')} keeps a copy"
    return Filling(f"The largest objects{among}: {', '.join(labels)}.", fix)


def _orphan_filling(state: StreamState, orphans: Counter[str], age: float | None) -> Filling:
    """Describe the chunks that belong to no object. Offer a purge only if the largest upload is abandoned.

    ``orphans`` has the number of chunks by the subject of their upload. ``age`` is the seconds since the last chunk of
    the largest upload. A stream that copies from an origin gets no purge.
    """
    detail = f"{orphans.total():,} of its {state.messages:,} messages are chunks that belong to no object."
    if state.config.mirror or state.config.sources:
        return Filling(detail, "Examine the origin: a copy gets the chunks of an object before its description")
    if age is None or age < _ABANDONED:
        fix = f"An upload may still run. Ask again in {duration(_ABANDONED)} for the command that deletes its chunks"
        return Filling(detail, fix)
    detail += f" The largest of {plural(len(orphans), 'upload')} stopped {duration(age)} ago."
    largest_upload, _ = orphans.most_common(1)[0]
    purge = shell_line("nats", "stream", "purge", state.config.name, "--subject", largest_upload)
    return Filling(detail, f"If its client has given up, delete its chunks permanently with `{purge}`")
