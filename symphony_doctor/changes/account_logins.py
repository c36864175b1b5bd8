"""Logins to any account of a cluster, for the duration of a join or a repair.

In order of preference: the supplied credentials, a seed of the account in symphony.config, or, if allowed, a new
signing key. That key is added to the account's JWT with the operator's seed from symphony.config. A temporary one is
removed afterwards. A lasting one is derived from that seed, so later logins push nothing.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from symphony_doctor.changes.access import LIFETIME, temporary_user
from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.jwt import Jwt, untimely
from symphony_doctor.formats.nats.jwt_change import (
    JwtChangeError,
    claims_of,
    issued_at,
    operator_seed,
    with_lasting_key,
    with_temporary_key,
    without_temporary_keys,
)
from symphony_doctor.formats.nats.seeds import derived_seed
from symphony_doctor.jetstream.account_edit import AccountEdit, Change, EndedEdits, editing
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.errors import RequestFailed
from symphony_doctor.jetstream.renewing import Renew
from symphony_doctor.jetstream.resolvers import Copies, read_copies
from symphony_doctor.model.action import Access
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.key_owners import process_id

_API: Final = ("$JS.API.>", "$JS.SNAPSHOT.>")
"""The subjects of JetStream requests and of backup chunks."""


class AccountLogins:
    """Logins to accounts. ``symphony`` is the text of symphony.config; its seeds are kept only in memory.

    ``note`` is called with the account and its temporary public key before the key is pushed, so that it can be removed
    after an interruption. ``files`` returns the contents of files that may contain a JWT which no running resolver has,
    such as those of a node that is down.
    """

    def __init__(
        self,
        given: Mapping[str, Credentials],
        symphony: str,
        *,
        makes_keys: bool,
        note: Callable[[str, str], None],
        files: Callable[[str], Awaitable[Iterable[bytes]]] | None = None,
        lifetime: float = LIFETIME,
        ended_edits: EndedEdits | None = None,
    ) -> None:
        self._ended_edits = ended_edits
        self._lifetime = lifetime
        self._symphony = symphony.encode("ascii", "replace")
        self._files = files
        self._given = given
        self._seeds = {nkey.public_of_seed(seed): seed for seed in nkey.seeds_of(symphony, nkey.Kind.ACCOUNT)}
        self._operators = {nkey.public_of_seed(seed): seed for seed in nkey.seeds_of(symphony, nkey.Kind.OPERATOR)}
        self._makes_keys = makes_keys
        self._note = note
        self._temporary: dict[str, str] = {}
        self._with_lasting_key: set[str] = set()
        self._turns: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return "AccountLogins()"

    async def obstacle(self, system: JetStream, account: str) -> str:
        """Return the reason why a login to the account is impossible, or an empty string. Changes nothing."""
        if account in self._given or account in self._temporary:
            return ""
        copies = await read_copies(system, account)
        if self._signer(copies) is not None:
            return ""
        if not self._makes_keys:
            return "symphony.config has no seed of the account"
        try:
            await self._usable(copies, 1)
        except JwtChangeError as error:
            return f"cannot add a temporary key to its JWT: {error}"
        return ""

    def _signer(self, copies: Copies) -> str | None:
        jwt = max(copies.jwts(), key=issued_at, default=None)
        if jwt is None:
            return None
        keys = {*jwt.signing_keys, *(() if copies.is_strict else (jwt.subject,))} - {*jwt.scoped_keys}
        own = [derived_seed(each, jwt.subject, jwt.key_salt) for each in self._operators.values() if jwt.key_salt]
        own += filter(None, [self._temporary.get(jwt.subject)])
        seeds = self._seeds | {nkey.public_of_seed(each): each for each in own}
        return next((seed for key, seed in seeds.items() if key in keys), None)

    async def log_in(
        self, system: JetStream, account: str, servers: int, publish: tuple[str, ...] = _API
    ) -> Credentials | None:
        """Return credentials for an account; ``None`` if none are available. Raises as ``signer`` does."""
        if account in self._given:
            return self._given[account]
        seed = self._temporary.get(account) or await self.signer(system, account, servers)
        return temporary_user(Access(account, publish), seed, time.time(), self._lifetime) if seed else None

    def renewal(self, system: JetStream, account: str, servers: int) -> Renew | None:
        """Return the means to repeat a login of ``log_in`` that has lost its key, if the doctor may add one."""

        async def renew() -> Credentials:
            seed = await self.restore_signer(system, account, servers)
            return temporary_user(Access(account, _API), seed, time.time(), self._lifetime)

        may_add = self._makes_keys or account in self._with_lasting_key
        return renew if may_add and self._operators and account not in self._given else None

    async def signer(self, system: JetStream, account: str, servers: int, *, lasts: bool = False) -> str | None:
        """Return a seed that the account's newest JWT lists, if need be after adding it.

        Raises ``RequestFailed`` if a key is needed, and the JWT cannot be changed safely.
        """
        async with self._editing(system, account) as edit:
            copies = await edit.read()
            if any(jwt.key_salt for jwt in copies.jwts()):
                self._with_lasting_key.add(account)
            if (seed := self._signer(copies)) or not (self._makes_keys and self._operators and any(copies.held)):
                return seed
            return await self._add_key(edit, copies, servers, lasts=lasts)

    async def restore_signer(self, system: JetStream, account: str, servers: int, *, lasts: bool = False) -> str:
        """Return a seed for a login that the servers no longer accept. Raises ``RequestFailed``."""
        async with self._editing(system, account) as edit:
            copies = await edit.read()
            copies.require_all(servers)
            return self._signer(copies) or await self._add_key(edit, copies, servers, lasts=lasts)

    async def _add_key(self, edit: AccountEdit, copies: Copies, servers: int, *, lasts: bool) -> str:
        account = copies.account
        jwt = await self._usable(copies, servers)
        operator = operator_seed(jwt, self._operators, copies.trusted)
        if lasts:
            salt = secrets.token_hex(8)
            await self._push(edit, jwt, copies, servers, partial(with_lasting_key, operator=operator, salt=salt))
            return derived_seed(operator, account, salt)
        seed = self._temporary.get(account) or nkey.create_seed(nkey.Kind.ACCOUNT)
        self._note(account, public := nkey.public_of_seed(seed))
        change = partial(with_temporary_key, operator=operator, public=public, owner=process_id())
        await self._push(edit, jwt, copies, servers, change)
        self._temporary[account] = seed
        return seed

    async def remove_lasting_key(self, system: JetStream, account: str, servers: int) -> None:
        """Remove the lasting key from an account on all servers. Raises ``RequestFailed``."""
        async with self._editing(system, account) as edit:
            copies = await edit.read()
            jwt = copies.newest(servers, await self._read_files(account))
            operator = operator_seed(jwt, self._operators, copies.trusted)
            await self._push(edit, jwt, copies, servers, partial(with_lasting_key, operator=operator, salt=""))

    async def remove_key(self, system: JetStream, account: str, public: str, servers: int) -> bool:
        """Remove a temporary signing key from an account on all servers, and keep the other current claims.

        Return true if the removal is confirmed. Raises ``RequestFailed``.
        """
        async with self._editing(system, account) as edit:
            self._temporary.pop(account, None)
            copies = await edit.read()
            if not any(copies.held):
                return False
            files = await self._read_files(account)
            if not any(public.lower() in str(claims_of(each)["nats"]).lower() for each in copies.jwts(files)):
                return copies.responded >= max(servers, copies.servers)
            # even a JWT without the key is pushed: an interrupted removal has reached only some resolvers
            jwt = copies.newest(servers, files)
            operator = operator_seed(jwt, self._operators, copies.trusted)
            change = partial(without_temporary_keys, operator=operator, keys=[public])
            await self._push(edit, jwt, copies, servers, change)
        return True

    @asynccontextmanager
    async def _editing(self, system: JetStream, account: str) -> AsyncIterator[AccountEdit]:
        """Edit an account, after any other edit of this command."""
        try:
            async with self._turns[account], editing(system, account, ended=self._ended_edits) as edit:
                yield edit
        except JwtChangeError as error:
            raise RequestFailed(f"cannot change the JWT of account {account}: {error}") from None

    async def _push(self, edit: AccountEdit, jwt: Jwt, copies: Copies, servers: int, change: Change) -> None:
        await edit.push(change(jwt), max(servers, copies.servers), change, self._operators)

    async def _read_files(self, account: str) -> tuple[bytes, ...]:
        return (self._symphony, *(await self._files(account) if self._files else ()))

    async def _usable(self, copies: Copies, servers: int) -> Jwt:
        """Return the newest JWT, if a key added to it would allow a login. Raises ``JwtChangeError``."""
        jwt = copies.newest(servers, await self._read_files(copies.account))
        operator_seed(jwt, self._operators, copies.trusted)
        if untimely(jwt.expires_at, jwt.not_before, time.time()):
            raise JwtChangeError("it has expired, or is not valid yet")
        return jwt
