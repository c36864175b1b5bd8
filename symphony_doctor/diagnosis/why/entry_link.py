"""The link of one key or object: its last revision, its lifetime, and for an object its chunks."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from typing import Final

from symphony_doctor.diagnosis.why.context import (
    MISSPELT,
    Note,
    RequestContext,
    fault_note,
    note_that_no,
    possible_cause,
    suggest_names,
    unchecked_note,
    unseen_note,
)
from symphony_doctor.diagnosis.why.entry_names import is_valid_key
from symphony_doctor.diagnosis.why.operations import NO_MESSAGE
from symphony_doctor.diagnosis.why.settings.model import ValueUnit, format_setting_value
from symphony_doctor.diagnosis.why.stored import BucketEntry, EntryOperation, InfoConfig, ObjectDescription, Revision
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import cut_middle, plural
from symphony_doctor.output.reports._words import clock, duration

_WRONG_LAST_SEQUENCE: Final = 10071

_EXPIRY_DELAY_SECONDS: Final = 10.0
"""Seconds by which a healthy server can be late with the removal of a message."""

_MAX_SHOWN_REVISIONS: Final = 3
_MAX_NAME_CHARACTERS: Final = 100
_REMOVALS: Final = {
    EntryOperation.DELETED: "was deleted by a client",
    EntryOperation.PURGED: "was purged by a client",
    EntryOperation.EXPIRED: "expired",
    EntryOperation.REMOVED: "was removed by a purge or a delete in its stream",
}


def key_link(context: RequestContext) -> Iterator[Note]:
    """Judge the key of the complaint. For the error "wrong last sequence", compare the revisions too."""
    if not context.complaint.key or _is_object(context):
        return
    yield from _judge_entry(context)
    entry = context.live.entry
    if _WRONG_LAST_SEQUENCE not in context.error.codes or not isinstance(entry, BucketEntry):
        return
    if entry.is_from_leader and isinstance(entry.last, Seen):
        yield from _explain_wrong_revision(context, entry, entry.last.value)


def object_link(context: RequestContext) -> Iterator[Note]:
    """Judge the object of the complaint, if it names one."""
    if _is_object(context):
        yield from _judge_entry(context)


def label_of(context: RequestContext) -> str:
    """Return ``key NAME`` or ``object NAME``."""
    return f"{'object' if _is_object(context) else 'key'} {cut_middle(context.complaint.entry, _MAX_NAME_CHARACTERS)}"


def now_of(context: RequestContext, entry: BucketEntry) -> float:
    """Return the time of the reading in Unix seconds, on the server's clock if that is known."""
    return entry.info.value.ts.timestamp() if isinstance(entry.info, Seen) else context.cluster.observed_at


def age_of(revision: Revision, now: float) -> str:
    """Return the age of a revision as a text such as ``3 min ago``."""
    return f"{duration(max(0.0, now - revision.stored_at))} ago"


def is_read(context: RequestContext) -> bool:
    """Tell whether the complaint is about reading the key. A write does not need it to exist.

    With an error, that is so for "key not found". Without one, a subject of a bucket means a write.
    """
    if context.complaint.error:
        return NO_MESSAGE in context.error.codes
    return not context.complaint.subject.startswith(("$KV.", "$O."))


def _is_object(context: RequestContext) -> bool:
    """Tell whether the complaint names an object, or its bucket has turned out to be an object store."""
    entry = context.live.entry
    return bool(context.complaint.object) or (isinstance(entry, BucketEntry) and entry.stream.startswith("OBJ_"))


def _judge_entry(context: RequestContext) -> Iterator[Note]:
    """Yield the state of the key or the object that the complaint names, or the reason why it was not read."""
    complaint = context.complaint
    # None if no read was tried, Missing if it failed
    entry = context.live.entry
    is_key_value_bucket = context.stream is not None and context.stream.name.startswith("KV_")
    is_bucket_identified = complaint.account and complaint.stream.startswith(("KV_", "OBJ_"))
    if is_key_value_bucket and not is_valid_key(complaint.entry):
        yield fault_note(f"{complaint.entry} is not a valid key", "Use a key without spaces and without empty parts")
    elif entry is None and not is_bucket_identified:
        yield note_that_no("bucket of one account was found; use --bucket and --account")
    elif entry is None:
        yield unseen_note(context.live.lacking)
    elif isinstance(entry, Missing):
        yield unseen_note(entry)
    else:
        yield from _judge_last_revision(context, entry)


def _judge_last_revision(context: RequestContext, entry: BucketEntry) -> Iterator[Note]:
    """Yield what the last message of a key or an object shows: that it has a value, was removed, or does not exist.

    ``entry.revisions`` is the number of messages that the stream lists for it. If there are some, but a get finds none,
    the message may be damaged.
    """
    if isinstance(entry.last, Missing):
        yield unseen_note(entry.last)
        if entry.revisions:
            yield Note(f"{entry.stream} has {plural(entry.revisions, 'message')} for it, possibly a delete marker")
        return
    last = entry.last.value
    if last is None and entry.revisions:
        title = f"{entry.stream} lists {label_of(context)}, but a get finds no message"
        fix = f"Check the stored copies with {doctor_command('verify')}, which offers the repair"
        yield fault_note(title, fix, "A server also returns 'not found' for a message that is damaged.")
    elif last is None:
        yield _absent_entry_note(context, entry)
    elif last.operation is EntryOperation.WRITTEN:
        yield from _judge_present_entry(context, entry, last)
    else:
        yield _removed_entry_note(context, entry, last)


def _explain_wrong_revision(context: RequestContext, entry: BucketEntry, last: Revision | None) -> Iterator[Note]:
    """Yield the cause of the error "wrong last sequence": the client has expected another revision of the key.

    ``last`` is the key's last revision, or ``None`` if it has no message. The error names the revision that the key had
    at that time. The cause is certain only if the key still has exactly that revision.
    """
    label = label_of(context)
    if last is None:
        title = f"{entry.stream} has no revision of {label}, so it refuses an update"
        yield fault_note(title, "Let the client create or put the key", _possible_removals(entry), is_sure=False)
        return

    match = re.search(r"(?i)wrong last sequence: (\d{1,19})", context.complaint.error)
    sequence_in_error = match[1] if match else ""
    is_unchanged = bool(sequence_in_error) and int(sequence_in_error) == last.sequence
    title = f"The {label} has revision {last.sequence}, so a create or an update of another revision is refused"
    detail = f"That revision was {last.operation} {age_of(last, now_of(context, entry))}."
    if sequence_in_error and int(sequence_in_error) < last.sequence:
        detail += f" The error names {sequence_in_error}, so a client has changed the key since."
    fix = "Let the client get the key and update it with its revision, or put it without one"
    yield fault_note(title, fix, detail, is_sure=is_unchanged)


def _fault_of_reading(context: RequestContext, title: str, fix: str, detail: str, *, is_sure: bool = True) -> Note:
    """Return a note on a state of the key that makes a read find nothing.

    It fails the link if the complaint is about a read and the evidence ``is_sure``. It is a plain note if the complaint
    has another known error, and a possible cause otherwise.
    """
    if context.error.cause and not is_read(context):
        return Note(f"{title}. {detail}")
    return fault_note(title, fix, detail, is_sure=is_sure and is_read(context))


def _absent_entry_note(context: RequestContext, entry: BucketEntry) -> Note:
    """Return the fault that the bucket has no message for the key, with possible reasons and similar names."""
    label = label_of(context)
    is_sure = entry.is_from_leader and isinstance(entry.info, Seen)
    title = f"{entry.stream} has no message for {label}" if is_sure else f"A get of {label} finds no message"
    sentences = [_possible_removals(entry)]
    if similar_names := suggest_names(context.complaint.entry, items_of(entry.other_names), 0.5, MISSPELT):
        sentences.append(similar_names)
    if isinstance(entry.other_names, Missing):
        sentences.append(f"Similar names were not searched: {entry.other_names.why}.")
    fix = f"Check the name, or write it again. If it is lost, {doctor_command('backup list')} shows the backups"
    return _fault_of_reading(context, title, fix, " ".join(sentences), is_sure=is_sure)


def _possible_removals(entry: BucketEntry) -> str:
    """Return sentences on how a key can be absent without a delete marker, given the state of its bucket."""
    if isinstance(entry.info, Missing):
        return "It was never written, or was removed without a marker, or this replica or mirror lacks it."
    config = entry.info.value.config
    state = entry.info.value.state
    has_every_message = state.messages == state.last_seq
    if has_every_message:
        return (
            "The sequences have no gap, so no expiry or purge has removed it. "
            "It was never stored here, unless the bucket has started empty again or was restored."
        )
    causes = []
    if config.max_age:
        causes.append(f"max_age ({format_setting_value(config.max_age, ValueUnit.NANOSECONDS)})")
    if config.allow_msg_ttl:
        causes.append("its TTL")
    causes.append("a purge or a limit")
    return f"Either it was never stored here, or it was removed and has no marker: by {', '.join(causes)}."


def _removed_entry_note(context: RequestContext, entry: BucketEntry, marker: Revision) -> Note:
    """Return the fault that a key or an object was removed: its last revision marks a deletion, a purge or an expiry.

    The remedy depends on whether it has expired, and on whether the bucket still has an earlier value.
    """
    now = now_of(context, entry)
    label = label_of(context)
    capitalised_label = label[0].upper() + label[1:]
    title = f"{capitalised_label} {_REMOVALS[marker.operation]} {age_of(marker, now)}"

    has_expired = marker.operation is EntryOperation.EXPIRED
    is_marker_of_client = marker.operation in {EntryOperation.DELETED, EntryOperation.PURGED}
    max_age = entry.info.value.config.max_age if isinstance(entry.info, Seen) else 0
    detail = f"The marker is revision {marker.sequence} of {clock(marker.stored_at)} UTC."
    if is_marker_of_client and not _is_object(context):
        detail += " Any write with the header KV-Operation is such a marker."
    if has_expired and max_age:
        detail += f" The bucket has a max_age of {duration(max_age / NANOSECONDS)}."
    detail = f"{detail} {_describe_history(entry, now)}".strip()
    fix = _fix_for_removed_entry(entry, has_expired=has_expired)
    # only the leader's response is certain: any other replica may be behind, and lack a later write
    return _fault_of_reading(context, title, fix, detail, is_sure=entry.is_from_leader)


def _fix_for_removed_entry(entry: BucketEntry, *, has_expired: bool) -> str:
    """Return the advice for a removed key or object: how to keep it from expiring, or where its old value is."""
    if has_expired:
        return "Write it again. To keep it, let its client write it before its TTL or the bucket's max_age ends"
    earlier_values = [revision for revision in entry.earlier if revision.operation is EntryOperation.WRITTEN]
    if earlier_values:
        return (
            f"If this is not intended, write it again. "
            f"The bucket still has the value of revision {earlier_values[-1].sequence}"
        )
    return f"If this is not intended, write it again. {doctor_command('backup list')} shows the backups"


def _describe_history(entry: BucketEntry, now: float) -> str:
    """Return a sentence on the revisions before the last one, the newest first; empty without any."""
    shown = list(reversed(entry.earlier[-_MAX_SHOWN_REVISIONS:]))
    parts = [f"revision {revision.sequence} {revision.operation} {age_of(revision, now)}" for revision in shown]
    unshown_count = entry.revisions - 1 - len(shown)
    if unshown_count > 0:
        parts.append(f"{unshown_count} not shown")
    return f"Earlier: {', '.join(parts)}." if parts else ""


def _judge_present_entry(context: RequestContext, entry: BucketEntry, last: Revision) -> Iterator[Note]:
    """Yield a description of a key or an object that has a value, and then its faults.

    ``last`` is the revision with that value. The faults: it should have expired by now; it never expires, although
    it seems meant to; or the content of an object is incomplete.
    """
    now = now_of(context, entry)
    lifetime = _lifetime_seconds(last, entry.info.value.config) if isinstance(entry.info, Seen) else math.inf
    expires_at = last.stored_at + lifetime
    yield Note(_describe_value(entry, last, expires_at, now))
    history = (
        f"Revision {last.sequence} was written at {clock(last.stored_at)} UTC. {_describe_history(entry, now)}".strip()
    )
    yield Note(history)
    if isinstance(entry.info, Missing):
        yield unseen_note(entry.info)
    elif now > expires_at + _EXPIRY_DELAY_SECONDS:
        overdue = duration(now - last.stored_at - lifetime)
        title = f"The {label_of(context)} should have expired {overdue} ago"
        fix = f"Delete it with a client. If more are overdue, restart the leader with {doctor_command('restart')}"
        detail = f"Its lifetime is {duration(lifetime)}. {history}"
        # a late expiry does not explain a known error, so it is then only a possible cause
        yield fault_note(title, fix, detail, is_sure=not context.error.cause)
    elif lifetime == math.inf and NO_MESSAGE not in context.error.codes:
        # a value that never expires may be the complaint, unless the error is "key not found"
        yield from _judge_missing_ttl(context, entry, last, history)
    if _is_object(context):
        yield from _judge_object_content(context, entry, last.description)


def _describe_value(entry: BucketEntry, last: Revision, expires_at: float, now: float) -> str:
    """Return one line with the revision, the age, the size and the expiry of a key or an object.

    Only an object has a description. The times are Unix seconds; ``expires_at`` is infinite without an expiry.
    """
    description = last.description
    facts = [f"revision {last.sequence} written {age_of(last, now)}"]
    if description is None:
        facts.append(format_size(last.size))
    elif description.link_bucket:
        facts.append(f"a link to {_describe_link_target(description)}")
    else:
        facts.append(format_size(description.size))
    if description is not None and isinstance(entry.stored_chunks, Seen):
        facts.append(f"{entry.stored_chunks.value} of {plural(description.chunks, 'chunk')}")
    if now < expires_at < math.inf:
        facts.append(f"expires in {duration(expires_at - now)}")
    if entry.revisions > 1:
        facts.append(f"{entry.revisions - 1} earlier")
    return ", ".join(facts)


def _lifetime_seconds(revision: Revision, config: InfoConfig) -> float:
    """Return the seconds after which the server removes a value; infinite if it does not.

    A TTL of ``never`` (infinite) overrides max_age. Otherwise the shorter of max_age and an allowed TTL counts.
    """
    max_age = config.max_age / NANOSECONDS if config.max_age else math.inf
    if revision.ttl == math.inf:
        return math.inf
    if not (revision.ttl and config.allow_msg_ttl):
        return max_age
    # if a bucket keeps several revisions of a key, the server raises a TTL to that of the delete markers
    min_ttl = config.subject_delete_marker_ttl / NANOSECONDS if config.max_msgs_per_subject != 1 else 0.0
    return min(max_age, max(revision.ttl, min_ttl))


def _judge_missing_ttl(context: RequestContext, entry: BucketEntry, last: Revision, history: str) -> Iterator[Note]:
    """Yield a possible cause if a key's value never expires, although it seems meant to.

    Either the bucket allows a TTL for each key and the ``last`` revision has none, or that revision has a TTL which
    the bucket ignores. ``history`` is a text on the key's revisions, which ends the detail.
    """
    allows_ttl = entry.info.get().config.allow_msg_ttl
    name = f"{label_of(context)} in {entry.stream}"
    if allows_ttl and not last.ttl:
        fix = "If it should expire, send Nats-TTL with every write: an update does not keep the TTL of the create"
        detail = f"The bucket allows a TTL for each key, and has no max_age. {history}"
        yield possible_cause(f"The last value of {name} has no TTL, so it does not expire", fix, detail)
    elif not allows_ttl and 0 < last.ttl < math.inf:
        # such a stream refuses a write with a TTL, so it has copied this value from an origin
        fix = "Create the copy with allow_msg_ttl, or let the origin write limit markers (subject_delete_marker_ttl)"
        detail = f"The value has a TTL of {duration(last.ttl)}, but the stream lacks allow_msg_ttl. {history}"
        yield possible_cause(f"The TTL of {name} has no effect", fix, detail)


def _describe_link_target(link: ObjectDescription) -> str:
    return f"{link.link_name} in {link.link_bucket}" if link.link_name else f"the store {link.link_bucket}"


def _judge_object_content(
    context: RequestContext, entry: BucketEntry, description: ObjectDescription | None
) -> Iterator[Note]:
    """Yield whether an object has as many chunks as its description lists, or whether its link has a target.

    An object store keeps a description of each object, and its content in chunks. A link object has no content, and
    refers to another object or store. ``description`` is ``None`` if it could not be parsed.
    """
    label = f"Object {cut_middle(context.complaint.entry, _MAX_NAME_CHARACTERS)}"
    fix = f"Put the object again. If you have no copy, {doctor_command('backup list')} shows the backups"
    if description is None:
        yield possible_cause(f"{label} has a description in an unknown form", fix)
        return

    is_link_object = bool(description.link_bucket)
    if is_link_object:
        yield from _judge_link_object(entry, description, label)
        return

    if isinstance(entry.stored_chunks, Missing):
        yield unseen_note(entry.stored_chunks)
        return
    stored_count = entry.stored_chunks.value
    if stored_count < description.chunks:
        title = f"{label} has only {stored_count} of its {plural(description.chunks, 'chunk')}"
        yield fault_note(title, fix, "Clients list it, but a get waits for the missing chunks or fails.")
    elif stored_count > description.chunks:
        title = f"{label} has {plural(stored_count, 'chunk')}; expected {description.chunks}"
        yield possible_cause(
            title, fix, "A client that repeats a chunk causes this. A get can fail with a wrong digest."
        )
    else:
        text = "its content was not read, so its digest was not checked"
        # All chunks are there, so only their content could explain an error of the client. With an error, the note
        # therefore marks the content as unchecked; without one, it is plain information.
        yield unchecked_note(text) if context.complaint.error else Note(text)


def _judge_link_object(entry: BucketEntry, link: ObjectDescription, label: str) -> Iterator[Note]:
    """Yield a note if the target of a link object does not exist, or was not read. ``label`` names the object."""
    if isinstance(entry.has_link_target, Missing):
        yield unseen_note(entry.has_link_target)
    elif not entry.has_link_target.value:
        title = f"{label} is a link to {_describe_link_target(link)}, which does not exist"
        yield fault_note(title, "Put the target again, or delete the link")
