"""Compares the storage that an account uses with the limits in its JWT."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.model import retention
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.sizes import size_words
from symphony_doctor.why.context import Note, RequestContext, failed, unchecked
from symphony_doctor.why.existence import gaps_in_streams, unanswered_streams
from symphony_doctor.why.full_account import filling_of_account
from symphony_doctor.why.full_stream import ahead_of
from symphony_doctor.why.responses import AccountUsage

_FULL: Final = 0.97
_NEARLY_FULL: Final = 0.9
"""Shares of a limit, as in JS009."""

_RESOURCE_LIMITS_EXCEEDED: Final = 10002


class Quota(Struct, frozen=True):
    """Bytes of an account in one kind of storage, with all replicas. ``replicas`` names the tier, or is 0."""

    is_file: bool
    replicas: int
    used: int
    limit: int


def storage(context: RequestContext) -> Iterator[Note]:
    """Judge whether the account has room for another message."""
    account = context.cluster.account(context.complaint.account)
    if isinstance(context.live.usage, Seen):
        quotas = list(_reported(context.live.usage.value))
    elif account is not None:
        quotas = list(_added_up(context, account.token))
        if quotas and not _are_sizes_known(context):
            yield unchecked("the sizes of some of its streams are unknown")
    else:
        yield unchecked("its storage limits are unknown")
        return
    for quota in quotas:
        if _applies(context, quota):
            yield from _judge(context, quota)


def lacks_jetstream(context: RequestContext) -> bool:
    """Tell whether a server has just reported to a user that the account has no JetStream."""
    usage = context.live.usage
    return isinstance(usage, Missing) and usage.reason is Reason.ACCOUNT_LIMIT


def is_nearly_full(usage: AccountUsage) -> bool:
    """Tell whether an account is near one of its limits."""
    return any(quota.used >= _NEARLY_FULL * quota.limit for quota in _reported(usage))


def _reported(usage: AccountUsage) -> Iterator[Quota]:
    tiers = {int(name[1:]): tier for name, tier in usage.tiers.items() if name[1:].isdecimal()}
    for replicas, tier in (tiers or {0: usage}).items():
        # the limit of a tier is for one replica (jetstream.go, wouldExceedLimits)
        factor = max(1, replicas)
        if tier.limits.max_storage > 0:
            yield Quota(is_file=True, replicas=replicas, used=tier.storage, limit=tier.limits.max_storage * factor)
        if tier.limits.max_memory > 0:
            yield Quota(is_file=False, replicas=replicas, used=tier.memory, limit=tier.limits.max_memory * factor)


def _added_up(context: RequestContext, token: Token) -> Iterator[Quota]:
    """Yield the quotas from the sizes that the leaders of streams report. A stream without a leader counts as empty."""
    limits = [(tier.replicas, tier.max_file, tier.max_memory) for tier in token.tiers]
    for replicas, max_file, max_memory in limits or [(0, token.max_file, token.max_memory)]:
        for is_file, limit in ((True, max_file), (False, max_memory)):
            if limit > 0:
                used = _used(context, replicas, is_file=is_file)
                yield Quota(is_file=is_file, replicas=replicas, used=used, limit=limit * max(1, replicas))


def _used(context: RequestContext, replicas: int, *, is_file: bool) -> int:
    used = 0
    for stream in context.cluster.streams:
        is_counted = stream.config.is_file is is_file and replicas in {0, stream.config.num_replicas}
        if stream.account == context.complaint.account and is_counted and (state := retention.led_state(stream)):
            used += state.stored_bytes * stream.config.num_replicas
    return used


def _are_sizes_known(context: RequestContext) -> bool:
    streams = (stream for stream in context.cluster.streams if stream.account == context.complaint.account)
    return all(map(retention.led_state, streams)) and not gaps_in_streams(context) and not unanswered_streams(context)


def _applies(context: RequestContext, quota: Quota) -> bool:
    if context.stream is None:
        return True
    config = context.stream.config
    return config.is_file is quota.is_file and quota.replicas in {0, config.num_replicas}


def _judge(context: RequestContext, quota: Quota) -> Iterator[Note]:
    state = retention.led_state(context.stream)
    usual_message = state.stored_bytes * state.config.num_replicas // state.messages if state and state.messages else 0
    is_full = quota.used >= _FULL * quota.limit or quota.used + usual_message > quota.limit
    kind = "disk" if quota.is_file else "memory"
    tier = f" for tier R{quota.replicas}" if quota.replicas else ""
    amount = f"{size_words(quota.used)} of {size_words(quota.limit)}"
    if not is_full and quota.used < _NEARLY_FULL * quota.limit:
        yield Note(f"it uses {amount} of its {kind} limit{tier}")
        return
    is_refusal = _RESOURCE_LIMITS_EXCEEDED in context.error.codes
    may_be_write = not context.complaint.error and context.stream is not None and not context.complaint.is_read
    is_sure = is_full and (is_refusal or may_be_write)
    findings = [note for note in context.finding_notes("JS009", is_sure=is_sure) if _is_of_account(note)]
    title = f"Account {context.name()} uses {amount} of its {kind} limit{tier}"
    filling = filling_of_account(context, is_file=quota.is_file, replicas=quota.replicas)
    detail = f"At this limit, the servers refuse all its writes. Each replica counts. {filling.detail}".strip()
    fix = f"{filling.fix}. Otherwise raise the limit in the account JWT"
    yield ahead_of(findings, failed(title, fix, detail, is_sure=is_sure))
    yield from findings


def _is_of_account(note: Note) -> bool:
    return note.cause is not None and note.cause.finding.subject.kind == "account"
