"""The requests for imports and subscriptions are bounded, and what was not read is not reported."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
from msgspec.structs import replace

from symphony_doctor.formats.nats.stream_meta import canonical
from symphony_doctor.lab.identity import create_identity, create_user_account
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.identity import Share, Token
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.sources.nats.in_effect import MAX_ACCOUNTS, MAX_SUBJECTS, InEffectResponse, imports, unsubscribed
from symphony_doctor.sources.node.tokens import TokenReader
from symphony_doctor.testing import stream_state


class Server:
    def __init__(self, **responses: dict[str, Any]) -> None:
        self.responses = responses
        self.accounts = list[str]()

    async def __call__(self, endpoint: str, account: str = "", **_: object) -> Evidence[InEffectResponse]:
        self.accounts.append(account)
        if endpoint not in self.responses:
            return Missing.of(Reason.NOT_ALLOWED, endpoint)
        return Seen(msgspec.convert(self.responses[endpoint], InEffectResponse), endpoint)


def stream(account: str, name: str = "KV_a") -> StreamState:
    plain = stream_state(name, account, ("node1",))
    return replace(plain, config=replace(plain.config, settings=canonical({"name": name, "subjects": ["x.>"]}, str)))


def test_accounts_with_unusual_imports_or_clients_come_first() -> None:
    identity = create_identity()
    read = TokenReader()
    tokens = [it for _ in range(20) if isinstance(it := read(create_user_account(identity, "a").jwt), Token)]
    assert tokens[0].shares is tokens[1].shares  # although each subject contains the key of its account
    tokens[15] = replace(tokens[15], shares=(Share("service", "odd", "A"),))
    server = Server(ACCOUNTZ={"account_detail": {"expired": True}})
    assert asyncio.run(imports(server, tokens, {tokens[17].subject})) == {}
    assert (server.accounts[:2], len(server.accounts)) == ([tokens[15].subject, tokens[17].subject], MAX_ACCOUNTS)


def test_streams_come_before_buckets() -> None:
    led = {"one": [*(stream(f"A{number}") for number in range(300)), stream("Z", "ORDERS")]}
    found = asyncio.run(unsubscribed(Server(SUBSZ={}), "one", led, ()))
    assert isinstance(found, Seen)
    assert (len(found.value), found.value[-1]) == (MAX_ACCOUNTS, ("Z", "ORDERS", "x.>"))


def test_lists_that_are_too_long_or_not_allowed_prove_nothing() -> None:
    led = {"one": [stream("A")], "two": [stream("B")]}
    server = Server(
        SUBSZ={"subscriptions_list": [{"subject": "other"}] * MAX_SUBJECTS},
        ROUTEZ={"routes": [{"remote_id": "two", "subscriptions": MAX_SUBJECTS + 1}]},
    )
    assert asyncio.run(unsubscribed(server, "one", led, ())) == Seen((), "SUBSZ")
    assert asyncio.run(unsubscribed(Server(), "one", led, ())) == Missing.of(Reason.NOT_ALLOWED, "SUBSZ")
