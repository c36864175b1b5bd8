"""Samples of the imports and stream subjects that a server has in effect. No request makes it load an account."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.identity import Share, Token
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.model.subjects import own_subjects

MAX_ACCOUNTS: Final = 8
MAX_SUBJECTS: Final = 5000
"""Subscriptions that are read of one account, or of the routes. ROUTEZ can only list those of all accounts."""


class _Entry(Struct):
    type: str = ""
    account: str = ""
    invalid: bool = False
    subject: str = ""
    sid: str = ""


class InEffectResponse(Struct):
    """The parts of ACCOUNTZ, SUBSZ and ROUTEZ that are read, at any depth."""

    account_detail: InEffectResponse | None = None
    jwt: str = ""
    expired: bool = False
    imports: tuple[_Entry, ...] = ()
    routes: tuple[InEffectResponse, ...] | None = ()
    remote_id: str = ""
    subscriptions: int = 0
    subscriptions_list: tuple[_Entry, ...] = ()
    subscriptions_list_detail: tuple[_Entry, ...] = ()


Ask = Callable[..., Awaitable[Evidence[InEffectResponse]]]


async def imports(ask: Ask, tokens: Sequence[Token], busy: Collection[str]) -> dict[str, tuple[Share, ...]]:
    """Return the valid imports that a server has in effect for a sample of the accounts in ``tokens``, by account key.

    ``ask`` queries that server. Each account costs a request, so only a few are queried: first those with unusual
    imports and exports, then the ``busy`` ones. An account that the server has not loaded is omitted.
    """
    accounts = _sample_importing_accounts(tokens, busy)
    responses = await asyncio.gather(*(ask("ACCOUNTZ", account=account) for account in accounts))
    imports_by_account = {}
    for account, response in zip(accounts, responses, strict=True):
        detail = response.value.account_detail if isinstance(response, Seen) else None
        # a server reports an account as expired if it knows it only from its routes, and has not loaded its JWT
        if detail is not None and not detail.expired:
            valid_imports = [
                Share(entry.type, entry.subject, entry.account) for entry in detail.imports if not entry.invalid
            ]
            imports_by_account[account] = tuple(sorted(valid_imports))
    return imports_by_account


def _sample_importing_accounts(tokens: Sequence[Token], busy: Collection[str]) -> list[str]:
    """Return the keys of at most ``MAX_ACCOUNTS`` accounts whose JWTs in ``tokens`` have imports.

    First come the accounts whose imports and exports few others have, then the ``busy`` ones, then the newest JWTs.
    """
    accounts_with_same_shares = Counter(token.shares for token in tokens)

    def priority(token: Token) -> tuple[int, bool, float, str]:
        is_idle = token.subject not in busy
        return accounts_with_same_shares[token.shares], is_idle, -(token.issued_at or 0), token.subject

    return [token.subject for token in sorted(tokens, key=priority) if token.imports][:MAX_ACCOUNTS]


async def unsubscribed(
    ask: Ask, server_id: str, led: Mapping[str, Sequence[StreamState]], busy: Collection[str]
) -> Evidence[tuple[tuple[str, str, str], ...]]:
    """Return the account, stream and subject of each stream subject for which a server has no subscription.

    The server passes a message on such a subject neither to the stream nor to its leader. ``led`` has the streams by
    the id of the server that leads them. ``ask`` queries the server ``server_id``, in two ways.

    For the streams that it leads, SUBSZ lists its own subscriptions. That is one request for each account, so only a
    few accounts are sampled, preferably ``busy`` ones. For the streams of other leaders, ROUTEZ lists the subscriptions
    of its routes.
    """
    local_streams = _most_suspect_first(led[server_id], busy)
    accounts = list(dict.fromkeys(stream.account for stream in local_streams))[:MAX_ACCOUNTS]
    subsz_requests = (ask("SUBSZ", account=account, subscriptions=True, limit=MAX_SUBJECTS) for account in accounts)
    routez, *subsz_responses = await asyncio.gather(ask("ROUTEZ"), *subsz_requests)

    comparison = _SubscriptionComparison()
    for account, subsz in zip(accounts, subsz_responses, strict=True):
        if isinstance(subsz, Missing):
            return subsz
        comparison.add_account(account, subsz.value, local_streams)
    comparison.add_routes(await _routes_with_subscriptions(ask, routez), led)
    return Seen(_subjects_without_subscription(comparison.streams, comparison.subscribed), "SUBSZ")


class _SubscriptionComparison:
    """The subscriptions of one server, and the streams whose subjects must be among them."""

    def __init__(self) -> None:
        self.streams = list[StreamState]()
        self.subscribed = set[tuple[str, ...]]()
        """pairs of account and subject"""

    def add_account(self, account: str, subsz: InEffectResponse, local_streams: Sequence[StreamState]) -> None:
        """Add the server's own subscriptions in an account, and those of its ``local_streams`` that are in it.

        A list that has reached the limit may be cut off. It cannot show that a subscription is missing, and is ignored.
        """
        if len(subsz.subscriptions_list) < MAX_SUBJECTS:
            self.streams += [stream for stream in local_streams if stream.account == account]
            self.subscribed.update((account, subscription.subject) for subscription in subsz.subscriptions_list)

    def add_routes(self, routes: Sequence[InEffectResponse], led: Mapping[str, Sequence[StreamState]]) -> None:
        """Add the subscriptions of the server's routes, and the streams that the servers at their other ends lead."""
        for remote_id in {route.remote_id for route in routes}:
            self.streams += led.get(remote_id, ())
        for route in routes:
            # the ID of a route's subscription ends with its account and its subject, unless it belongs to a queue group
            self.subscribed.update(
                tuple(subscription.sid.split()[-2:]) for subscription in route.subscriptions_list_detail
            )


def _most_suspect_first(streams: Sequence[StreamState], busy: Collection[str]) -> list[StreamState]:
    """Sort streams for sampling: plain streams before buckets, and within each group the ``busy`` accounts first.

    Most missing subscriptions follow a change of a stream's subjects, and the subjects of a bucket never change.
    """

    def priority(stream: StreamState) -> tuple[bool, bool]:
        is_bucket = stream.config.name.startswith(("KV_", "OBJ_"))
        return is_bucket, stream.account not in busy

    return sorted(streams, key=priority)


async def _routes_with_subscriptions(ask: Ask, routez: Evidence[InEffectResponse]) -> tuple[InEffectResponse, ...]:
    """Request the routes again with their subscriptions. Return none if ``routez`` counts none, or too many."""
    if isinstance(routez, Missing):
        return ()
    subscription_count = sum(route.subscriptions for route in routez.value.routes or ())
    if not 0 < subscription_count <= MAX_SUBJECTS:
        return ()
    detailed = await ask("ROUTEZ", subscriptions_detail=True)
    if isinstance(detailed, Missing):
        return ()
    return detailed.value.routes or ()


def _subjects_without_subscription(
    streams: Sequence[StreamState], subscribed: Collection[tuple[str, ...]]
) -> tuple[tuple[str, str, str], ...]:
    """Return the account, stream and subject of each subject that is not ``subscribed`` in its account, sorted."""
    unsubscribed_subjects = []
    for stream in streams:
        unsubscribed_subjects += [
            (stream.account, stream.config.name, subject)
            for subject in own_subjects(stream.config)
            if (stream.account, subject) not in subscribed
        ]
    return tuple(sorted(unsubscribed_subjects))
