"""Users of any account of a cluster, for as long as a join or a repair takes.

In this order: credentials that were given; a seed of the account in symphony.config; where it is asked for, a temporary
signing key in the account's JWT, signed by the operator's seed in symphony.config and removed afterwards.
"""

from __future__ import annotations

import asyncio
import base64
import json
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

import nats.errors
from nats.aio.client import Client

from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.model.action import Access
from symphony_doctor.remedies.access import temporary_user
from symphony_doctor.remedies.adoption import AdoptionFailed
from symphony_doctor.sources.nats.credentials import Credentials

_API: Final = ("$JS.API.>", "$JS.SNAPSHOT.>")
"""Requests, and the parts of backups."""

UPDATE: Final = "$SYS.REQ.CLAIMS.UPDATE"
_SECONDS: Final = 3.0


class AccountLogins:
    """Logs in to accounts. ``symphony`` is the text of symphony.config; its seeds are kept in memory alone.

    ``note`` is told of each account with its temporary public key before the key is pushed, so that it can be removed
    after an interruption.
    """

    def __init__(
        self,
        given: Mapping[str, Credentials],
        symphony: str,
        *,
        makes_keys: bool,
        note: Callable[[str, str], None],
    ) -> None:
        self._given = given
        self._seeds = {nkey.public_of_seed(seed): seed for seed in nkey.seeds_of(symphony, nkey.Kind.ACCOUNT)}
        self._operators = {nkey.public_of_seed(seed): seed for seed in nkey.seeds_of(symphony, nkey.Kind.OPERATOR)}
        self._makes_keys = makes_keys
        self._note = note
        self._temporary: dict[str, str] = {}

    def __repr__(self) -> str:
        """Show no key."""
        return "AccountLogins()"

    async def can_enter(self, system: Client, account: str) -> bool:
        """Tell whether a user of an account can be had, without making one."""
        if account in self._given or (self._makes_keys and self._operators):
            return True
        jwt = await look_up(system, account)
        return jwt is not None and self._signer(jwt) is not None

    def _signer(self, jwt: Jwt) -> str | None:
        keys = ({jwt.subject} | {*jwt.signing_keys}) - {*jwt.scoped_keys}
        return next((seed for key, seed in self._seeds.items() if key in keys), None)

    async def log_in(
        self, system: Client, account: str, servers: int, publish: tuple[str, ...] = _API
    ) -> Credentials | None:
        """Return a user of an account; ``None`` where there is no way to get one."""
        if account in self._given:
            return self._given[account]
        access, now = Access(account, publish), time.time()
        if account in self._temporary:
            return temporary_user(access, self._temporary[account], now)
        jwt = await look_up(system, account)
        if jwt is None:
            return None
        signer = self._signer(jwt)
        if signer is not None:
            return temporary_user(access, signer, now)
        if not self._makes_keys or not self._operators:
            return None
        seed = nkey.create_seed(nkey.Kind.ACCOUNT)
        public = nkey.public_of_seed(seed)
        self._note(account, public)
        await self._push(system, jwt, (*jwt.signing_keys, public), frozenset({public}), servers)
        self._temporary[account] = seed
        return temporary_user(access, seed, time.time())

    async def remove_key(self, system: Client, account: str, public: str, servers: int) -> bool:
        """Remove a temporary signing key from an account on all servers, and keep what else its JWT says by now.

        Tell whether it is known to be gone.
        """
        jwt = await look_up(system, account)
        if jwt is not None and public in jwt.signing_keys:
            await self._push(system, jwt, (), frozenset({public}), servers)
        self._temporary.pop(account, None)
        return jwt is not None

    async def _push(
        self, system: Client, jwt: Jwt, wanted: tuple[str, ...], temporary: frozenset[str], servers: int
    ) -> None:
        """Push a JWT with a temporary key, or without it where none is ``wanted``."""
        claims = claims_of(jwt)
        nats_claims: dict[str, Any] = claims["nats"]
        keys = [each for each in nats_claims.get("signing_keys") or [] if each not in temporary]
        nats_claims["signing_keys"] = [*keys, *(each for each in wanted if each in temporary)]
        if not nats_claims["signing_keys"]:
            del nats_claims["signing_keys"]
        signer = self._operators.get(jwt.issuer) or next(iter(self._operators.values()), None)
        if signer is None:
            raise AdoptionFailed(
                f"cannot change the JWT of account {jwt.subject}: symphony.config contains no operator seed"
            )
        text = reissued(jwt, claims, signer)
        answers = await ask_all(system, UPDATE, text.encode(), servers)
        refused = [each["error"].get("description", "refused") for each in answers if each.get("error")]
        if refused or len(answers) < servers:
            told = refused[0] if refused else f"{len(answers)} of {servers} servers responded"
            raise AdoptionFailed(f"cannot change the JWT of account {jwt.name} ({jwt.subject}): {told}")


async def look_up(system: Client, account: str) -> Jwt | None:
    """Return the JWT of an account as the first server has it."""
    try:
        reply = await system.request(f"$SYS.REQ.ACCOUNT.{account}.CLAIMS.LOOKUP", b"", timeout=_SECONDS)
        return decode(reply.data, kind="account")
    except (TimeoutError, nats.errors.Error, OSError, JwtError):
        return None


def reissued(jwt: Jwt, claims: dict[str, Any], signer: str) -> str:
    """Return a JWT with other claims that replaces ``jwt``: a server takes the one that was issued last."""
    return jwt_make.encode(claims, signer, issued_at=max(int(time.time()), (jwt.issued_at or 0) + 1))


def claims_of(jwt: Jwt) -> dict[str, Any]:
    """Return all claims of a JWT, also those that the doctor does not know."""
    body = jwt.text.split(".")[1]
    claims: dict[str, Any] = json.loads(base64.urlsafe_b64decode(body + "=" * (-len(body) % 4)))
    return claims


async def ask_all(system: Client, subject: str, payload: bytes, expect: int) -> list[dict[str, Any]]:
    """Send a request to all servers, and return the responses as soon as ``expect`` are there, or after a time."""
    inbox = system.new_inbox()
    subscription = await system.subscribe(inbox)
    answers: list[dict[str, Any]] = []
    try:
        await system.publish(subject, payload, reply=inbox)
        async with asyncio.timeout(_SECONDS):
            while len(answers) < expect:
                message = await subscription.next_msg(timeout=_SECONDS)
                if not message.headers:
                    answers.append(json.loads(message.data))
    except (TimeoutError, nats.errors.Error, ValueError):
        pass  # who has not answered shows in the number of answers
    finally:
        with suppress(nats.errors.Error):  # a JWT that was pushed can end this connection
            await subscription.unsubscribe()
    return answers
