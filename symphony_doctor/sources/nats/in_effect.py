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


class Response(Struct):
    """The parts of ACCOUNTZ, SUBSZ and ROUTEZ that are read, at any depth."""

    account_detail: Response | None = None
    jwt: str = ""
    expired: bool = False
    imports: tuple[_Entry, ...] = ()
    routes: tuple[Response, ...] | None = ()
    remote_id: str = ""
    subscriptions: int = 0
    subscriptions_list: tuple[_Entry, ...] = ()
    subscriptions_list_detail: tuple[_Entry, ...] = ()


Ask = Callable[..., Awaitable[Evidence[Response]]]


async def imports(ask: Ask, tokens: Sequence[Token], busy: Collection[str]) -> dict[str, tuple[Share, ...]]:
    """Return the imports of some accounts: first those with unusual ones, with clients, and with the newest JWTs."""
    alike = Counter(each.shares for each in tokens)
    ranked = sorted(tokens, key=lambda it: (alike[it.shares], it.subject not in busy, -(it.issued_at or 0), it.subject))
    keys = [each.subject for each in ranked if each.imports][:MAX_ACCOUNTS]
    return {
        key: tuple(sorted(Share(it.type, it.subject, it.account) for it in found.imports if not it.invalid))
        for key, seen in zip(keys, await asyncio.gather(*(ask("ACCOUNTZ", account=key) for key in keys)), strict=True)
        # an account that the server knows only from its routes counts as expired
        if isinstance(seen, Seen) and (found := seen.value.account_detail) and not found.expired
    }


async def unsubscribed(
    ask: Ask, server_id: str, led: Mapping[str, Sequence[StreamState]], busy: Collection[str]
) -> Evidence[tuple[tuple[str, str, str], ...]]:
    """Return ``JetStream.unsubscribed``. ``led`` has the streams with subjects by the id of their leader."""
    # the subjects of a bucket never change, and most faults follow a change
    own = sorted(led[server_id], key=lambda it: (it.config.name.startswith(("KV_", "OBJ_")), it.account not in busy))
    keys = list(dict.fromkeys(each.account for each in own))[:MAX_ACCOUNTS]
    requests = (ask("SUBSZ", account=key, subscriptions=True, limit=MAX_SUBJECTS) for key in keys)
    routez, *responses = await asyncio.gather(ask("ROUTEZ"), *requests)
    streams = list[StreamState]()
    known = set[tuple[str, ...]]()
    for key, seen in zip(keys, responses, strict=True):
        if isinstance(seen, Missing):
            return seen
        if len(seen.value.subscriptions_list) < MAX_SUBJECTS:
            streams += (each for each in own if each.account == key)
            known |= {(key, each.subject) for each in seen.value.subscriptions_list}
    if isinstance(routez, Seen) and 0 < sum(each.subscriptions for each in routez.value.routes or ()) <= MAX_SUBJECTS:
        routez = await ask("ROUTEZ", subscriptions_detail=True)
        routes = routez.value.routes or () if isinstance(routez, Seen) else ()
        streams += (each for remote in {route.remote_id for route in routes} for each in led.get(remote, ()))
        # without a queue, the id of a route's subscription ends with its account and subject
        known |= {tuple(each.sid.split()[-2:]) for route in routes for each in route.subscriptions_list_detail}
    declared = ((each.account, each.config.name, one) for each in streams for one in own_subjects(each.config))
    return Seen(tuple(sorted(each for each in declared if (each[0], each[2]) not in known)), "SUBSZ")
