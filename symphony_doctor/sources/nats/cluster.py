"""Queries to all servers of a cluster through the system account.

Servers are queried by id. A broadcast has no end marker, so it would cost a wait even on a healthy cluster. A server
without a known address is queried through a server that has a route to it. If that request has no responder, the doctor
tries the client addresses that the other servers advertise. A server that rejects credentials which the others accept
belongs to another cluster.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import nullcontext
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.connection import Connection, RefusedError, connect
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.finder import ServerFinder
from symphony_doctor.sources.nats.in_effect import Response, imports, unsubscribed
from symphony_doctor.sources.nats.key_owners import connected_owners
from symphony_doctor.sources.nats.many_accounts import MANY_ACCOUNTS, ResolverSurvey, StoredJwts
from symphony_doctor.sources.nats.monitoring import Connz
from symphony_doctor.sources.nats.resolver import (
    account_connections,
    answering,
    claims_in_use,
    complete_pack,
    deleted_claims,
    fetch_pack,
    reached_by,
    reply_seconds,
    resolver_accounts,
)
from symphony_doctor.sources.nats.server import ask
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.nats.shortfalls import with_shortfalls
from symphony_doctor.sources.observation import SYSTEM_ANSWERS, Address, Observation, ResolverPack, ServerAnswers
from symphony_doctor.sources.progress import INTERRUPTED
from symphony_doctor.sources.reading import Reading
from symphony_doctor.sources.task_group import TaskGroup

_LIST = "$SYS.REQ.CLAIMS.LIST"
_LOOKUPS = "CLAIMS.LOOKUP"
_SILENT = Missing.of(Reason.REQUEST_TIMED_OUT, "CLAIMS.LIST")
_NOT_ALLOWED = Missing.of(Reason.NOT_ALLOWED, "CLAIMS.LIST")

SETTLED = 0.5
"""Seconds to wait for the other servers after the first response, before they are queried through routes."""

REFUSING = 2.0
"""Seconds to search the advertised client addresses for a server that does not respond through a route."""

AnswersCallback = Callable[[ServerAnswers], None]


class _Reached(Struct, frozen=True):
    """The greeting of an address, with the connection or the reason why it failed."""

    greeted: ServerAnswers
    connection: Connection | Missing


class Inquiry:
    """A query of every known server and of the servers that their routes lead to, each within ``seconds``.

    Each server is queried as soon as it is discovered. An unresponsive server does not delay the others.
    ``tell`` receives the responses of each server as they arrive.
    """

    def __init__(
        self, finder: ServerFinder, credentials: Credentials, reading: Reading, seconds: float, tell: AnswersCallback
    ) -> None:
        self._tasks = TaskGroup()
        self._session = reading.session or Session()
        self._credentials = credentials
        self._reading = reading
        self._finder = finder
        self._seconds = seconds
        self._tell = tell
        self._connections: list[Connection] = []
        self._asked: dict[str, ServerAnswers] = {}
        self._heard: dict[str, ServerAnswers] = {}
        self._any_heard = asyncio.Event()
        self._pack: asyncio.Task[ResolverPack] | None = None
        self._has_many_accounts: bool | None = None
        """``None`` until a server has responded"""
        self._greeted: set[str] = set()
        self._advertised: set[str] = set()

    async def run(self) -> list[Observation]:
        """Return the answers. Only the connections of the reading's session stay open."""
        async with self._tasks, nullcontext() if self._reading.session else self._session:
            return await self._ask_all()

    async def _ask_all(self) -> list[Observation]:
        do = self._reading.control.do
        seconds = self._seconds
        # with pauses, the time that is left is unknown
        seconds = 0.0 if self._reading.pacer.is_gentle else seconds
        reaching = self._tasks.begin("connect", self._connect_all(seconds))
        await self._settled(reaching)
        further = [
            self._tasks.begin(("further", each), self._further(*relay, each)) for each, relay in self._relays().items()
        ]
        early = answering(self._heard)
        # with many accounts, the resolvers are asked last: the streams show which accounts to look up
        unlisted = early if self._has_many_accounts else frozenset[str]()
        holders, clients = await asyncio.gather(self._holders(unlisted), self._clients())
        reached = await reaching
        if further:
            waiting = partial(asyncio.gather, *further)
            await do("other servers", "connecting through known servers", seconds, waiting, lambda _: [])
        common = await do("resolvers", "looking up accounts", seconds, self._common_jwts, lambda _: None)
        if common is not None:
            holders = dict.fromkeys(answering(self._heard), Seen(frozenset(common), _LOOKUPS, read_at=time.time()))
        elif self._has_many_accounts:
            self._begin_pack(self._connections[0], Deadline.when_stalled(self._extended))
        # repeat both requests for the servers that responded late
        listed = {*(early - unlisted), *holders}
        more_holders, more_clients = await asyncio.gather(self._holders(listed), self._clients(early))
        holders = holders | more_holders
        clients = clients | more_clients
        self._asked = {key: each.with_clients(clients.get(key)) for key, each in self._asked.items()}
        await do("resolvers", "checking expired accounts", 1.0, partial(self._add_unresolved, holders), lambda _: None)
        await do("resolvers", "checking deleted accounts", 1.0, partial(self._add_deleted, holders), lambda _: None)
        if common is not None:
            tokens = tuple(jwt.token for jwt in common.values() if isinstance(jwt.token, Token))
            pack = ResolverPack(Seen(tokens, _LOOKUPS, read_at=time.time()))
        elif (packing := self._pack) is None:
            why = next((each.connection for each in reached if isinstance(each.connection, Missing)), None)
            pack = ResolverPack(why or Missing.of(Reason.NOT_GIVEN, detail="server that responds"))
        else:
            pack = await do("resolvers", "reading account JWTs", seconds, lambda: packing, ResolverPack)
            held = {key for each in holders.values() if isinstance(each, Seen) for key in each.value}
            pack = await complete_pack(pack, held, self._connections[0], self._reading)
        await do("servers", "checking temporary keys", 1.0, partial(self._add_key_owners, pack), lambda _: None)
        await do("servers", "checking imports and subjects", seconds, partial(self._add_effects, pack), lambda _: None)
        await do("servers", "comparing busy replicas", 1.0, self._add_shortfalls, lambda _: None)
        if (profiles := self._reading.profiles) is not None:
            fetching = partial(profiles.fetch, self._connections, self._asked, self._seconds)
            await do("servers", "taking profiles", 0.0, fetching, lambda _: None)
        is_restricted = bool(self._connections) and not any(each.permits(_LIST) for each in self._connections)
        silent = INTERRUPTED if self._reading.control.is_over else _NOT_ALLOWED if is_restricted else _SILENT
        return [pack, *_attributed(reached, self._asked, holders, silent)]

    @property
    def _extended(self) -> float:
        return self._seconds + self._reading.pacer.extension

    def _begin_pack(self, connection: Connection, deadline: Deadline) -> None:
        self._pack = self._tasks.begin("pack", fetch_pack(connection, self._reading, deadline))

    async def _common_jwts(self) -> StoredJwts | None:
        """Return the JWTs of a cluster with many accounts, if all its resolvers have the same accounts."""
        servers = answering(self._heard)
        connection = next((each for each in self._connections if servers <= reached_by(each, self._heard)), None)
        if not self._has_many_accounts or not servers or connection is None:
            return None
        accounts = set[str]()
        for answers in self._asked.values():
            if isinstance(answers.server, Seen) and answers.server.value.system_account:
                accounts.add(answers.server.value.system_account)
            if isinstance(answers.jetstream, Seen):
                accounts.update(answers.jetstream.value.accounts)
        on_disk, *differing = {self._reading.account_files.get(self._heard[key].directory or "") for key in servers}
        survey = ResolverSurvey(connection, len(servers), self._reading, reply_seconds(self._extended))
        return await survey.common_jwts(accounts, () if differing or on_disk is None else on_disk)

    async def _holders(self, known: Collection[str] = ()) -> dict[str, Evidence[frozenset[str]]]:
        asking = partial(resolver_accounts, tuple(self._connections), self._heard, self._extended, known)
        return await self._reading.control.do("resolvers", "reading accounts", 1.0, asking, lambda _: {})

    async def _clients(self, known: Collection[str] = ()) -> dict[str, tuple[tuple[str, int], ...]]:
        asking = partial(account_connections, tuple(self._connections), self._heard, self._extended, known)
        return await self._reading.control.do("servers", "counting clients", 1.0, asking, lambda _: {})

    async def _add_unresolved(self, holders: dict[str, Evidence[frozenset[str]]]) -> None:
        """Add the JWTs in use of accounts that have streams, and that no resolver has."""
        if not holders or not all(isinstance(holders.get(each), Seen) for each in answering(self._asked)):
            return
        resolved = frozenset[str]().union(*(each.value for each in holders.values() if isinstance(each, Seen)))
        deadline = Deadline.after(1.0)
        requested = set[str]()
        for server_id, answered in self._asked.items():
            if isinstance(answered.jetstream, Missing):
                continue
            jetstream = answered.jetstream.value
            unresolved = {each.account for each in jetstream.streams} - resolved - requested
            if not unresolved:
                continue
            tokens = await claims_in_use(self._connections[0], server_id, unresolved, self._reading, deadline)
            requested |= {each.subject for each in tokens}
            changed = replace(answered.jetstream, value=replace(jetstream, unresolved=tokens))
            self._asked[server_id] = replace(answered, jetstream=changed)

    async def _add_deleted(self, holders: dict[str, Evidence[frozenset[str]]]) -> None:
        """Add the accounts that each server has deleted. Check only those whose JWT or replicas the server lacks."""
        held = {key: each.value for key, each in holders.items() if isinstance(each, Seen)}
        resolved = frozenset[str]().union(*held.values())
        streams = {
            key: each.jetstream.value.streams
            for key, each in self._asked.items()
            if isinstance(each.jetstream, Seen) and each.jetstream.lacking is None
        }
        everywhere = {
            each.account for found in streams.values() for each in found if each.config.num_replicas >= len(streams)
        }
        deadline = Deadline.after(1.0)
        for server_id, answered in self._asked.items():
            if server_id not in held or isinstance(answered.server, Missing):
                continue
            lacking = resolved - held[server_id]
            if server_id in streams:
                lacking |= (resolved & everywhere) - {each.account for each in streams[server_id]}
            server = answered.server.value
            tokens = await deleted_claims(self._connection_to(server_id), server, lacking, self._reading, deadline)
            changed = replace(answered.server, value=replace(server, deleted_accounts=tokens))
            self._asked[server_id] = replace(answered, server=changed)

    def _connection_to(self, server_id: str) -> Connection:
        return next((each for each in self._connections if each.server_id == server_id), self._connections[0])

    async def _add_key_owners(self, pack: ResolverPack) -> None:
        """Add whether the doctors that have temporary keys in accounts are connected."""
        tokens = [each for each in pack.tokens.value if each.temporary_keys] if isinstance(pack.tokens, Seen) else []
        deadline = self._reading.pacer.deadline(self._seconds)

        async def add(server_id: str) -> None:
            varz = self._asked[server_id].server
            if isinstance(varz, Seen):
                ask_server = partial(self._connection_to(server_id).ask, server_id, is_recorded=False)
                connz = await ask_server("CONNZ", Connz, lambda it: it, deadline, acc=varz.value.system_account or "")
                varz = replace(varz, value=replace(varz.value, key_owners=connected_owners(tokens, connz)))
                self._asked[server_id] = replace(self._asked[server_id], server=varz)

        if tokens:
            await asyncio.gather(*map(add, self._asked))

    async def _add_effects(self, pack: ResolverPack) -> None:
        """Add the imports and the subjects of streams that each server has in effect."""
        tokens = pack.tokens.value if isinstance(pack.tokens, Seen) else ()
        deadline = self._reading.pacer.deadline(self._seconds)
        seen = {
            key: (each.server, each.jetstream)
            for key, each in self._asked.items()
            if isinstance(each.server, Seen) and isinstance(each.jetstream, Seen)
        }
        led = {
            key: [it for it in jsz.value.streams if not it.config.mirror and it.leader == varz.value.server_name]
            for key, (varz, jsz) in seen.items()
        }
        busy = {key for varz, _ in seen.values() for key, _ in varz.value.account_connections or ()}
        if named := tuple(each for each in tokens if self._reading.account in {each.subject, each.name or None}):
            tokens = named
            busy = {each.subject for each in named}
            led = {key: [it for it in streams if it.account in busy] for key, streams in led.items()}

        async def add(key: str) -> None:
            (varz, jsz) = seen[key]
            connection = self._connection_to(key)
            get = partial(
                connection.ask, key, answer=Response, understand=lambda it: it, deadline=deadline, is_recorded=False
            )
            async with self._reading.pacer.round("SUBSZ"):
                valid, lacking = await asyncio.gather(imports(get, tokens, busy), unsubscribed(get, key, led, busy))
            varz = replace(varz, value=replace(varz.value, imports=tuple(valid.items())))
            jsz = replace(jsz, value=replace(jsz.value, unsubscribed=lacking))
            self._asked[key] = replace(self._asked[key], server=varz, jetstream=jsz)

        await asyncio.gather(*map(add, seen))

    async def _add_shortfalls(self) -> None:
        transports = {server_id: self._connection_to(server_id) for server_id in self._asked}
        self._asked = await with_shortfalls(self._asked, transports, self._reading.pacer)

    async def _connect_all(self, seconds: float) -> list[_Reached]:
        do = self._reading.control.do
        reaching = [
            self._tasks.begin(
                ("connect", each.address),
                do(each.who, "logging in", seconds, partial(self._connect_and_query, each), partial(_Reached, each)),
            )
            async for each in self._finder.results()
        ]
        return await asyncio.gather(*reaching)

    async def _connect_and_query(self, greeted: ServerAnswers) -> _Reached:
        deadline = self._reading.pacer.deadline(self._seconds)
        if isinstance(greeted.greeting, Missing):
            return self._failed(greeted, greeted.greeting)
        self._greeted.add(greeted.greeting.value.server_id)
        self._advertised.update(greeted.greeting.value.connect_urls)
        try:
            connection = await self._session.connection(
                greeted.address, self._credentials, greeted.greeting.value, deadline, is_given=greeted.is_given
            )
        except RefusedError as refused:
            return self._failed(greeted, refused.missing)
        if connection.greeting.server_name != greeted.server_name:
            # a load balancer: this connection has reached another server than the greeting
            greeted = replace(
                greeted, greeting=Seen(connection.greeting, greeted.address, read_at=time.time()), certificates=()
            )
            self._greeted.add(connection.server_id)
        connection.record = self._reading.record
        self._connections.append(connection)
        server_id = connection.server_id

        def on_answers(heard: ServerAnswers) -> None:
            # after VARZ, which has the size of the cluster: the pack blocks all later requests of this connection
            if self._has_many_accounts is None:
                accounts = max([self._reading.pacer.accounts, *map(len, self._reading.account_files.values())])
                self._has_many_accounts = accounts >= MANY_ACCOUNTS
                if not self._has_many_accounts:
                    self._begin_pack(connection, Deadline.when_stalled(deadline.remaining, deadline.bound))
            self._hear(server_id, replace(heard, address=greeted.address, directory=greeted.directory))

        was_asked = self._tasks.has(("server", server_id))
        answers = await self._asking(connection, server_id, deadline, on_answers, greeted.who)
        if was_asked and isinstance(answers.server, Missing):
            # the request went through another server, which has lost its route to this one
            answers = await ask(connection, server_id, self._reading, deadline, on_answers, greeted.who)
        self._asked[server_id] = answers
        return _Reached(greeted, connection)

    def _failed(self, greeted: ServerAnswers, why: Missing) -> _Reached:
        self._reading.control.progress.finds(why, why)
        return _Reached(greeted, why)

    def _asking(
        self, connection: Connection, server_id: str, deadline: Deadline, tell: AnswersCallback, who: str = ""
    ) -> asyncio.Task[ServerAnswers]:
        """Start the query of a server, unless another connection has started it already."""
        return self._tasks.begin(("server", server_id), ask(connection, server_id, self._reading, deadline, tell, who))

    def _hear(self, server_id: str, heard: ServerAnswers) -> None:
        if isinstance(heard.server, Seen):
            self._heard[server_id] = heard
            self._any_heard.set()
            self._reading.control.progress.finds(heard.server, heard.routes)
        self._tell(heard)

    async def _settled(self, every: asyncio.Task[list[_Reached]]) -> None:
        """Wait for all servers, but for at most ``SETTLED`` seconds after the first response."""
        heard = self._tasks.begin("heard", self._any_heard.wait())
        await asyncio.wait({every, heard}, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait({every}, timeout=SETTLED)

    def _relays(self) -> dict[str, tuple[Connection, str]]:
        """Return the servers without a direct connection: by id, a connection that has a route there, and the name."""
        reached = {connection.server_id for connection in self._connections}
        relays: dict[str, tuple[Connection, str]] = {}
        for connection in self._connections:
            heard = self._heard.get(connection.server_id)
            for route in heard.routes.value if heard and isinstance(heard.routes, Seen) else ():
                if route.remote_id not in reached:
                    relays.setdefault(route.remote_id, (connection, route.remote_name))
        return relays

    async def _further(self, connection: Connection, name: str, server_id: str) -> None:
        deadline = self._reading.pacer.deadline(self._seconds)
        if connection.names is not None:
            connection.names[server_id] = name
        answers = await self._asking(connection, server_id, deadline, lambda heard: self._hear(server_id, heard))
        if answers.is_unanswered and server_id not in self._greeted:
            answers = await self._refusal(server_id, deadline) or answers
        self._asked.setdefault(server_id, replace(answers, routed_as=name))

    async def _refusal(self, server_id: str, deadline: Deadline) -> ServerAnswers | None:
        """Return a server's greeting and refusal if the login fails at its client address, else ``None``.

        Only credentials that sign a nonce are tried. A password would be disclosed to an unknown server.
        """
        if not self._credentials.signs:
            return None
        addresses = [Address(*parsed) for url in sorted(self._advertised) if (parsed := route_address(url)) is not None]
        within = Deadline.after(min(REFUSING, deadline.remaining))
        try:
            async with asyncio.timeout(within.remaining):
                async for address, greeting in self._finder.greetings.as_they_come(addresses):
                    if greeting.server_id != server_id:
                        continue
                    try:
                        async with connect(address, self._credentials, greeting, within):
                            return None
                    except RefusedError as refused:
                        return ServerAnswers(
                            "", greeting=Seen(greeting, address, read_at=time.time()), server=refused.missing
                        )
        except TimeoutError:
            pass
        return None


def _attributed(
    reached: Iterable[_Reached],
    asked: dict[str, ServerAnswers],
    holders: dict[str, Evidence[frozenset[str]]],
    silent: Missing,
) -> list[ServerAnswers]:
    """Combine the responses of each server with the greeting of the address that led to it."""
    complete: list[ServerAnswers] = []
    left = dict(asked)
    for each in reached:
        why = each.connection
        if isinstance(why, Missing):
            complete.append(replace(each.greeted, **dict.fromkeys(SYSTEM_ANSWERS, why)))
        else:
            left.pop(why.server_id, None)
            complete.append(
                replace(
                    asked[why.server_id],
                    certificates=each.greeted.certificates,
                    address=each.greeted.address,
                    directory=each.greeted.directory,
                    is_found=each.greeted.is_found,
                    greeting=each.greeted.greeting,
                    resolver_accounts=holders.get(why.server_id, silent),
                )
            )
    complete.extend(
        replace(answered, resolver_accounts=holders.get(server_id, silent)) for server_id, answered in left.items()
    )
    return complete
