"""Compares the storage that an account uses with the limits in its JWT."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.diagnosis.why.context import Note, RequestContext, fault_note, unchecked_note
from symphony_doctor.diagnosis.why.existence import gaps_in_streams, unanswered_streams
from symphony_doctor.diagnosis.why.full_stream import Filling, ahead_of, filling_of
from symphony_doctor.formats.nats.api_responses import AccountUsage
from symphony_doctor.model import retention
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.sizes import format_size

_MAX_NAMED: Final = 3


_FULL_SHARE: Final = 0.97
_NEARLY_FULL_SHARE: Final = 0.9
"""Shares of a limit, as in JS009."""

_RESOURCE_LIMITS_EXCEEDED: Final = 10002


class Quota(Struct, frozen=True):
    """Bytes of an account in one kind of storage, with all replicas. ``replicas`` names the tier, or is 0."""

    is_file: bool
    replicas: int
    used: int
    limit: int


def judge_storage(context: RequestContext) -> Iterator[Note]:
    """Yield for each storage limit that applies to the request whether the account has room for another message.

    The usage that a server reports is preferred. Without that, the sizes of the streams are added up and compared
    with the limits in the account's JWT.
    """
    account = context.cluster.account(context.complaint.account)
    if isinstance(context.live.usage, Seen):
        quotas = list(_reported_quotas(context.live.usage.value))
    elif account is not None:
        quotas = list(_quotas_from_jwt(context, account.token))
        if quotas and not _are_sizes_known(context):
            yield unchecked_note("the sizes of some of its streams are unknown")
    else:
        yield unchecked_note("its storage limits are unknown")
        return
    for quota in quotas:
        if _applies_to_request(context, quota):
            yield from _judge_quota(context, quota)


def lacks_jetstream(context: RequestContext) -> bool:
    """Tell whether a server has just reported to a user that the account has no JetStream."""
    usage = context.live.usage
    # the request for the usage has this reason only after "JetStream not enabled for account"
    return isinstance(usage, Missing) and usage.reason is Reason.ACCOUNT_LIMIT


def is_nearly_full(usage: AccountUsage) -> bool:
    """Tell whether an account is near one of its limits."""
    return any(quota.used >= _NEARLY_FULL_SHARE * quota.limit for quota in _reported_quotas(usage))


def _reported_quotas(usage: AccountUsage) -> Iterator[Quota]:
    """Yield a quota for each disk or memory limit that the servers report for an account or its tiers."""
    # a tier is named after its number of replicas, as in R3
    usage_by_replicas = {int(name[1:]): tier for name, tier in usage.tiers.items() if name[1:].isdecimal()}
    if not usage_by_replicas:
        # 0 stands for limits that apply to any number of replicas
        usage_by_replicas = {0: usage}
    for replicas, tier in usage_by_replicas.items():
        # the limit of a tier is for one replica (jetstream.go, wouldExceedLimits)
        factor = max(1, replicas)
        if tier.limits.max_storage > 0:
            yield Quota(is_file=True, replicas=replicas, used=tier.storage, limit=tier.limits.max_storage * factor)
        if tier.limits.max_memory > 0:
            yield Quota(is_file=False, replicas=replicas, used=tier.memory, limit=tier.limits.max_memory * factor)


def _quotas_from_jwt(context: RequestContext, token: Token) -> Iterator[Quota]:
    """Yield a quota for each disk or memory limit in an account's JWT. Its use is added up from the streams.

    A tier has the limits for streams with one number of replicas, and they are per replica. Without tiers, that number
    is 0, and the limits apply to all streams.
    """
    limits = [(tier.replicas, tier.max_file, tier.max_memory) for tier in token.tiers]
    if not limits:
        limits = [(0, token.max_file, token.max_memory)]
    for replicas, max_file, max_memory in limits:
        for is_file, limit in ((True, max_file), (False, max_memory)):
            if limit > 0:
                used = _used_bytes(context, replicas, is_file=is_file)
                yield Quota(is_file=is_file, replicas=replicas, used=used, limit=limit * max(1, replicas))


def _used_bytes(context: RequestContext, replicas: int, *, is_file: bool) -> int:
    """Add up the bytes of the account's streams on disk (``is_file``) or in memory, counting each replica.

    Only streams with this number of ``replicas`` count; all do for 0. A stream without a leader counts as empty.
    """
    used = 0
    for stream in streams_in_tier(context, is_file=is_file, replicas=replicas):
        if state := retention.led_state(stream):
            used += state.stored_bytes * stream.config.num_replicas
    return used


def _are_sizes_known(context: RequestContext) -> bool:
    """Tell whether all streams of the account are known, and the leader of each has reported its size."""
    streams = (stream for stream in context.cluster.streams if stream.account == context.complaint.account)
    return all(map(retention.led_state, streams)) and not gaps_in_streams(context) and not unanswered_streams(context)


def _applies_to_request(context: RequestContext, quota: Quota) -> bool:
    """Tell whether the stream of the request counts towards a quota. If the stream is unknown, any quota may apply."""
    if context.stream is None:
        return True
    config = context.stream.config
    # a quota with 0 replicas covers streams with any number of them
    return config.is_file is quota.is_file and quota.replicas in {0, config.num_replicas}


def _judge_quota(context: RequestContext, quota: Quota) -> Iterator[Note]:
    """Yield how much of a storage limit the account uses. Near the limit, yield that as a cause.

    The cause names the largest streams. It is certain only if the quota is full, and that explains the complaint.
    """
    is_full = _is_full(quota, retention.led_state(context.stream))
    usage = _describe_quota_usage(quota)
    if not is_full and quota.used < _NEARLY_FULL_SHARE * quota.limit:
        yield Note(f"it uses {usage}")
        return

    is_sure = is_full and _fails_at_full_quota(context)
    title = f"Account {context.account_name()} uses {usage}"
    largest_streams = filling_of_account(context, is_file=quota.is_file, replicas=quota.replicas)
    detail = f"At this limit, the servers refuse all its writes. Each replica counts. {largest_streams.detail}".strip()
    fix = f"{largest_streams.fix}. Otherwise raise the limit in the account JWT"
    cause = fault_note(title, fix, detail, is_sure=is_sure)

    # The check JS009 reports the same limit, but its remedy only raises the limit. ``ahead_of`` gives the cause the
    # severity of those findings, so that its remedy, which frees room, is shown first
    findings = [note for note in context.finding_notes("JS009", is_sure=is_sure) if _is_account_finding(note)]
    yield ahead_of(findings, cause)
    yield from findings


def _describe_quota_usage(quota: Quota) -> str:
    """Return a text such as "900 MB of 1 GB of its disk limit for tier R3"."""
    storage_kind = "disk" if quota.is_file else "memory"
    tier = f" for tier R{quota.replicas}" if quota.replicas else ""
    return f"{format_size(quota.used)} of {format_size(quota.limit)} of its {storage_kind} limit{tier}"


def _fails_at_full_quota(context: RequestContext) -> bool:
    """Tell whether the client's error names the account's limit, or it has no error and may be writing to a stream."""
    is_limit_error = _RESOURCE_LIMITS_EXCEEDED in context.error.codes
    may_be_write = not context.complaint.error and context.stream is not None and not context.complaint.is_read
    return is_limit_error or may_be_write


def _is_full(quota: Quota, state: StreamState | None) -> bool:
    """Tell whether a quota is almost used up, or has no room for an average message of the request's stream."""
    average_message_bytes = 0
    if state and state.messages:
        average_message_bytes = state.stored_bytes * state.config.num_replicas // state.messages
    return quota.used >= _FULL_SHARE * quota.limit or quota.used + average_message_bytes > quota.limit


def _is_account_finding(note: Note) -> bool:
    return note.cause is not None and note.cause.finding.subject.kind == "account"


def filling_of_account(context: RequestContext, *, is_file: bool, replicas: int) -> Filling:
    """Describe the account's largest streams on disk (``is_file``) or in memory, with a remedy that frees room.

    Only streams with this number of ``replicas`` count, or all streams if it is 0. If the largest stream is the one
    of the request, describe its contents too.
    """
    states = []
    are_all_seen = not gaps_in_streams(context) and not unanswered_streams(context)
    for stream in streams_in_tier(context, is_file=is_file, replicas=replicas):
        state = retention.led_state(stream)
        if state is None:
            are_all_seen = False  # its leader has not reported its size
        elif state.stored_bytes:
            states.append(state)
    if not states:
        return Filling("", "Remove data that is not needed")

    states.sort(key=_replicated_bytes, reverse=True)
    labels = [f"{state.config.name} ({format_size(_replicated_bytes(state))})" for state in states[:_MAX_NAMED]]
    qualifier = "" if are_all_seen else " that were seen"
    detail = f"The largest streams{qualifier}: {', '.join(labels)}."

    largest = states[0]
    if largest.config.name != context.complaint.stream:
        option = shell_line("--stream", largest.config.name)
        return Filling(detail, f"Ask again with {option} to see what fills it, and remove what is not needed")
    filling = filling_of(context, largest, "max_bytes")
    return Filling(f"{detail} In {largest.config.name}: {filling.detail}", filling.fix)


def streams_in_tier(context: RequestContext, *, is_file: bool, replicas: int) -> list[Stream]:
    """Return the account's streams on disk, or in memory, with this number of replicas; with any number for 0."""
    streams = []
    for stream in context.cluster.streams:
        is_in_tier = stream.config.is_file is is_file and replicas in {0, stream.config.num_replicas}
        if stream.account == context.complaint.account and is_in_tier:
            streams.append(stream)
    return streams


def _replicated_bytes(state: StreamState) -> int:
    return state.stored_bytes * state.config.num_replicas
