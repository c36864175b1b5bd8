"""The push of an account's JWT while others, such as Symphony, can push it too.

A resolver stores whatever arrives last, and has no compare-and-set (accounts.go, ``DirAccResolver.Start``). But each
update is a message in the system account. So the doctor listens from before its read until after its push, and applies
its change again to every update that it may have overwritten.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Final

from msgspec import Struct

from symphony_doctor.cleanup import uninterrupted
from symphony_doctor.errors import defer_error, defer_warning
from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.jwt_change import (
    JwtChangeError,
    claims_of,
    issued_at,
    operator_seed,
    reissued,
)
from symphony_doctor.formats.nats.jwt_merge import merged_claims
from symphony_doctor.jetstream.account_watch import UpdateWatch, watching_updates
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.resolvers import DELETE, Copies, look_up, push, read_copies
from symphony_doctor.model.action import RepairFailed

Change = Callable[[Jwt], Jwt]
"""Applies the doctor's change to a JWT. It returns the same object if that needs none."""

Send = Callable[[], Awaitable[object]]

_MAX_READS: Final = 3
"""Further reads while updates keep arriving."""

_MAX_CHANGES: Final = 10
"""Rounds after which the doctor gives up its own change."""

_MAX_ROUNDS: Final = 30
"""Rounds after which it also gives up putting the last foreign update into force."""

_LINGER_SECONDS: Final = 0.5
"""Seconds in which a writer that has read the doctor's outdated JWT pushes its next one."""


_LATE_SECONDS: Final = 0.1
"""Seconds for which an update can be late. A server stores it first, and then forwards it (``processMsgResults``)."""


def _unchanged(jwt: Jwt) -> Jwt:
    return jwt


class _Push(Struct, frozen=True):
    """The arguments of ``AccountEdit.push``."""

    jwt: Jwt
    servers: int
    change: Change
    seeds: Mapping[str, str]
    send: Send | None

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return "_Push()"


@asynccontextmanager
async def editing(
    system: JetStream, account: str, trusted: Collection[str] = (), ended: EndedEdits | None = None
) -> AsyncIterator[AccountEdit]:
    """Begin the change of an account. Read its JWT only inside this block. Raises ``RequestFailed``.

    ``trusted`` are the keys that may sign it, for a caller that does not use ``AccountEdit.read``. After a push, the
    block waits briefly for late updates, unless ``ended`` takes that over.
    """
    async with AsyncExitStack() as stack:
        watch = await stack.enter_async_context(watching_updates(system, account))
        if ended is not None:
            await ended.stop(account)
        edit = AccountEdit(system, watch, trusted)
        try:
            yield edit
        finally:
            if ended is None:
                await uninterrupted(edit.await_late_updates(asyncio.Event()))
            else:
                ended.add(account, edit, stack.pop_all())


class EndedEdits:
    """The edits that wait for late updates in the background. Call ``finish`` before their connection is closed."""

    def __init__(self) -> None:
        self._waiting: dict[str, tuple[asyncio.Task[None], asyncio.Event]] = {}

    def add(self, account: str, edit: AccountEdit, subscriptions: AsyncExitStack) -> None:
        """Let an edit wait, and then end its subscriptions."""

        async def wait() -> None:
            async with subscriptions:
                await edit.await_late_updates(is_replaced)

        is_replaced = asyncio.Event()
        self._waiting[account] = asyncio.create_task(wait()), is_replaced

    async def stop(self, account: str) -> None:
        """End the wait for an account, whose next edit already listens."""
        if account in self._waiting:
            task, is_replaced = self._waiting[account]
            is_replaced.set()
            await asyncio.wait([task])

    async def finish(self) -> None:
        """Wait until all edits have ended."""
        if tasks := [task for task, _ in self._waiting.values()]:
            await uninterrupted(asyncio.wait(tasks))


class AccountEdit:
    """One change of an account's JWT. ``editing`` makes it."""

    def __init__(self, system: JetStream, watch: UpdateWatch, trusted: Collection[str]) -> None:
        self._system = system
        self._watch = watch
        self._trusted = trusted
        self._base: Jwt | None = None
        """the JWT from before all updates that the watch has"""
        self._crossed: list[Jwt] = []
        """the updates that arrived during a push, which may have overwritten them"""
        self._is_in_doubt = False
        self._pushed: _Push | None = None

    async def read(self) -> Copies:
        """Return the copies of the resolvers, if possible from a moment without an update."""
        watch = self._watch
        copies = await self._read_once()
        for _ in range(_MAX_READS):
            if watch.updates:
                copies = await self._read_once()
        self._trusted = copies.trusted
        self._base = max(copies.jwts(), key=issued_at, default=None)
        watch.has_news = bool(watch.updates or watch.deletion)
        return copies

    async def push(
        self,
        jwt: Jwt,
        servers: int,
        change: Change = _unchanged,
        seeds: Mapping[str, str] | None = None,
        send: Send | None = None,
    ) -> None:
        """Push a JWT, and carry over the foreign updates. Raises ``JwtChangeError`` and ``RepairFailed``.

        By default such an update takes the place of ``jwt``. ``seeds`` are the operator's, by public key. ``send``
        replaces the first push. If an update may be lost, the command ends with an error that names the account.
        """
        wanted = _Push(jwt, servers, change, seeds or {}, send)
        await uninterrupted(self._push_or_report(wanted))
        self._pushed = wanted

    async def await_late_updates(self, is_replaced: asyncio.Event) -> None:
        """After a push, carry over an update that arrives a moment later. ``is_replaced`` ends the wait early."""
        if self._pushed is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_LATE_SECONDS):
                await is_replaced.wait()
        await self._watch.catch_up()
        if self._watch.has_news:
            # a failure that matters is reported at the end of the command
            with suppress(JwtChangeError, RepairFailed):
                await self._push_or_report(self._pushed)

    async def _read_once(self) -> Copies:
        """Read the copies, and forget the earlier updates that every resolver has stored or replaced."""
        updates = self._watch.updates
        earlier = len(updates)
        copies = await read_copies(self._system, self._watch.account)
        await self._watch.catch_up()
        if len(set(copies.held)) == 1:
            del updates[:earlier]
        return copies

    async def _push_or_report(self, wanted: _Push) -> None:
        watch = self._watch
        try:
            await watch.catch_up()
            await self._push_until_uncrossed(wanted)
        except (JwtChangeError, RepairFailed) as error:
            if self._is_in_doubt:
                name = f"{wanted.jwt.name} ({watch.account})" if wanted.jwt.name else watch.account
                defer_error(
                    f"the doctor may have overwritten an update of account {name}, and could not carry it over: "
                    f"{error}. Repeat the last change of this account, such as a revocation"
                )
            raise
        if watch.own and not watch.has_echo:
            defer_warning(
                "the doctor could not watch for other updates while it pushed account JWTs, and may have overwritten "
                "one. Allow its system user to subscribe to $SYS.>"
            )

    async def _push_until_uncrossed(self, wanted: _Push) -> None:
        """Push in rounds, each from the latest foreign update, until no further one arrives during a round."""
        watch = self._watch
        servers = wanted.servers
        held = await self._held(servers) if watch.has_news else set()
        if held & watch.own:
            self._crossed = list(watch.updates)
            self._is_in_doubt = True
        has_lingered = False
        for number in range(_MAX_ROUNDS):
            watch.has_news = False
            await self._repeat_deletion(held, servers)
            gives_up = number >= _MAX_CHANGES
            jwt = self._next_jwt(wanted, with_change=not gives_up)
            failure = None
            if not self._is_in_force(jwt, held):
                seen = len(watch.updates)
                failure = await self._send(jwt, servers, wanted.send if jwt is wanted.jwt else None)
                held = await self._held(servers)
                self._crossed += watch.updates[seen:]
                if self._crossed and not (watch.has_news or has_lingered):
                    has_lingered = True
                    await asyncio.sleep(_LINGER_SECONDS)
                    held = await self._held(servers)
            if watch.has_news:
                continue
            # a server that has not confirmed the last push can still have an earlier one
            self._is_in_doubt = failure is not None and bool(self._crossed)
            if failure is not None:
                raise failure
            if not gives_up:
                return
            break
        raise JwtChangeError("another program changes it all the time")

    async def _send(self, jwt: Jwt, servers: int, send: Send | None) -> Exception | None:
        """Push once. A failure is returned, because a server that has accepted the JWT can have lost an update."""
        self._watch.own.add(jwt.text.encode())
        self._is_in_doubt = True
        try:
            await (send() if send else push(self._system, jwt, servers))
        except (JwtChangeError, RepairFailed) as error:
            return error
        return None

    async def _held(self, servers: int) -> set[bytes]:
        """Return the resolvers' JWTs. An update that a server has forwarded arrives before its response."""
        held = await look_up(self._system, self._watch.account, servers)
        await self._watch.catch_up()
        return {text.strip() for text in held}

    async def _repeat_deletion(self, held: set[bytes], servers: int) -> None:
        """Delete the account again if the doctor's push has revived it. Raises ``JwtChangeError`` if it is deleted."""
        watch = self._watch
        request = watch.deletion
        if not request:
            return
        watch.deletion = b""
        if held & watch.own:
            watch.own.add(request)
            confirmed, refusals = await self._system.change_all(DELETE, request, servers)
            if refusals and not confirmed:
                return  # they have refused the original too
            if confirmed < servers:
                raise JwtChangeError(f"only {confirmed} of {servers} servers have deleted it again")
        elif any(held):
            return
        self._is_in_doubt = False
        raise JwtChangeError("the account was deleted meanwhile")

    def _next_jwt(self, wanted: _Push, *, with_change: bool) -> Jwt:
        """Return the JWT that the account would have without the doctor's pushes, and then with its change."""
        if not self._watch.updates:
            return wanted.jwt
        if any(update.issuer not in self._trusted for update in self._watch.updates):
            raise JwtChangeError("an update is signed by a key that the servers do not trust")
        # updates through different servers can arrive in any order
        jwt = max(reversed(self._watch.updates), key=issued_at)
        claims = merged_claims(self._base, sorted(self._crossed, key=issued_at), jwt)
        if claims != claims_of(jwt):
            jwt = reissued(jwt, claims, operator_seed(jwt, wanted.seeds, self._trusted))
        return wanted.change(jwt) if with_change else jwt

    def _is_in_force(self, jwt: Jwt, held: set[bytes]) -> bool:
        """Tell whether a JWT is a foreign update that needs no push.

        A resolver that is one update behind will get it. One that has a push of the doctor may have got it already.
        """
        text = jwt.text.encode()
        foreign = {update.text.encode() for update in self._watch.updates}
        return text in foreign and bool(held) and held - {text} <= foreign - self._watch.own
