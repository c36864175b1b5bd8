"""The link of one key or object: its last revision, its lifetime, and for an object its chunks."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from typing import Final

from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import cut_middle, plural
from symphony_doctor.reports._words import clock, duration
from symphony_doctor.why.context import Note, RequestContext, failed, nearest, possible, unchecked, unseen
from symphony_doctor.why.entry_names import is_valid_key
from symphony_doctor.why.stored import BucketEntry, InfoConfig, ObjectDescription, Operation, Revision

_NO_MESSAGE: Final = 10037
"""The code of the known error "key not found"."""

_WRONG_LAST_SEQUENCE: Final = 10071

_EXPIRY_DELAY: Final = 10.0
"""Seconds by which a healthy server can be late with the removal of a message."""

_MAX_SHOWN: Final = 3
_LONGEST_NAME: Final = 100
_REMOVALS: Final = {
    Operation.DELETED: "was deleted by a client",
    Operation.PURGED: "was purged by a client",
    Operation.EXPIRED: "expired",
    Operation.REMOVED: "was removed by a purge or a delete in its stream",
}


def key_link(context: RequestContext) -> Iterator[Note]:
    """Tell the story of the key."""
    if not context.complaint.key or _is_object(context):
        return
    yield from _judge(context)
    entry = context.live.entry
    if _WRONG_LAST_SEQUENCE not in context.error.codes or not isinstance(entry, BucketEntry):
        return
    if entry.is_from_leader and isinstance(entry.last, Seen):
        yield from _wrong_revision(context, entry, entry.last.value)


def object_link(context: RequestContext) -> Iterator[Note]:
    """Tell the story of the object."""
    return _judge(context) if _is_object(context) else iter(())


def label_of(context: RequestContext) -> str:
    """Return ``key NAME`` or ``object NAME``."""
    return f"{'object' if _is_object(context) else 'key'} {cut_middle(context.complaint.entry, _LONGEST_NAME)}"


def now_of(context: RequestContext, entry: BucketEntry) -> float:
    """Return the time of the reading in Unix seconds, on the server's clock if that is known."""
    return entry.info.value.ts.timestamp() if isinstance(entry.info, Seen) else context.cluster.observed_at


def age_of(revision: Revision, now: float) -> str:
    """Return ``3 min ago``."""
    return f"{duration(max(0.0, now - revision.stored_at))} ago"


def is_read(context: RequestContext) -> bool:
    """Tell whether the complaint is about reading the key. A write does not need it to exist."""
    if context.complaint.error:
        return _NO_MESSAGE in context.error.codes
    return not context.complaint.subject.startswith(("$KV.", "$O."))


def _is_object(context: RequestContext) -> bool:
    entry = context.live.entry
    return bool(context.complaint.object) or (isinstance(entry, BucketEntry) and entry.stream.startswith("OBJ_"))


def _judge(context: RequestContext) -> Iterator[Note]:
    complaint = context.complaint
    entry = context.live.entry
    if context.stream and context.stream.name.startswith("KV_") and not is_valid_key(complaint.entry):
        yield failed(f"{complaint.entry} is not a valid key", "Use a key without spaces and without empty parts")
    elif entry is None and not (complaint.account and complaint.stream.startswith(("KV_", "OBJ_"))):
        yield unseen("bucket of one account was found; use --bucket and --account")
    elif entry is None:
        yield unseen(context.live.lacking)
    elif isinstance(entry, Missing):
        yield unseen(entry)
    elif isinstance(entry.last, Missing):
        yield unseen(entry.last)
        if entry.revisions:
            yield Note(f"{entry.stream} has {plural(entry.revisions, 'message')} for it, possibly a delete marker")
    elif entry.last.value is None and entry.revisions:
        title = f"{entry.stream} lists {label_of(context)}, but a get finds no message"
        fix = f"Check the stored copies with {doctor_command('verify')}, which offers the repair"
        yield failed(title, fix, "A server also returns 'not found' for a message that is damaged.")
    elif entry.last.value is None:
        yield _absent(context, entry)
    elif entry.last.value.operation is Operation.WRITTEN:
        yield from _present(context, entry, entry.last.value)
    else:
        yield _removed(context, entry, entry.last.value)


def _wrong_revision(context: RequestContext, entry: BucketEntry, last: Revision | None) -> Iterator[Note]:
    """Compare the revision in a refusal of a write with the last one."""
    label = label_of(context)
    if last is None:
        title = f"{entry.stream} has no revision of {label}, so it refuses an update"
        yield failed(title, "Let the client create or put the key", _possible_removals(entry), is_sure=False)
        return
    reported = re.search(r"(?i)wrong last sequence: (\d{1,19})", context.complaint.error)
    is_same = reported is not None and int(reported[1]) == last.sequence
    title = f"The {label} has revision {last.sequence}, so a create or an update of another revision is refused"
    detail = f"That revision was {last.operation} {age_of(last, now_of(context, entry))}."
    if reported is not None and int(reported[1]) < last.sequence:
        detail += f" The error names {reported[1]}, so a client has changed the key since."
    fix = "Let the client get the key and update it with its revision, or put it without one"
    yield failed(title, fix, detail, is_sure=is_same)


def _fault_of_reading(context: RequestContext, title: str, fix: str, detail: str, *, is_sure: bool = True) -> Note:
    """Return the reason why a read finds nothing. It cannot explain another known error."""
    if context.error.cause and not is_read(context):
        return Note(f"{title}. {detail}")
    return failed(title, fix, detail, is_sure=is_sure and is_read(context))


def _absent(context: RequestContext, entry: BucketEntry) -> Note:
    label = label_of(context)
    is_sure = entry.is_from_leader and isinstance(entry.info, Seen)
    title = f"{entry.stream} has no message for {label}" if is_sure else f"A get of {label} finds no message"
    sentences = [_possible_removals(entry), nearest(context.complaint.entry, items_of(entry.other_names), 0.5)]
    if isinstance(entry.other_names, Missing):
        sentences.append(f"Similar names were not searched: {entry.other_names.why}.")
    fix = f"Check the name, or write it again. If it is lost, {doctor_command('backup list')} shows the backups"
    return _fault_of_reading(context, title, fix, " ".join(filter(None, sentences)), is_sure=is_sure)


def _possible_removals(entry: BucketEntry) -> str:
    if isinstance(entry.info, Missing):
        return "It was never written, or was removed without a marker, or this replica or mirror lacks it."
    config = entry.info.value.config
    state = entry.info.value.state
    if state.messages == state.last_seq:
        return (
            "The sequences have no gap, so no expiry or purge has removed it. "
            "It was never stored here, unless the bucket has started empty again or was restored."
        )
    causes = []
    if config.max_age:
        causes.append(f"max_age ({duration(config.max_age / NANOSECONDS)})")
    if config.allow_msg_ttl:
        causes.append("its TTL")
    causes.append("a purge or a limit")
    return f"Either it was never stored here, or it was removed and has no marker: by {', '.join(causes)}."


def _removed(context: RequestContext, entry: BucketEntry, marker: Revision) -> Note:
    now = now_of(context, entry)
    label = label_of(context)
    title = f"{label[0].upper()}{label[1:]} {_REMOVALS[marker.operation]} {age_of(marker, now)}"
    detail = f"The marker is revision {marker.sequence} of {clock(marker.stored_at)} UTC."
    values = [revision for revision in entry.earlier if revision.operation is Operation.WRITTEN]
    if marker.operation is Operation.EXPIRED:
        fix = "Write it again. To keep it, let its client write it before its TTL or the bucket's max_age ends"
    elif values:
        fix = (
            f"If this is not intended, write it again. The bucket still has the value of revision {values[-1].sequence}"
        )
    else:
        fix = f"If this is not intended, write it again. {doctor_command('backup list')} shows the backups"
    if isinstance(entry.info, Seen) and entry.info.value.config.max_age and marker.operation is Operation.EXPIRED:
        detail += f" The bucket has a max_age of {duration(entry.info.value.config.max_age / NANOSECONDS)}."
    return _fault_of_reading(
        context, title, fix, f"{detail} {_history(entry, now)}".strip(), is_sure=entry.is_from_leader
    )


def _history(entry: BucketEntry, now: float) -> str:
    shown = entry.earlier[::-1][:_MAX_SHOWN]
    parts = [f"revision {revision.sequence} {revision.operation} {age_of(revision, now)}" for revision in shown]
    others = entry.revisions - 1 - len(shown)
    if others > 0:
        parts.append(f"{others} not shown")
    return f"Earlier: {', '.join(parts)}." if parts else ""


def _present(context: RequestContext, entry: BucketEntry, last: Revision) -> Iterator[Note]:
    now = now_of(context, entry)
    description = last.description
    facts = [f"revision {last.sequence} written {age_of(last, now)}"]
    if description is not None and description.link_bucket:
        facts.append(f"a link to {_target(description)}")
    else:
        facts.append(size_words(description.size if description else last.size))
    if description is not None and isinstance(entry.stored_chunks, Seen):
        facts.append(f"{entry.stored_chunks.value} of {plural(description.chunks, 'chunk')}")
    lifetime = _lifetime(last, entry.info.value.config) if isinstance(entry.info, Seen) else math.inf
    if now < last.stored_at + lifetime < math.inf:
        facts.append(f"expires in {duration(last.stored_at + lifetime - now)}")
    if entry.revisions > 1:
        facts.append(f"{entry.revisions - 1} earlier")
    yield Note(", ".join(facts))
    story = f"Revision {last.sequence} was written at {clock(last.stored_at)} UTC. {_history(entry, now)}".strip()
    yield Note(story)
    if isinstance(entry.info, Missing):
        yield unseen(entry.info)
    elif now > last.stored_at + lifetime + _EXPIRY_DELAY:
        overdue = duration(now - last.stored_at - lifetime)
        fix = f"Delete it with a client. If more are overdue, restart the leader with {doctor_command('restart')}"
        detail = f"Its lifetime is {duration(lifetime)}. {story}"
        yield failed(
            f"The {label_of(context)} should have expired {overdue} ago", fix, detail, is_sure=not context.error.cause
        )
    elif lifetime == math.inf and _NO_MESSAGE not in context.error.codes:
        yield from _without_lifetime(context, entry, last, story)
    if _is_object(context):
        yield from _content(context, entry, description)


def _lifetime(revision: Revision, config: InfoConfig) -> float:
    """Return the seconds after which the server removes a value; infinite if it does not."""
    max_age = config.max_age / NANOSECONDS or math.inf
    if revision.ttl == math.inf:
        return math.inf
    if not (revision.ttl and config.allow_msg_ttl):
        return max_age
    # with a history, servers extend a TTL to that of the markers
    least = config.subject_delete_marker_ttl / NANOSECONDS if config.max_msgs_per_subject != 1 else 0.0
    return min(max_age, max(revision.ttl, least))


def _without_lifetime(context: RequestContext, entry: BucketEntry, last: Revision, story: str) -> Iterator[Note]:
    allows_ttl = entry.info.get().config.allow_msg_ttl
    name = f"{label_of(context)} in {entry.stream}"
    if allows_ttl and not last.ttl:
        fix = "If it should expire, send Nats-TTL with every write: an update does not keep the TTL of the create"
        detail = f"The bucket allows a TTL for each key, and has no max_age. {story}"
        yield possible(f"The last value of {name} has no TTL, so it does not expire", fix, detail)
    elif not allows_ttl and 0 < last.ttl < math.inf:
        fix = "Create the copy with allow_msg_ttl, or let the origin write limit markers (subject_delete_marker_ttl)"
        detail = f"The value has a TTL of {duration(last.ttl)}, but the stream lacks allow_msg_ttl. {story}"
        yield possible(f"The TTL of {name} has no effect", fix, detail)


def _target(link: ObjectDescription) -> str:
    return f"{link.link_name} in {link.link_bucket}" if link.link_name else f"the store {link.link_bucket}"


def _content(context: RequestContext, entry: BucketEntry, description: ObjectDescription | None) -> Iterator[Note]:
    name = f"Object {cut_middle(context.complaint.entry, _LONGEST_NAME)}"
    fix = f"Put the object again. If you have no copy, {doctor_command('backup list')} shows the backups"
    if description is None:
        yield possible(f"{name} has a description in an unknown form", fix)
    elif description.link_bucket and isinstance(entry.has_link_target, Missing):
        yield unseen(entry.has_link_target)
    elif description.link_bucket:
        if not entry.has_link_target.get():
            title = f"{name} is a link to {_target(description)}, which does not exist"
            yield failed(title, "Put the target again, or delete the link")
    elif isinstance(entry.stored_chunks, Missing):
        yield unseen(entry.stored_chunks)
    elif entry.stored_chunks.value < description.chunks:
        title = f"{name} has only {entry.stored_chunks.value} of its {plural(description.chunks, 'chunk')}"
        yield failed(title, fix, "Clients list it, but a get waits for the missing chunks or fails.")
    elif entry.stored_chunks.value > description.chunks:
        title = f"{name} has {plural(entry.stored_chunks.value, 'chunk')}; expected {description.chunks}"
        yield possible(title, fix, "A client that repeats a chunk causes this. A get can fail with a wrong digest.")
    else:
        text = "its content was not read, so its digest was not checked"
        # only the content can explain an error in reading a complete object
        yield unchecked(text) if context.complaint.error else Note(text)
