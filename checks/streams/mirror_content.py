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
    Stream,
    StreamConfig,
    StreamState,
    UpstreamState,
    check,
    format_size,
    plural,
)
from symphony_doctor.internal_api import by_key, gaps_of, node_finding, reported_at, retention, selects_all, timing

from ..common.causes import AT_RISK, DISCONNECTED, anywhere, of_same_subject
from ..common.clocks import is_young
from ..common.ongoing_complaints import duration
from ..common.origins import OriginLink, OriginLinks, is_replaced
from ..common.samples import states_before
from ..common.streams import subject_of
from ..common.wording import account_text, by_server_name, login
from ..remedies.commands import show
from ..remedies.mirrors import accept_alike, copy_again, expire_alike, purge_removed, reconnect

_EXPIRY_TOLERANCE_SECONDS = 5.0
"""Seconds by which two streams with the same max_age can remove a message apart."""

_SHORTEST_GUARD_HEADER_BYTES = len("Nats-Batch-Id:1\r\n")
"""The size of the shortest header that guards a write. A mirror drops such headers."""

_DISK_OVERHEAD_BYTES = 14
"""The bytes that a message takes more on disk than in memory."""

_HEADER_OVERHEAD_BYTES = 4
"""The further bytes that a message with headers takes on disk."""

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
    comparer = _OriginComparer(cluster, behind_seconds, young_seconds)
    # a mirror names its origin without the account, and several accounts can have a stream of that name
    possible_origins_by_name = by_key(comparer.links.possible_origins())
    for stream in cluster.streams:
        state = retention.led_state(stream)  # as its leader reports it
        has_origin = stream.config.mirror is not None or stream.config.sources
        if state is None or not has_origin:
            continue
        # Finding the right origin is not needed if the mirror is in sync with every stream that has the origin's name.
        possible_origins = possible_origins_by_name.get(stream.config.mirror or "")
        if possible_origins and all(_is_in_sync(state, origin) for origin in possible_origins):
            continue
        yield from comparer.compare_with_origins(stream, state)


class _OriginComparer:
    """Compares mirrors, and streams with sources, with their origins.

    In all methods, ``state`` is that of the stream that copies, and ``origin`` that of the stream that it copies from.
    The two were not read at the same instant, so a difference counts only if messages in transit cannot explain it.
    """

    def __init__(self, cluster: Cluster, behind_seconds: float, young_seconds: float) -> None:
        self.links = OriginLinks(cluster)
        self._cluster = cluster
        self._now = reported_at(cluster)
        self._nodes_by_server = by_server_name(cluster)
        self._earlier_states = states_before(cluster)
        self._behind_seconds = behind_seconds
        self._young_seconds = young_seconds

    def compare_with_origins(self, stream: Stream, state: StreamState) -> Iterator[Finding]:
        """Yield at most one finding for each origin that a stream mirrors or sources. ``state`` is the stream's own."""
        for link in self.links.of(stream):
            origin_state = retention.led_state(link.origin)
            if origin_state is None:
                continue  # only the report of the origin's leader is up to date, and there is none
            finding = self.compare(link, state, origin_state)
            if finding is not None:
                yield finding

    def compare(self, link: OriginLink, state: StreamState, origin: StreamState) -> Finding | None:
        """Return the finding on the first fault of a mirror or source against its origin, or ``None``.

        ``state`` is that of the copying stream, and ``origin`` that of the stream it copies. Both kinds can stall.
        Only a mirror can also be ahead of its origin, or have other content.
        """
        if retention.removes_acknowledged(origin.config):
            return None  # the origin removes what was copied
        if link.is_mirror:
            if is_replaced(state, origin):
                return None  # JS008 reports an origin that was deleted and created again
            if self._is_ahead(link, state, origin):
                return self._ahead_finding(link, state, origin)
        copies_everything = self._copies_everything(link)
        if copies_everything and self._is_stalled(link, state, origin):
            return self._with_size_limit(link, self._stalled_finding(link, state, origin))
        if not link.is_mirror or retention.removes_acknowledged(state.config):
            return None  # its content need not match that of the origin
        return self._compare_content(link, state, origin, copies_everything=copies_everything)

    def _copies_everything(self, link: OriginLink) -> bool:
        """Tell whether a mirror or source has neither a start position nor a filter that leaves out messages."""
        return not link.has_start and selects_all(link.filters, self.links.subjects(link.origin))

    def _compare_content(
        self, link: OriginLink, mirror: StreamState, origin: StreamState, *, copies_everything: bool
    ) -> Finding | None:
        """Return the finding that a mirror keeps removed messages, lacks messages, or has other values; or ``None``.

        A mirror may keep more by design (an archive), or less (a cache). Missing messages are a fault only if the
        mirror ``copies_everything``, and has no start position or filter.
        """
        only_in_mirror = self._count_surplus(mirror, origin)
        if only_in_mirror > 0 and not _is_archive(mirror, origin):
            return self._keeps_removed_finding(link, mirror, origin, only_in_mirror)
        only_in_origin = self._count_surplus(origin, mirror) if copies_everything else 0
        if only_in_origin > 0 and not _is_cache(mirror.config, origin.config):
            return self._with_size_limit(link, self._lacks_messages_finding(link, mirror, origin, only_in_origin))
        # only a view, which is a user's mirror of a system bucket, must have exactly the same messages as its origin
        if self._has_other_values(mirror, origin) and self._is_view_with_equal_counts(link, mirror, origin):
            detail = "Their bytes or times differ at equal sequences, as after a restore. Readers may get old keys."
            return self._finding(link, mirror, origin, f"has other values than its origin {link.origin.name}", detail)
        return None

    def _is_view_with_equal_counts(self, link: OriginLink, state: StreamState, origin: StreamState) -> bool:
        """Tell whether a mirror must have exactly the messages of a system bucket, and has as many."""
        if link.origin.name not in SYSTEM_BUCKETS or not link.is_mirror or _counts(state) != _counts(origin):
            return False
        if link.filters or link.has_start:
            return False
        return not _is_cache(state.config, origin.config) and not _is_archive(state, origin)

    def _has_other_values(self, state: StreamState, origin: StreamState) -> bool:
        """Tell whether the size or the times of a mirror show that it has other messages than its origin.

        A mirror that is older than its origin can have the values of a former one. It must then have the size of a view
        that was created later, if there is one.
        """
        if _differs_by_size_or_time(state, origin):
            return True
        if state.created_at >= origin.created_at:
            return False
        correct_sizes = self._sizes_of_newer_views.get((origin.account, origin.config.name, state.config.storage))
        return bool(correct_sizes and state.stored_bytes not in correct_sizes)

    @cached_property
    def _sizes_of_newer_views(self) -> dict[tuple[str, str, str], list[int]]:
        """Return the stored bytes that a correct view has. A view is a user's mirror of a system bucket, its origin.

        Only views that were created after their origin count, because they cannot have the messages of an earlier
        bucket of that name. The key is the account and the name of the origin, and the storage type of the view.
        """
        sizes: dict[tuple[str, str, str], list[int]] = {}
        for link in self.links:
            view = retention.led_state(link.stream)
            origin = retention.led_state(link.origin)
            if not view or not origin:
                continue
            if view.created_at > origin.created_at and self._is_view_with_equal_counts(link, view, origin):
                key = (origin.account, origin.config.name, view.config.storage)
                sizes.setdefault(key, []).append(view.stored_bytes)
        return sizes

    def _is_ahead(self, link: OriginLink, state: StreamState, origin: StreamState) -> bool:
        """Tell whether a mirror has sequences beyond the end of its origin, and not just from a later reading."""
        if link.has_start or state.last_sequence <= origin.last_sequence:
            return False
        earlier = self._earlier_states.get((state.account, state.config.name))
        if earlier is not None:
            return earlier.last_sequence > origin.last_sequence
        # a message that was written between the two responses is recent, and newer than the origin's last one
        is_in_transit = state.last_at >= origin.last_at and state.last_at > self._now - timing.SOURCE_CONTACT
        return not is_in_transit

    def _count_surplus(self, stream: StreamState, other: StreamState) -> int:
        """Return the least number of messages that a stream has, and that the other has removed or skipped."""
        max_age = retention.limit(stream.config, "max_age")
        now = max(self._cluster.observed_at, stream.last_at, other.last_at)
        first_expires_at = stream.first_at + max_age / timing.NANOSECONDS
        is_about_to_expire = first_expires_at < now + _EXPIRY_TOLERANCE_SECONDS
        if is_about_to_expire and max_age <= retention.limit(other.config, "max_age"):
            return 0  # both remove these messages, but not at the same instant
        if stream.last_sequence < other.last_sequence and _can_shrink(other):
            return 0  # a message in transit can have removed them
        in_transit = max(0, stream.last_sequence - other.last_sequence)
        return stream.messages - other.messages - in_transit

    def _is_stalled(self, link: OriginLink, state: StreamState, origin: StreamState) -> bool:
        """Tell whether a mirror or source is connected and behind, and stores nothing new without a visible reason.

        ``state`` is that of the copying stream, and ``origin`` that of the stream it copies. A visible reason is that
        the stream is catching up, is full, or may still be connecting.
        """
        upstream = _connected_upstream(state, link.origin.name)
        if upstream is None:
            return False  # JS008 reports a lost connection
        if not origin.messages:
            return False
        is_origin_active = self._now - origin.last_at < self._behind_seconds
        if not self._has_messages_to_copy(link, state, origin, upstream.lag, is_origin_active=is_origin_active):
            return False
        # while the origin is being written, the newest messages are always on their way, so the tolerance is higher
        may_be_in_transit = is_origin_active and origin.last_at - state.last_at <= 3 * self._behind_seconds
        return not may_be_in_transit and not self._has_reason_to_be_behind(state, origin)

    def _has_reason_to_be_behind(self, state: StreamState, origin: StreamState) -> bool:
        """Tell whether a stream that is behind its origin is catching up, is full, or may still be connecting."""
        earlier = self._earlier_states.get((state.account, state.config.name), state)
        if earlier.last_sequence != state.last_sequence:
            return True  # it has stored messages since the earlier sample
        if retention.refuses_when_full(state.config) and retention.reached_limit(state):
            return True
        return self._is_young(state) or self._is_young(origin)

    def _has_messages_to_copy(
        self, link: OriginLink, state: StreamState, origin: StreamState, reported_lag: int, *, is_origin_active: bool
    ) -> bool:
        """Tell whether a mirror or source is behind its origin by messages that it can still copy.

        Being behind is not enough, because the origin's last message may have been deleted before it was copied. So the
        origin must surely store a missing message, or have been written recently, or the leader must report a lag.
        """
        if link.is_mirror:
            missing_sequences = origin.last_sequence - state.last_sequence
            is_behind = missing_sequences > 0
            # ``deleted`` counts the gaps among the origin's sequences. If more are missing, not all of them are gaps
            is_missing_message_stored = missing_sequences > origin.deleted or origin.messages > state.messages
        else:
            is_behind = self._is_source_behind(link, state, origin, reported_lag=reported_lag)
            is_missing_message_stored = not origin.deleted
        return is_behind and bool(is_missing_message_stored or is_origin_active or reported_lag)

    def _is_source_behind(
        self, link: OriginLink, state: StreamState, origin: StreamState, *, reported_lag: int
    ) -> bool:
        """Tell whether the last message of a stream with sources is clearly older than that of an origin.

        Such a stream has its own sequences, so only the times can be compared. It stamps a message when it arrives. It
        is also behind if it has stored nothing since the origin was deleted and created again.
        """
        keeps_last_message = state.messages and not retention.removes_acknowledged(state.config)
        if state.last_sequence and not keeps_last_message:
            return False  # the time of its last message is unknown
        # Within its duplicate window, a healthy stream skips a message with the Nats-Msg-Id of one that it has stored.
        # So it may be behind by that window too, unless something else suggests that it has stalled.
        has_other_sign_of_stall = reported_lag or _has_lower_size_limit(link)
        tolerance = self._behind_seconds
        if not has_other_sign_of_stall:
            tolerance += retention.number(state.config, "duplicate_window") / timing.NANOSECONDS
        return origin.last_at - state.last_at > tolerance or _is_idle_since_origin_was_recreated(state, origin)

    def _is_young(self, state: StreamState) -> bool:
        """Tell whether a stream, its leadership or its leader's server is so new that it may still be connecting."""
        node = self._nodes_by_server.get(state.leader)
        is_new = self._now - max(state.created_at, state.led_since) < self._young_seconds
        return is_new or (node is not None and is_young(self._cluster, node.name, self._young_seconds))

    def _finding(self, link: OriginLink, state: StreamState, origin: StreamState, fault: str, detail: str) -> Finding:
        """Return a finding with the content of both streams as evidence. ``fault`` completes the title.

        The remedy for a mirror is to create it again. A source gets no remedy here.
        """
        leader = self._nodes_by_server.get(state.leader)
        nodes = [leader.name] if leader is not None else sorted(link.stream.listed_by)
        kind = "Mirror" if link.is_mirror else "Stream"
        expected = f"as {link.origin.name}: {_describe_content(origin)}"
        return node_finding(
            title=f"{kind} {link.stream.name} of {account_text(self._cluster, state.account)} {fault}",
            detail=detail,
            subject=subject_of(link.stream),
            evidence=(EvidenceEntry(node, "JSZ", expected, _describe_content(state)) for node in nodes),
            remedies=copy_again(self._cluster, link.stream, link.origin) if link.is_mirror else (),
        )

    def _with_size_limit(self, link: OriginLink, finding: Finding) -> Finding:
        """Add a max_msg_size below that of the origin to a finding on missing messages, as a possible cause.

        Raising it becomes the only remedy, because no other one helps while that limit stays.
        """
        if not _has_lower_size_limit(link):
            return finding
        size = retention.limit(link.stream.config, "max_msg_size")
        return replace(
            finding,
            detail=f"{finding.detail} It refuses messages above {format_size(int(size))} (max_msg_size), "
            "and its origin does not.",
            remedies=(accept_alike(self._cluster, link.stream, link.origin),),
        )

    def _ahead_finding(self, link: OriginLink, state: StreamState, origin: StreamState) -> Finding:
        """Return the finding that a mirror is ahead of its origin. It may have the only copy of those messages."""
        count = plural(state.last_sequence - origin.last_sequence, "message")
        detail = (
            f"The origin may have lost its last messages, or was restored or created again. The mirror will skip the "
            f"next {count}, and may have the only copy of the former ones."
        )
        return replace(
            self._finding(link, state, origin, f"is ahead of its origin {link.origin.name} by {count}", detail),
            decision=f"Decide whether {link.origin.name} needs the messages that only its mirror has",
        )

    def _keeps_removed_finding(self, link: OriginLink, state: StreamState, origin: StreamState, count: int) -> Finding:
        """Return the finding that a mirror keeps ``count`` messages which expired or were purged in its origin.

        If they expired, the remedy is to give the mirror the same max_age. Otherwise it is to create the mirror
        again, with a purge as the first choice where that is enough.
        """
        origin_name = link.origin.name
        fault = f"keeps {plural(count, 'message')} that its origin {origin_name} has removed"
        if retention.setting(state.config, "mirror_direct"):
            effect = f"Reads of {origin_name} can return them too."
        else:
            effect = "Its readers get them."

        origin_max_age = retention.limit(origin.config, "max_age")
        # if the mirror keeps messages for longer than its origin, the additional ones are taken to have expired there
        have_expired = retention.limit(state.config, "max_age") > origin_max_age
        if have_expired:
            detail = f"They expired there after {duration(origin_max_age / timing.NANOSECONDS)}. {effect}"
            finding = self._finding(link, state, origin, fault, detail)
            return replace(finding, remedies=(expire_alike(self._cluster, link.stream, link.origin),))

        finding = self._finding(link, state, origin, fault, f"They were purged or deleted there. {effect}")
        # a purge helps only with messages before the origin's first one
        are_all_at_start = origin.first_sequence - state.first_sequence >= count
        if are_all_at_start and not retention.setting(state.config, "deny_purge"):
            purge = purge_removed(self._cluster, link.stream, link.origin, origin.first_sequence)
            return replace(finding, remedies=(purge, *finding.remedies))
        return finding

    def _lacks_messages_finding(self, link: OriginLink, state: StreamState, origin: StreamState, count: int) -> Finding:
        fault = f"lacks {plural(count, 'message')} of its origin {link.origin.name}"
        return self._finding(link, state, origin, fault, "It has passed their sequences, and does not copy them again.")

    def _stalled_finding(self, link: OriginLink, state: StreamState, origin: StreamState) -> Finding:
        """Return the finding that a connected mirror or source stores nothing new.

        A source whose origin was deleted and created again gets a finding of its own. Otherwise, a replicated stream
        should elect a new leader, which connects again. With one replica, a mirror must be created again, and for a
        source only the log can help.
        """
        if not link.is_mirror and _is_idle_since_origin_was_recreated(state, origin):
            return self._recreated_source_finding(link, state, origin)
        behind = _count_behind(link, state, origin)
        fault = f"does not follow {link.origin.name}"
        if behind:
            fault += f": behind by {plural(behind, 'message')}"
        detail = "It is connected and reports no error, but stores nothing new."
        finding = self._finding(link, state, origin, fault, detail)
        if state.replicas:  # the stream has followers that can take over
            return replace(finding, remedies=(reconnect(self._cluster, link.stream),))
        check_log = Remedy(
            "Check the log of its node for errors of this stream", (show("stream", "info", name=link.stream.name),)
        )
        # the finding of a mirror already has the remedy to create it again; that of a source has none
        return replace(finding, remedies=finding.remedies or (check_log,))

    def _recreated_source_finding(self, link: OriginLink, state: StreamState, origin: StreamState) -> Finding:
        """Return the finding that a stream copies nothing from a source that was deleted and created again."""
        origin_name = link.origin.name
        fault = f"lacks {plural(origin.messages, 'message')} of its source {origin_name}, which was created again"
        detail = "The source waits for the sequence after the last one of the former stream."
        remedy = Remedy(
            f"Give source {origin_name} a new filter_subject that names all its subjects, so that the server copies it "
            "from its first message",
            (show("stream", "info", name=link.stream.name),),
            preconditions=(login(self._cluster, state.account),),
        )
        return replace(self._finding(link, state, origin, fault, detail), remedies=(remedy,))


def _connected_upstream(state: StreamState, origin_name: str) -> UpstreamState | None:
    """Return what a stream reports about one origin; ``None`` if it has an error or no recent contact with it."""
    upstream = next((upstream for upstream in state.upstreams if upstream.name == origin_name), None)
    if upstream is None or upstream.error:
        return None
    seconds_since_contact = upstream.active  # negative if there never was any
    return upstream if 0 <= seconds_since_contact <= timing.SOURCE_CONTACT else None


def _count_behind(link: OriginLink, state: StreamState, origin: StreamState) -> int:
    """Return by how many messages a stream is behind its origin. Only a mirror shares the origin's sequences."""
    if link.is_mirror:
        return origin.last_sequence - state.last_sequence
    return max(upstream.lag for upstream in state.upstreams if upstream.name == link.origin.name)


def _has_lower_size_limit(link: OriginLink) -> bool:
    return retention.limit(link.stream.config, "max_msg_size") < retention.limit(link.origin.config, "max_msg_size")


def _counts(state: StreamState) -> tuple[int, int]:
    return state.messages, state.last_sequence


def _is_in_sync(mirror: StreamState, origin: StreamState) -> bool:
    """Tell whether a mirror is not older than its origin, and matches it in counts, size and times."""
    is_not_older = mirror.created_at >= origin.created_at
    return is_not_older and _counts(mirror) == _counts(origin) and not _differs_by_size_or_time(mirror, origin)


def _differs_by_size_or_time(mirror: StreamState, origin: StreamState) -> bool:
    """Tell whether bytes or times prove that a mirror has other messages than its origin, despite equal counts."""
    if not (mirror.messages and mirror.first_at and origin.first_at):
        return False  # there is nothing to compare
    return _differs_by_time(mirror, origin) or _differs_by_size(mirror, origin)


def _differs_by_time(mirror: StreamState, origin: StreamState) -> bool:
    """Tell whether a mirror's first message has another time than the origin's, or its last message an earlier one.

    A later last time proves nothing: when a mirror skips a sequence, it records the present time for it.
    """
    return mirror.first_at != origin.first_at or 0 < mirror.last_at < origin.last_at


def _differs_by_size(mirror: StreamState, origin: StreamState) -> bool:
    """Tell whether the sizes of a mirror and its origin differ in a way that the same messages cannot explain.

    With the same messages, the mirror is never larger, but it can be smaller for three reasons. A message counts more
    bytes on disk than in memory. A message with headers has a further overhead on disk. And a mirror drops the
    headers that guard a write.
    """
    if not origin.config.is_file:
        return False  # sizes are compared only with an origin on disk
    disk_overhead = 0 if mirror.config.is_file else _DISK_OVERHEAD_BYTES * mirror.messages
    missing_bytes = origin.stored_bytes - mirror.stored_bytes - disk_overhead
    may_be_header_overhead = missing_bytes >= 0 and missing_bytes % _HEADER_OVERHEAD_BYTES == 0
    may_be_dropped_header = missing_bytes >= _SHORTEST_GUARD_HEADER_BYTES
    return not may_be_header_overhead and not may_be_dropped_header


def _is_idle_since_origin_was_recreated(state: StreamState, origin: StreamState) -> bool:
    """Tell whether a stream with sources has stored nothing since its origin was created again."""
    return (
        0 < state.last_at < origin.created_at - timing.CLOCK_TOLERANCE < origin.first_at
        and state.created_at < origin.created_at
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
    """Tell whether it is harmless that a mirror has messages which its origin, the mirrored stream, has removed.

    That is harmless if the mirror is configured to keep messages longer, or if readers never see the additional
    messages. It does harm if readers of a bucket would get expired keys from the mirror.
    """
    if retention.setting(origin.config, "subject_delete_marker_ttl"):
        return True  # a marker replaces each removed key, and stays in the mirror
    if higher_limits := _limits_higher_in_mirror(mirror.config, origin.config):
        serves_expired_keys = origin.config.name.startswith(_BUCKETS) and "max_age" in higher_limits
        return not serves_expired_keys
    if _may_expire_later_in_mirror(mirror.config, origin.config):
        return True
    # an object store splits an object into messages, and nobody reads those of a deleted object
    is_object_store = origin.config.name.startswith("OBJ_")
    return is_object_store and bool(origin.messages)


def _limits_higher_in_mirror(mirror: StreamConfig, origin: StreamConfig) -> set[str]:
    """Return the names of the limits, such as ``max_age``, that let a mirror keep more than its origin."""
    mirror_limits = _removing_limits(mirror)
    return {key for key, limit in _removing_limits(origin).items() if mirror_limits[key] > limit}


def _may_expire_later_in_mirror(mirror: StreamConfig, origin: StreamConfig) -> bool:
    """Tell whether TTLs of single messages, which pass at different moments in two streams, excuse a mirror's surplus.

    They do not excuse the mirror of a bucket that ignores TTLs, because it would keep expired keys for good.
    """
    if not retention.setting(origin, "allow_msg_ttl"):
        return False
    keeps_expired_keys = origin.name.startswith(_BUCKETS) and not retention.setting(mirror, "allow_msg_ttl")
    return not keeps_expired_keys


def _is_cache(mirror: StreamConfig, origin: StreamConfig) -> bool:
    """Tell whether a mirror keeps less than its origin by design."""
    origin_limits = _removing_limits(origin)
    is_narrower = any(value < origin_limits[key] for key, value in _removing_limits(mirror).items())
    transforms_subjects = any(path.endswith(".dest") for path, _ in mirror.settings)
    return is_narrower or transforms_subjects or bool(retention.setting(mirror, "allow_msg_ttl"))


def _describe_content(state: StreamState) -> str:
    return f"{plural(state.messages, 'message')}, sequences {state.first_sequence} to {state.last_sequence}"
