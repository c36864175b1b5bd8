"""Says what fills a stream that refuses messages, and chooses the remedy for that."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats.buckets import is_chunk_subject
from symphony_doctor.model import retention
from symphony_doctor.model.command import doctor_command, shell_line
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.jetstream import StreamState, own_name
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.subjects import covers
from symphony_doctor.model.words import cut_middle, first_few, plural
from symphony_doctor.reports._words import duration
from symphony_doctor.why.contents_inquiry import limit_of_subjects, reached_limit
from symphony_doctor.why.context import Note, RequestContext, failed, unseen
from symphony_doctor.why.entry_names import has_wildcard, name_in
from symphony_doctor.why.responses import ConsumerState
from symphony_doctor.why.settings import consumers_of
from symphony_doctor.why.stored import Contents, Operation

_NOTABLE: Final = 0.2
"""The share of a stream from which on something counts as filling it."""

_RECORD: Final = 30
"""The bytes that a file store adds to the subject and the payload of a message."""

_ABANDONED: Final = 300.0
"""Seconds without a chunk after which an upload is not expected to end. A purge would destroy one that does."""

_MARKER_HEADER: Final = 35
_MAX_NAMED: Final = 3
_LONGEST_NAME: Final = 60


class Filling(Struct, frozen=True):
    """A description of the data that fills a stream, with its remedy."""

    detail: str
    fix: str


def full_stream(context: RequestContext) -> Iterator[Note]:
    """Yield the limit at which the stream refuses messages, with what fills it."""
    state = retention.led_state(context.stream)
    is_refused = context.error.is_of_full_stream
    is_read = bool(context.complaint.consumer) or context.complaint.subject.startswith("$JS.")
    # a full stream does not explain another rule of the server
    if state is None or ((is_read or context.error.needs) and not is_refused):
        return
    contents = context.live.contents or context.live.lacking
    if limit := reached_limit(state, context.error):
        yield from context.finding_notes("CO005") if _has_given_up(context) else ()
        filling = filling_of(context, state, limit)
        is_sure = is_refused or not context.complaint.is_read
        fix = f"{filling.fix}. Otherwise raise {limit}"
        yield ahead_of(
            context.finding_notes("JS009"), failed(_title(state, limit), fix, filling.detail, is_sure=is_sure)
        )
    elif limit_of_subjects(state) and isinstance(contents, Missing):
        yield unseen(contents)
    elif limit_of_subjects(state) and isinstance(contents, Contents):
        yield from _full_subjects(state, contents, is_refused=is_refused)


def ahead_of(findings: Iterable[Note], note: Note) -> Note:
    """Make a note as severe as the findings about its limit, so that its remedy comes before their higher limit."""
    if note.cause is None:
        return note
    severity = max([note.cause.severity, *(finding.cause.severity for finding in findings if finding.cause)])
    return replace(note, cause=replace(note.cause, severity=min(severity, Severity.ERROR)))


def _title(state: StreamState, limit: str) -> str:
    most = retention.number(state.config, limit)
    if limit == "max_msgs":
        return f"Stream {state.config.name} is full: {state.messages:,} of {most:,} messages (max_msgs)"
    condition = "is full" if retention.reached_limit(state) else "has little room"
    return f"Stream {state.config.name} {condition}: {size_words(state.stored_bytes)} of {size_words(most)} (max_bytes)"


def _has_given_up(context: RequestContext) -> bool:
    """Tell whether a consumer can have given up messages, which then count as neither waiting nor unacknowledged."""
    return any(consumer.num_redelivered > consumer.num_ack_pending for consumer in items_of(consumers_of(context)))


def _full_subjects(state: StreamState, contents: Contents, *, is_refused: bool) -> Iterator[Note]:
    if isinstance(contents.subjects, Missing):
        yield unseen(contents.subjects)
        return
    most = limit_of_subjects(state)
    full = sorted(subject for subject, count in contents.subjects.value.items() if count >= most)
    if not full:
        return
    names = first_few((cut_middle(subject, _LONGEST_NAME) for subject in full), _MAX_NAMED)
    title = f"Stream {state.config.name} refuses messages on {names}"
    detail = f"It keeps {plural(most, 'message')} for each subject, and has discard_new_per_subject."
    if retention.removes_acknowledged(state.config):
        fix = "Let the consumer of this subject acknowledge its messages"
    else:
        fix = "If the limit does not guard against duplicates, publish on another subject"
    is_sure = is_refused or contents.of_subject is not None
    yield failed(title, f"{fix}. Otherwise raise max_msgs_per_subject", detail, is_sure=is_sure)


def filling_of(context: RequestContext, state: StreamState, limit: str) -> Filling:
    """Return what fills the stream of the complaint. ``limit`` is ``max_bytes`` or ``max_msgs``."""
    name = state.config.name
    contents = context.live.contents or context.live.lacking
    found = None
    if retention.removes_acknowledged(state.config):
        found = _of_queue(context, state, contents)
    elif name.startswith("OBJ_") and isinstance(contents, Contents):
        found = _of_object_store(state, contents)
    elif name.startswith("KV_") and isinstance(contents, Contents):
        found = _of_bucket(state, contents, limit)
    found = found or _of_plain_stream(context, state, contents)
    if isinstance(contents, Contents):
        return found
    reason = (
        context.live.contents.why
        if isinstance(context.live.contents, Missing)
        else "that needs --as and running servers"
    )
    return Filling(f"{found.detail} Its subjects were not seen: {reason}.", found.fix)


def _counts(contents: Contents | Missing) -> dict[str, int]:
    return contents.subjects.value if isinstance(contents, Contents) and isinstance(contents.subjects, Seen) else {}


def _most_frequent(counts: Mapping[str, int]) -> str:
    """Name the subjects with the most messages. If none stands out, name their common beginnings."""
    total = sum(counts.values())
    groups = Counter(counts)
    depth = min(8, max((subject.count(".") for subject in counts), default=0))
    while depth > 0 and max(groups.values()) < _NOTABLE * total:
        groups = Counter()
        for subject, count in counts.items():
            tokens = subject.split(".")
            groups[".".join([*tokens[:depth], ">"]) if len(tokens) > depth else subject] += count
        depth -= 1
    named = groups.most_common(_MAX_NAMED)
    return ", ".join(f"{cut_middle(subject, _LONGEST_NAME)} ({count:,})" for subject, count in named)


def _subjects_sentence(contents: Contents | Missing) -> str:
    if counts := _counts(contents):
        return f"Most messages: {_most_frequent(counts)}."
    if isinstance(contents, Missing):
        return ""
    sampled = Counter(sample.subject for sample in contents.samples)
    sample = f" Of {len(contents.samples)} sampled messages: {_most_frequent(sampled)}." if sampled else ""
    return f"It has {contents.subject_count:,} subjects.{sample}"


def _oldest_sentence(context: RequestContext, state: StreamState) -> str:
    max_age = retention.max_age(state.config)
    expiry = f"max_age is {duration(max_age)}" if retention.number(state.config, "max_age") else "there is no max_age"
    if not state.first_at:
        return f"{expiry.capitalize()}."
    return (
        f"The oldest message is {duration(max(0.0, context.cluster.observed_at - state.first_at))} old, and {expiry}."
    )


def _of_plain_stream(context: RequestContext, state: StreamState, contents: Contents | Missing) -> Filling:
    detail = f"{_subjects_sentence(contents)} {_oldest_sentence(context, state)}".strip()
    if state.config.name.startswith("KV_"):
        compact = shell_line("nats", "kv", "compact", own_name(state.config.name))
        return Filling(detail, f"Delete the keys that are not needed. 30 min later, `{compact}` removes their markers")
    if state.config.name.startswith("OBJ_"):
        return Filling(detail, "Delete the objects that are not needed")
    if retention.removes_acknowledged(state.config):
        return Filling(detail, "Find out which consumer does not acknowledge, with --consumer")
    verb = "lower" if retention.number(state.config, "max_age") else "set"
    fix = (
        f"If old messages are not needed, {verb} max_age or purge their subjects. "
        f"That deletes them for good, so save them first with {doctor_command('backup save')}"
    )
    return Filling(detail, fix)


def _filters(consumer: ConsumerState) -> list[str]:
    single = consumer.config.get("filter_subject")
    return [single] if single else consumer.config.get("filter_subjects") or [">"]


def _of_queue(context: RequestContext, state: StreamState, contents: Contents | Missing) -> Filling | None:
    evidence = consumers_of(context)
    consumers = items_of(evidence)
    are_all_known = isinstance(evidence, Seen) and evidence.lacking is None and len(consumers) >= state.consumers
    oldest = _oldest_sentence(context, state)
    if are_all_known and not consumers:
        detail = f"It has no consumer, so no message is removed. {_subjects_sentence(contents)}".strip()
        return Filling(detail, "Create a consumer and start its client: it then gets these messages")
    unread = _unread_subjects(consumers, _counts(contents)) if are_all_known else {}
    counted = [consumer for consumer in consumers if not consumer.is_of_follower]
    slowest = max(counted, key=lambda consumer: consumer.num_pending + consumer.num_ack_pending, default=None)
    backlog = slowest.num_pending + slowest.num_ack_pending if slowest else 0
    if sum(unread.values()) > backlog:
        detail = f"No consumer selects {sum(unread.values()):,} of its messages: {_most_frequent(unread)}. {oldest}"
        return Filling(detail, "Add a consumer for these subjects, and correct the publisher if they are a mistake")
    if slowest is None or backlog < _NOTABLE * state.messages:
        return None
    detail = (
        f"Consumer {slowest.name} has not acknowledged {backlog:,} of its messages: {slowest.num_pending:,} wait, "
        f"{slowest.num_ack_pending:,} were delivered. {oldest}"
    )
    action = f"Resume consumer {slowest.name}" if slowest.paused else f"Start or speed up the client of {slowest.name}"
    return Filling(detail, f"{action}: each acknowledgement makes room. Deleting the consumer can lose its messages")


def _unread_subjects(consumers: tuple[ConsumerState, ...], counts: Mapping[str, int]) -> dict[str, int]:
    """Return the subjects that no consumer selects, with their numbers of messages."""
    filters: set[str] = set()
    for consumer in consumers:
        filters.update(_filters(consumer))
    patterns = [pattern for pattern in filters if has_wildcard(pattern)]

    def is_selected(subject: str) -> bool:
        return subject in filters or any(covers(pattern, subject) for pattern in patterns)

    return {subject: count for subject, count in counts.items() if not is_selected(subject)}


def _of_bucket(state: StreamState, contents: Contents, limit: str) -> Filling | None:
    bucket = own_name(state.config.name)
    samples = contents.samples
    markers = [sample for sample in samples if sample.operation is not Operation.WRITTEN]
    old = state.messages - contents.subject_count
    share = len(markers) / max(1, len(samples))
    if limit == "max_bytes" and markers and not old:
        # a marker is much smaller than a value
        size = _RECORD + _MARKER_HEADER + len(markers[0].subject)
        share *= size * contents.subject_count / max(1, state.stored_bytes)
    if share >= _NOTABLE:
        kind = "keys" if isinstance(contents.subjects, Seen) else "messages"
        detail = f"{len(markers)} of {len(samples)} sampled {kind} are delete markers, which stay in the bucket."
        fix = (
            f"Remove those older than 30 min with `{shell_line('nats', 'kv', 'compact', bucket)}`. "
            "The earlier values of deleted keys go with them, and a mirror that is behind misses the deletions"
        )
        return Filling(detail, fix)
    if old >= _NOTABLE * state.messages:
        history = retention.number(state.config, "max_msgs_per_subject") or "unlimited"
        detail = f"{old:,} of its {state.messages:,} messages are earlier revisions; the history is {history}."
        fix = "If clients do not read earlier revisions, lower the history. That deletes them for good"
        return Filling(f"{detail} {_subjects_sentence(contents)}", fix)
    return None


def _of_object_store(state: StreamState, contents: Contents) -> Filling | None:
    counts = _counts(contents)
    chunks = {subject: count for subject, count in counts.items() if is_chunk_subject(subject.encode())}
    objects = [(sample.subject, sample.description) for sample in contents.samples if sample.description]
    deleted = sum(sample.operation is not Operation.WRITTEN for sample in contents.samples)
    orphans = contents.orphaned_chunks()
    unexplained = state.stored_bytes - sum(description.size for _, description in objects)
    if orphans and (orphans.total() >= _NOTABLE * state.messages or unexplained >= _NOTABLE * state.stored_bytes):
        return _of_orphans(state, orphans, contents.orphan_age)
    if counts and (surplus := 2 * len(chunks) - len(counts)) >= max(1, _NOTABLE * len(chunks)):
        detail = f"At least {surplus:,} of its {len(chunks):,} uploads belong to no object: they failed, or still run."
        return Filling(detail, "Find out why uploads fail. Then copy the objects to a new store")
    if deleted >= _NOTABLE * state.messages and deleted:
        detail = f"{deleted:,} of its {state.messages:,} messages describe deleted objects."
        return Filling(detail, "Copy the objects to a new store: a deleted object keeps its description")
    if not objects or not counts:
        return None
    objects.sort(key=lambda described: -described[1].size)
    largest = [f"{cut_middle(name_in(subject), _LONGEST_NAME)} ({size_words(info.size)})" for subject, info in objects]
    among = "" if contents.has_all_descriptions else f" of {len(contents.samples):,} that were read"
    fix = f"Delete the objects that are not needed. {doctor_command('backup save')} keeps a copy"
    return Filling(f"The largest objects{among}: {', '.join(largest[:_MAX_NAMED])}.", fix)


def _of_orphans(state: StreamState, orphans: Counter[str], age: float | None) -> Filling:
    detail = f"{orphans.total():,} of its {state.messages:,} messages are chunks that belong to no object."
    if state.config.mirror or state.config.sources:
        return Filling(detail, "Examine the origin: a copy gets the chunks of an object before its description")
    if age is None or age < _ABANDONED:
        fix = f"An upload may still run. Ask again in {duration(_ABANDONED)} for the command that deletes its chunks"
        return Filling(detail, fix)
    detail += f" The largest of {plural(len(orphans), 'upload')} stopped {duration(age)} ago."
    purge = shell_line("nats", "stream", "purge", state.config.name, "--subject", orphans.most_common(1)[0][0])
    return Filling(detail, f"If its client has given up, delete its chunks for good with `{purge}`")
