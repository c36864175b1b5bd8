"""A mirror holds what its origin holds, and a mirror or a source follows its origin."""

from __future__ import annotations

from functools import cached_property
from math import inf

from msgspec.structs import replace
from symphony_doctor.api import (
    SYSTEM_BUCKETS,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Remedy,
    RequestEffect,
    Severity,
    StreamConfig,
    StreamState,
    check,
    plural,
    size_words,
)
from symphony_doctor.internal_api import by_key, gaps_of, node_finding, reported_at, retention, selects_all, timing

from ..common.causes import AT_RISK, DISCONNECTED, anywhere, of_same_subject
from ..common.clocks import is_young
from ..common.ongoing_complaints import duration
from ..common.origins import Link, Links, is_replaced
from ..common.samples import states_before
from ..common.streams import subject_of
from ..common.wording import account_words, by_server_name, login
from ..remedies.commands import show
from ..remedies.mirrors import accept_alike, copy_again, expire_alike, purge_removed, reconnect

_EXPIRY = 5.0
"""Seconds by which two streams with the same max_age can remove a message apart."""

_SHORTEST_GUARD = len("Nats-Batch-Id:1\r\n")
_BUCKETS = ("KV_", "OBJ_")


@check(
    "JS029",
    name="mirror-differs",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM, Kind.SERVER),
    explained_by=(*of_same_subject("JS008"), *DISCONNECTED, *AT_RISK, *anywhere("SV002")),
    must_last=True,
    link="mirror",
    affects_requests=RequestEffect.CERTAIN,
)
def mirror_differs(
    cluster: Cluster, *, behind_seconds: float = 10.0, young_seconds: float = 45.0
) -> Iterator[Finding | Gap]:
    """A mirror has other messages than its origin, or a connected mirror or source does not follow it.

    What it means: readers get removed or expired keys, or miss messages, although the stream reports no error. A
    mirror copies new messages from its origin, but not purges or expirations. The mirror of a bucket also
    responds to reads of that bucket.

    How it is seen: the numbers of messages or the last sequences of both differ in two samples, beyond what is in
    transit (JSZ). A stream does not follow if it lacks a message for behind_seconds and makes no progress. Its leader
    and that of the origin must be older than young_seconds. A mirror with other limits than its origin is an archive
    or a cache and is not reported, except for a bucket whose keys expire. At equal numbers, the mirror of a system
    bucket is also compared by its bytes and the times of its first and last message.

    What else it could be: a backup that keeps purged messages on purpose. Or delete markers that `nats kv compact`
    removed from the origin, which readers do not see.

    By hand: give the mirror the origin's max_age, purge it, or create it again. Let a stream that does not follow elect
    a new leader.

    Verify: `nats stream info STREAM` shows the same messages and sequences for the mirror and its origin.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM, Kind.SERVER)
    comparison = _Comparison(cluster, behind_seconds, young_seconds)
    namesakes = by_key(comparison.links.namesakes())
    for stream in cluster.streams:
        config = stream.config
        own = retention.led_state(stream)
        if own is None or (config.mirror is None and not config.sources):
            continue
        if (origins := namesakes.get(config.mirror or "")) and all(_is_like(own, each) for each in origins):
            continue
        for link in comparison.links.of(stream):
            origin = retention.led_state(link.origin)
            if origin is not None and (finding := comparison.judge(link, own, origin)) is not None:
                yield finding


class _Comparison:
    """Compares streams with their origins. Their states were not read at the same instant."""

    def __init__(self, cluster: Cluster, behind_seconds: float, young_seconds: float) -> None:
        self.links = Links(cluster)
        self._cluster = cluster
        self._now = reported_at(cluster)
        self._nodes = by_server_name(cluster)
        self._before = states_before(cluster)
        self._behind_seconds = behind_seconds
        self._young_seconds = young_seconds

    def judge(self, link: Link, own: StreamState, origin: StreamState) -> Finding | None:
        """Return the finding on one mirror or source."""
        if retention.removes_acknowledged(origin.config) or (link.is_mirror and is_replaced(own, origin)):
            return None  # JS008 reports a replaced origin
        if link.is_mirror and self._is_ahead(link, own, origin):
            return self._ahead(link, own, origin)
        is_whole = not link.has_start and selects_all(link.filters, self.links.subjects(link.origin))
        if is_whole and self._is_stalled(link, own, origin):
            return self._with_sizes(link, self._stalled(link, own, origin))
        if not link.is_mirror or retention.removes_acknowledged(own.config):
            return None
        if (count := self._surplus(own, origin)) > 0 and not _is_archive(own, origin):
            return self._keeps(link, own, origin, count)
        if is_whole and (count := self._surplus(origin, own)) > 0 and not _is_cache(own.config, origin.config):
            return self._with_sizes(link, self._lacks(link, own, origin, count))
        if self._has_other_values(own, origin) and self._is_view(link, own, origin):
            detail = "Their bytes or times differ at equal sequences, as after a restore. Readers may get old keys."
            return self._finding(link, own, origin, f"has other values than its origin {link.origin.name}", detail)
        return None

    def _is_view(self, link: Link, own: StreamState, origin: StreamState) -> bool:
        """Tell whether a mirror must have exactly the messages of a system bucket, and has as many."""
        if link.origin.name not in SYSTEM_BUCKETS or not link.is_mirror or _counts(own) != _counts(origin):
            return False
        return not (link.filters or link.has_start or _is_cache(own.config, origin.config) or _is_archive(own, origin))

    def _has_other_values(self, own: StreamState, origin: StreamState) -> bool:
        key = origin.account, origin.config.name, own.config.storage
        newer = self._newer.get(key) if own.created_at < origin.created_at else None
        return _contradicts(own, origin) or bool(newer and own.stored_bytes not in newer)

    @cached_property
    def _newer(self) -> dict[tuple[str, str, str], list[int]]:
        """Return the bytes of the views that have never followed a former origin, by origin and storage."""
        states = ((each, retention.led_state(each.stream), retention.led_state(each.origin)) for each in self.links)
        return by_key(
            ((origin.account, origin.config.name, own.config.storage), own.stored_bytes)
            for link, own, origin in states
            if own and origin and own.created_at > origin.created_at and self._is_view(link, own, origin)
        )

    def _is_ahead(self, link: Link, own: StreamState, origin: StreamState) -> bool:
        before = self._before.get((own.account, own.config.name))
        if before is not None:
            return origin.last_sequence < min(before.last_sequence, own.last_sequence) and not link.has_start
        # a message that was written between the two responses is newer than the origin's last one
        is_in_transit = origin.last_at <= own.last_at > self._now - timing.SOURCE_CONTACT
        return origin.last_sequence < own.last_sequence and not link.has_start and not is_in_transit

    def _surplus(self, one: StreamState, other: StreamState) -> int:
        """Return the least number of messages that one stream has, and that the other has removed or skipped."""
        age = retention.limit(one.config, "max_age")
        now = max(self._cluster.observed_at, one.last_at, other.last_at)
        if age <= retention.limit(other.config, "max_age") and one.first_at + age / timing.NANOSECONDS < now + _EXPIRY:
            return 0
        if one.last_sequence < other.last_sequence and _can_shrink(other):
            return 0
        return one.messages - other.messages - max(0, one.last_sequence - other.last_sequence)

    def _is_stalled(self, link: Link, own: StreamState, origin: StreamState) -> bool:
        upstream = next((each for each in own.upstreams if each.name == link.origin.name), None)
        if (
            upstream is None
            or upstream.error
            or not 0 <= upstream.active <= timing.SOURCE_CONTACT
            or not origin.messages
        ):
            return False  # JS008 reports a lost connection
        if link.is_mirror:
            behind = origin.last_sequence - own.last_sequence
            exists = behind > origin.deleted or origin.messages > own.messages
        else:
            # a source has its own sequences, and stores a message with the time of its arrival
            has_time = bool(own.messages and not retention.removes_acknowledged(own.config)) or not own.last_sequence
            # it skips a message with the Nats-Msg-Id of one that it has stored within its window
            is_held_up = upstream.lag or _takes_less(link)
            window = 0 if is_held_up else retention.number(own.config, "duplicate_window") / timing.NANOSECONDS
            is_older = origin.last_at - own.last_at > window + self._behind_seconds or _outlives(own, origin)
            behind = int(has_time and is_older)
            exists = not origin.deleted
        is_recent = self._now - origin.last_at < self._behind_seconds
        # the origin's last message may have been deleted before it was copied
        if behind <= 0 or not (exists or is_recent or upstream.lag):
            return False
        before = self._before.get((own.account, own.config.name), own)
        return (
            (not is_recent or origin.last_at - own.last_at > 3 * self._behind_seconds)
            and before.last_sequence == own.last_sequence
            and not (retention.refuses_when_full(own.config) and retention.reached_limit(own))
            and not (self._is_young(own) or self._is_young(origin))
        )

    def _is_young(self, state: StreamState) -> bool:
        node = self._nodes.get(state.leader)
        is_new = self._now - max(state.created_at, state.led_since) < self._young_seconds
        return is_new or (node is not None and is_young(self._cluster, node.name, self._young_seconds))

    def _finding(self, link: Link, own: StreamState, origin: StreamState, what: str, detail: str) -> Finding:
        node = self._nodes.get(own.leader)
        nodes = (node.name,) if node is not None else tuple(sorted(link.stream.listed_by))
        kind = "Mirror" if link.is_mirror else "Stream"
        return node_finding(
            title=f"{kind} {link.stream.name} of {account_words(self._cluster, own.account)} {what}",
            detail=detail,
            subject=subject_of(link.stream),
            evidence=(
                EvidenceEntry(each, "JSZ", f"as {link.origin.name}: {_content(origin)}", _content(own))
                for each in nodes
            ),
            remedies=copy_again(self._cluster, link.stream, link.origin) if link.is_mirror else (),
        )

    def _with_sizes(self, link: Link, found: Finding) -> Finding:
        """Add a limit that can be the cause of missing messages: no other remedy helps while it stays."""
        size = retention.limit(link.stream.config, "max_msg_size")
        if not _takes_less(link):
            return found
        return replace(
            found,
            detail=f"{found.detail} It refuses messages above {size_words(int(size))} (max_msg_size), "
            "and its origin does not.",
            remedies=(accept_alike(self._cluster, link.stream, link.origin),),
        )

    def _ahead(self, link: Link, own: StreamState, origin: StreamState) -> Finding:
        count = plural(own.last_sequence - origin.last_sequence, "message")
        detail = (
            f"The origin may have lost its last messages, or was restored or created again. The mirror will skip the "
            f"next {count}, and may have the only copy of the former ones."
        )
        return replace(
            self._finding(link, own, origin, f"is ahead of its origin {link.origin.name} by {count}", detail),
            decision=f"Decide whether {link.origin.name} needs the messages that only its mirror has",
        )

    def _keeps(self, link: Link, own: StreamState, origin: StreamState, count: int) -> Finding:
        cluster = self._cluster
        name = link.origin.name
        age = retention.limit(origin.config, "max_age")
        readers = (
            f"Reads of {name} can return them too"
            if retention.setting(own.config, "mirror_direct")
            else "Its readers get them"
        )
        has_expired = retention.limit(own.config, "max_age") > age
        cause = (
            f"They expired there after {duration(age / timing.NANOSECONDS)}"
            if has_expired
            else "They were purged or deleted there"
        )
        what = f"keeps {plural(count, 'message')} that its origin {name} has removed"
        found = self._finding(link, own, origin, what, f"{cause}. {readers}.")
        if has_expired:
            return replace(found, remedies=(expire_alike(cluster, link.stream, link.origin),))
        # a purge helps only with messages before the origin's first one
        if origin.first_sequence - own.first_sequence >= count and not retention.setting(own.config, "deny_purge"):
            purge = purge_removed(cluster, link.stream, link.origin, origin.first_sequence)
            return replace(found, remedies=(purge, *found.remedies))
        return found

    def _lacks(self, link: Link, own: StreamState, origin: StreamState, count: int) -> Finding:
        what = f"lacks {plural(count, 'message')} of its origin {link.origin.name}"
        return self._finding(link, own, origin, what, "It has passed their sequences, and does not copy them again.")

    def _stalled(self, link: Link, own: StreamState, origin: StreamState) -> Finding:
        name = link.origin.name
        if not link.is_mirror and _outlives(own, origin):
            detail = "The source waits for the sequence after the last one of the former stream."
            what = f"lacks {plural(origin.messages, 'message')} of its source {name}, which was created again"
            remedy = Remedy(
                f"Give source {name} a new filter_subject that names all its subjects, so that the server copies it "
                "from its first message",
                (show("stream", "info", name=link.stream.name),),
                preconditions=(login(self._cluster, own.account),),
            )
            return replace(self._finding(link, own, origin, what, detail), remedies=(remedy,))
        lag = max(each.lag for each in own.upstreams if each.name == name)
        behind = origin.last_sequence - own.last_sequence if link.is_mirror else lag
        what = f"does not follow {name}" + (f": behind by {plural(behind, 'message')}" if behind else "")
        found = self._finding(link, own, origin, what, "It is connected and reports no error, but stores nothing new.")
        if own.replicas:
            return replace(found, remedies=(reconnect(self._cluster, link.stream),))
        check_it = Remedy(
            "Check the log of its node for errors of this stream", (show("stream", "info", name=link.stream.name),)
        )
        return replace(found, remedies=found.remedies or (check_it,))


def _takes_less(link: Link) -> bool:
    return retention.limit(link.stream.config, "max_msg_size") < retention.limit(link.origin.config, "max_msg_size")


def _counts(state: StreamState) -> tuple[int, int]:
    return state.messages, state.last_sequence


def _is_like(own: StreamState, origin: StreamState) -> bool:
    return _counts(own) == _counts(origin) and own.created_at >= origin.created_at and not _contradicts(own, origin)


def _contradicts(own: StreamState, origin: StreamState) -> bool:
    """Tell whether times or bytes rule out that a mirror with the counts of its origin has the same messages.

    On disk a message takes 14 bytes more, or 18 with headers. A mirror drops the headers that guard a write, and gives
    a sequence that it skips the present time.
    """
    if not (own.messages and own.first_at and origin.first_at):
        return False
    fewer = origin.stored_bytes - own.stored_bytes - 14 * own.messages * (origin.config.is_file - own.config.is_file)
    has_other_size = origin.config.is_file and (fewer < 0 or (fewer < _SHORTEST_GUARD and fewer % 4 > 0))
    return has_other_size or own.first_at != origin.first_at or 0 < own.last_at < origin.last_at


def _outlives(own: StreamState, origin: StreamState) -> bool:
    """Tell whether a stream with sources has stored nothing since its origin was created again."""
    return (
        0 < own.last_at < origin.created_at - timing.CLOCK_TOLERANCE < origin.first_at
        and own.created_at < origin.created_at
    )


def _can_shrink(state: StreamState) -> bool:
    """Tell whether one new message can remove several: by a rollup, or by its size."""
    config = state.config
    has_rollups = (
        bool(retention.setting(config, "allow_rollup_hdrs")) and retention.limit(config, "max_msgs_per_subject") > 1
    )
    return has_rollups or (not retention.refuses_when_full(config) and retention.limit(config, "max_bytes") < inf)


def _removing_limits(config: StreamConfig) -> dict[str, float]:
    """Return the limits at which a stream removes messages."""
    is_refusing = retention.refuses_when_full(config)
    return {
        key: inf if is_refusing and key in {"max_msgs", "max_bytes"} else retention.limit(config, key)
        for key in retention.LIMITS
    }


def _is_archive(mirror: StreamState, origin: StreamState) -> bool:
    """Tell whether a mirror keeps more than its origin by design, or keeps only what readers do not see."""
    config = origin.config
    own = _removing_limits(mirror.config)
    wider = {key for key, value in _removing_limits(config).items() if own[key] > value}
    is_bucket = config.name.startswith(_BUCKETS)
    if retention.setting(config, "subject_delete_marker_ttl"):
        return True  # a marker replaces each removed key, and stays in the mirror
    if is_bucket and "max_age" in wider:
        return False
    # a TTL of single messages passes at different moments, and the chunks of a deleted object are never read
    has_ttls = retention.setting(config, "allow_msg_ttl") and (
        not is_bucket or retention.setting(mirror.config, "allow_msg_ttl")
    )
    return bool(wider or has_ttls or (config.name.startswith("OBJ_") and origin.messages))


def _is_cache(mirror: StreamConfig, origin: StreamConfig) -> bool:
    """Tell whether a mirror keeps less than its origin by design."""
    theirs = _removing_limits(origin)
    is_narrower = any(value < theirs[key] for key, value in _removing_limits(mirror).items())
    is_merging = any(path.endswith(".dest") for path, _ in mirror.settings)
    return is_narrower or is_merging or bool(retention.setting(mirror, "allow_msg_ttl"))


def _content(state: StreamState) -> str:
    return f"{plural(state.messages, 'message')}, sequences {state.first_sequence} to {state.last_sequence}"
