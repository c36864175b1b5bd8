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

from symphony_doctor.changes.jetstream.account_watch import UpdateWatch, watching_updates
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.resolvers import DELETE, ResolverCopies, look_up, push, read_copies
from symphony_doctor.common.cleanup import uninterrupted
from symphony_doctor.common.errors import defer_error, defer_warning
from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.jwt_change import (
    JwtChangeError,
    claims_of,
    issued_at,
    operator_seed,
    reissued,
)
from symphony_doctor.formats.nats.jwt_merge import merged_claims
from symphony_doctor.model.action import RepairFailed

JwtEditFunction = Callable[[Jwt], Jwt]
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


class _PushArguments(Struct, frozen=True):
    """The arguments of ``AccountEdit.push``."""

    jwt: Jwt
    servers: int
    change: JwtEditFunction
    seeds: Mapping[str, str]
    send: Send | None

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return "_PushArguments()"


@asynccontextmanager
async def editing(
    system: JetStreamClient, account: str, trusted: Collection[str] = (), ended: EndedEdits | None = None
) -> AsyncIterator[AccountEdit]:
    """Watch for other programs' updates of an account, and yield an edit that reads and pushes its JWT.

    Read the JWT only inside this block, so that no update is missed. ``trusted`` are the keys that may sign it, for a
    caller that does not use ``AccountEdit.read``. After a push, the end of the block waits briefly for late updates.
    With ``ended``, that wait and the subscriptions continue in the background. Raises ``RequestFailed``.
    """
    async with AsyncExitStack() as subscriptions:
        watch = await subscriptions.enter_async_context(watching_updates(system, account))
        if ended is not None:
            # the new watch takes over from an earlier edit of this account that still waits
            await ended.stop(account)
        edit = AccountEdit(system, watch, trusted)
        try:
            yield edit
        finally:
            if ended is None:
                # this event would end the wait early if a later edit took over; nothing sets it here
                never_replaced = asyncio.Event()
                await uninterrupted(edit.await_late_updates(never_replaced))
            else:
                # `ended` now owns the subscriptions, and closes them after the wait
                ended.add(account, edit, subscriptions.pop_all())


class EndedEdits:
    """The edits that wait for late updates in the background. Call ``finish`` before their connection is closed."""

    def __init__(self) -> None:
        self._waits_by_account: dict[str, tuple[asyncio.Task[None], asyncio.Event]] = {}

    def add(self, account: str, edit: AccountEdit, subscriptions: AsyncExitStack) -> None:
        """Let an edit wait, and then end its subscriptions."""

        async def wait() -> None:
            async with subscriptions:
                await edit.await_late_updates(is_replaced)

        is_replaced = asyncio.Event()
        self._waits_by_account[account] = asyncio.create_task(wait()), is_replaced

    async def stop(self, account: str) -> None:
        """End the wait for an account, whose next edit already listens."""
        if account in self._waits_by_account:
            task, is_replaced = self._waits_by_account[account]
            is_replaced.set()
            await asyncio.wait([task])

    async def finish(self) -> None:
        """Wait until all edits have ended."""
        if tasks := [task for task, _ in self._waits_by_account.values()]:
            await uninterrupted(asyncio.wait(tasks))


class AccountEdit:
    """One change of an account's JWT. ``editing`` makes it."""

    def __init__(self, system: JetStreamClient, watch: UpdateWatch, trusted: Collection[str]) -> None:
        self._system = system
        self._watch = watch
        self._trusted = trusted
        self._base: Jwt | None = None
        """the JWT from before all updates that the watch has"""
        self._concurrent_updates: list[Jwt] = []
        """the updates that arrived during a push, which may have overwritten them"""
        self._may_have_lost_update = False
        self._last_push: _PushArguments | None = None

    async def read(self) -> ResolverCopies:
        """Return the account's JWT as each resolver has it. If updates arrive meanwhile, read again, a few times."""
        watch = self._watch
        copies = await self._read_once()
        for _ in range(_MAX_READS):
            if watch.updates:
                copies = await self._read_once()
        self._trusted = copies.trusted
        self._base = max(copies.jwts(), key=issued_at, default=None)
        if copies.refuses_older:
            watch.min_issued_at = min(map(issued_at, copies.jwts()), default=0)
            watch.updates[:] = [update for update in watch.updates if issued_at(update) >= watch.min_issued_at]
        watch.has_news = bool(watch.updates or watch.deletion)
        return copies

    async def push(
        self,
        jwt: Jwt,
        servers: int,
        change: JwtEditFunction = _unchanged,
        seeds: Mapping[str, str] | None = None,
        send: Send | None = None,
    ) -> None:
        """Push a JWT to the resolvers, without losing what other programs have pushed since the account was read.

        ``servers`` is the number of servers that must confirm. If another program has updated the account meanwhile,
        ``jwt`` is outdated. The doctor then pushes ``change(update)`` instead; the default ``change`` returns the
        update as it is. Several such updates are merged first, and signed with one of the operator's ``seeds``, given
        by public key. ``send`` replaces the request that pushes ``jwt``.

        Raises ``JwtChangeError`` and ``RepairFailed``. If an update may be lost, the command also ends with an error
        that names the account.
        """
        arguments = _PushArguments(jwt, servers, change, seeds or {}, send)
        # an interrupt must wait, because a push that ends halfway can leave another program's update overwritten
        await uninterrupted(self._push_or_report(arguments))
        # for `await_late_updates`, which pushes again if an update arrives a moment later
        self._last_push = arguments

    async def await_late_updates(self, is_replaced: asyncio.Event) -> None:
        """After a push, carry over an update that arrives a moment later. ``is_replaced`` ends the wait early."""
        if self._last_push is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_LATE_SECONDS):
                await is_replaced.wait()
        await self._watch.catch_up()
        if self._watch.has_news:
            # a failure that matters is reported at the end of the command
            with suppress(JwtChangeError, RepairFailed):
                await self._push_or_report(self._last_push)

    async def _read_once(self) -> ResolverCopies:
        """Read the copies, and forget the earlier updates that every resolver has stored or replaced."""
        updates = self._watch.updates
        count_before_read = len(updates)
        copies = await read_copies(self._system, self._watch.account)
        await self._watch.catch_up()
        do_resolvers_agree = len(set(copies.held)) == 1
        if do_resolvers_agree:
            del updates[:count_before_read]
        return copies

    async def _push_or_report(self, arguments: _PushArguments) -> None:
        """Push the JWT. If another program's update may be lost, schedule a message for the end of the command.

        The message is an error if the push fails after it may have overwritten an update. It is a warning if the watch,
        the subscription that sees all updates of the account, does not work: it must see the doctor's own push too (the
        echo).
        """
        watch = self._watch
        try:
            # first receive the updates that are already on their way
            await watch.catch_up()
            await self._push_in_rounds(arguments)
        except (JwtChangeError, RepairFailed) as error:
            if self._may_have_lost_update:
                name = f"{arguments.jwt.name} ({watch.account})" if arguments.jwt.name else watch.account
                defer_error(
                    f"the doctor may have overwritten an update of account {name}, and could not carry it over: "
                    f"{error}. Repeat the last change of this account, such as a revocation"
                )
            raise
        has_sent_request = bool(watch.own)
        if has_sent_request and not watch.has_echo:
            defer_warning(
                "the doctor could not watch for other updates while it pushed account JWTs, and may have overwritten "
                "one. Allow its system user to subscribe to $SYS.>"
            )

    async def _push_in_rounds(self, arguments: _PushArguments) -> None:
        """Push until a round passes in which no other program updates the account.

        A resolver keeps whatever arrives last, so a push can overwrite a concurrent update. Each round therefore
        applies the doctor's change to the latest foreign update. After ``_MAX_CHANGES`` rounds, the doctor gives up its
        change and only restores that update. Raises ``JwtChangeError`` then, or the failure of the last push.

        The watch records the requests of other programs in the background: it appends to ``updates``, and sets
        ``has_news``. Its ``own`` are the JWTs that the doctor has pushed. ``stored_jwts`` are those that the resolvers
        have.
        """
        watch = self._watch
        servers = arguments.servers
        stored_jwts = await self._take_in_late_updates(servers)
        has_lingered = False
        for round_number in range(_MAX_ROUNDS):
            watch.has_news = False
            # raises if another program has deleted the account
            await self._repeat_deletion(stored_jwts, servers)
            has_given_up_change = round_number >= _MAX_CHANGES
            jwt = self._next_jwt(arguments, with_change=not has_given_up_change)
            failure = None
            # a foreign update that every resolver has, or will get, needs no push
            if not self._is_in_force(jwt, stored_jwts):
                failure, stored_jwts = await self._push_and_look_up(jwt, arguments)
                if self._concurrent_updates and not watch.has_news and not has_lingered:
                    # wait once: the other program may have read the doctor's outdated JWT, and be about to push again
                    has_lingered = True
                    await asyncio.sleep(_LINGER_SECONDS)
                    stored_jwts = await self._look_up_stored(servers)
            if watch.has_news:
                continue  # an update or a deletion has arrived during this round
            # a server that has not confirmed the last push can still have an earlier one
            self._may_have_lost_update = failure is not None and bool(self._concurrent_updates)
            if failure is not None:
                raise failure
            if has_given_up_change:
                break  # the foreign update is restored, but the doctor's change is not made
            return
        raise JwtChangeError("another program changes it all the time")

    async def _take_in_late_updates(self, servers: int) -> set[bytes]:
        """Handle the requests of other programs that have arrived since the last push, and return the stored JWTs.

        If a resolver still stores a JWT that the doctor pushed earlier, that push may have overwritten their updates.
        Without such requests, the resolvers are not asked, and the set is empty.
        """
        watch = self._watch
        if not watch.has_news:
            return set()
        stored_jwts = await self._look_up_stored(servers)
        is_earlier_push_stored = bool(stored_jwts & watch.own)
        if is_earlier_push_stored:
            self._concurrent_updates = list(watch.updates)
            self._may_have_lost_update = True
        return stored_jwts

    async def _push_and_look_up(self, jwt: Jwt, arguments: _PushArguments) -> tuple[Exception | None, set[bytes]]:
        """Push a JWT once. Return the failure of the push, if any, and the JWTs that the resolvers then store.

        The push may overwrite updates that other programs send meanwhile, so these are noted for the next round.
        """
        count_before_push = len(self._watch.updates)
        # the caller's own way to send applies only to the caller's own JWT
        custom_send = arguments.send if jwt is arguments.jwt else None
        failure = await self._send(jwt, arguments.servers, custom_send)
        stored_jwts = await self._look_up_stored(arguments.servers)
        self._concurrent_updates += self._watch.updates[count_before_push:]
        return failure, stored_jwts

    async def _send(self, jwt: Jwt, servers: int, send: Send | None) -> Exception | None:
        """Push once. A failure is returned, because a server that has accepted the JWT can have lost an update."""
        self._watch.own.add(jwt.text.encode())
        self._may_have_lost_update = True
        try:
            await (send() if send else push(self._system, jwt, servers))
        except (JwtChangeError, RepairFailed) as error:
            return error
        return None

    async def _look_up_stored(self, servers: int) -> set[bytes]:
        """Return the resolvers' JWTs. An update that a server has forwarded arrives before its response."""
        responses = await look_up(self._system, self._watch.account, servers)
        await self._watch.catch_up()
        return {text.strip() for text in responses}

    async def _repeat_deletion(self, stored_jwts: set[bytes], servers: int) -> None:
        """Handle another program's request to delete the account, if the watch has seen one.

        If a resolver stores a JWT of the doctor, that push may have revived the account, so the request is sent again.
        Raises ``JwtChangeError`` if the account is deleted in the end. Returns if the servers have refused the
        deletion.

        ``stored_jwts`` are what the resolvers have; an empty one means that a resolver lacks the account. ``watch.own``
        are the payloads that the doctor has sent, which the watch ignores.
        """
        watch = self._watch
        request = watch.deletion
        if not request:
            return
        watch.deletion = b""
        may_have_revived = bool(stored_jwts & watch.own)
        if may_have_revived:
            watch.own.add(request)
            confirmed, refusals = await self._system.change_all(DELETE, request, servers)
            if refusals and not confirmed:
                return  # they have refused the original too
            if confirmed < servers:
                raise JwtChangeError(f"only {confirmed} of {servers} servers have deleted it again")
        elif any(stored_jwts):
            return  # the account still exists, without any help from the doctor
        # a deleted account has no update to lose
        self._may_have_lost_update = False
        raise JwtChangeError("the account was deleted meanwhile")

    def _next_jwt(self, arguments: _PushArguments, *, with_change: bool) -> Jwt:
        """Return the JWT to push next: the caller's, unless other programs have updated the account.

        Then it is the newest foreign update, merged with the updates that a push may have overwritten. ``with_change``
        applies the doctor's change to that. Raises ``JwtChangeError`` if an update has an untrusted signer.
        """
        updates = self._watch.updates
        if not updates:
            return arguments.jwt
        if any(update.issuer not in self._trusted for update in updates):
            raise JwtChangeError("an update is signed by a key that the servers do not trust")
        # updates through different servers can arrive in any order; of equal times, the last to arrive wins
        jwt = max(reversed(updates), key=issued_at)
        # add what the overwritten updates have changed, compared with the JWT from before all updates
        claims = merged_claims(self._base, sorted(self._concurrent_updates, key=issued_at), jwt)
        if claims != claims_of(jwt):
            # the merge differs from the newest update, so it needs a new signature
            jwt = reissued(jwt, claims, operator_seed(jwt, arguments.seeds, self._trusted))
        return arguments.change(jwt) if with_change else jwt

    def _is_in_force(self, jwt: Jwt, stored_jwts: set[bytes]) -> bool:
        """Tell whether a JWT needs no push, because it is a foreign update that every resolver has or will get.

        A resolver that still stores an earlier foreign update will get this one. One that stores a push of the doctor
        may have got this one already, and lost it.
        """
        text = jwt.text.encode()
        foreign_updates = {update.text.encode() for update in self._watch.updates}
        never_pushed_by_doctor = foreign_updates - self._watch.own
        other_stored_jwts = stored_jwts - {text}
        return text in foreign_updates and bool(stored_jwts) and other_stored_jwts <= never_pushed_by_doctor
