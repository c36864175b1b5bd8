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
from itertools import chain
from typing import Any, NamedTuple, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import JetStream, StreamState
from symphony_doctor.model.server import Server
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.connection import Connection, RefusedError, connect
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.finder import ServerFinder
from symphony_doctor.sources.nats.in_effect import InEffectResponse, imports, unsubscribed
from symphony_doctor.sources.nats.key_owners import connected_owners
from symphony_doctor.sources.nats.many_accounts import MANY_ACCOUNTS, ResolverSurvey, StoredJwts
from symphony_doctor.sources.nats.monitoring import Connz
from symphony_doctor.sources.nats.resolver import (
    account_connections,
    claims_in_use,
    complete_pack,
    deleted_claims,
    fetch_pack,
    reached_by,
    reply_seconds,
    resolver_accounts,
    responding_server_ids,
)
from symphony_doctor.sources.nats.server import ask
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.nats.shortfalls import with_shortfalls
from symphony_doctor.sources.observation import SYSTEM_ANSWERS, Address, Observation, ResolverPack, ServerAnswers
from symphony_doctor.sources.progress import INTERRUPTED
from symphony_doctor.sources.reading import QueryContext
from symphony_doctor.sources.task_group import TaskGroup

_LIST = "$SYS.REQ.CLAIMS.LIST"
_LOOKUPS = "CLAIMS.LOOKUP"
_LIST_TIMED_OUT = Missing.of(Reason.REQUEST_TIMED_OUT, "CLAIMS.LIST")
_LIST_NOT_ALLOWED = Missing.of(Reason.NOT_ALLOWED, "CLAIMS.LIST")

_DIRECT_ANSWER_SECONDS = 0.5
"""Seconds to wait for the other servers after the first response, before they are queried through routes."""

_REFUSAL_SEARCH_SECONDS = 2.0
"""Seconds to search the advertised client addresses for a server that does not respond through a route."""

_ResolverAccounts: TypeAlias = dict[str, Evidence[frozenset[str]]]
"""The keys of the accounts in the resolver of each server, by server id."""

AnswersCallback = Callable[[ServerAnswers], None]


class _Login(Struct, frozen=True):
    """The greeting of an address, with the connection or the reason why it failed."""

    greeted: ServerAnswers
    connection: Connection | Missing


class _Relay(NamedTuple):
    """A connection to a server that has a route to the server ``remote_name``."""

    connection: Connection
    remote_name: str


class SystemAccountQuery:
    """A query of every known server and of the servers that their routes lead to, each within ``seconds``.

    Each server is queried as soon as it is discovered. An unresponsive server does not delay the others.
    ``on_answers`` receives the VARZ and ROUTEZ of each server as they arrive.
    """

    def __init__(
        self,
        finder: ServerFinder,
        credentials: Credentials,
        reading: QueryContext,
        seconds: float,
        on_answers: AnswersCallback,
    ) -> None:
        """Prepare the query of a cluster's servers, as the user of ``credentials``. Nothing is sent before ``run``.

        ``finder`` provides the servers to connect to. ``reading`` has the options and the shared state of this sample.
        ``seconds`` is the timeout. ``on_answers`` is called with a server's first responses, before its query has
        ended.
        """
        self._tasks = TaskGroup()
        self._session = reading.session or Session()
        self._credentials = credentials
        self._reading = reading
        self._finder = finder
        self._seconds = seconds
        self._on_answers = on_answers
        self._connections: list[Connection] = []
        self._answers: dict[str, ServerAnswers] = {}
        """by server id: all responses of each server whose query has ended"""
        self._early_answers: dict[str, ServerAnswers] = {}
        """by server id: VARZ and ROUTEZ, which arrive before the rest"""
        self._has_early_answer = asyncio.Event()
        self._pack_task: asyncio.Task[ResolverPack] | None = None
        """the request for all account JWTs"""
        self._has_many_accounts: bool | None = None
        """``None`` until a server has responded"""
        self._greeted_ids: set[str] = set()
        """the IDs of the servers whose greeting has arrived"""
        self._advertised_urls: set[str] = set()
        """the client addresses that the greetings have advertised"""

    async def run(self) -> list[Observation]:
        """Return the answers. Only the connections of the reading's session stay open."""
        async with self._tasks, nullcontext() if self._reading.session else self._session:
            return await self._ask_all()

    async def _ask_all(self) -> list[Observation]:
        """Query the servers and their resolvers. Return the account JWTs, followed by the answers of each server.

        The servers are queried on their own connections, and the others through routes. Two broadcasts ask for the
        accounts in each resolver and for the clients of each account. They begin while slow servers are still being
        queried, and are repeated for those afterwards. The argument of a broadcast is the set of servers that it does
        not wait for.
        """
        # do(label, activity, seconds, work, fallback) runs work with a progress display; after an interrupt, it returns
        # the result of the fallback
        do = self._reading.control.do
        seconds = self._displayed_seconds
        direct_queries = self._tasks.begin("connect", self._connect_all())
        await self._wait_for_direct_answers(direct_queries)
        relayed_queries = self._begin_relayed_queries()
        # first round of broadcasts, to the servers that have responded so far
        early_ids = responding_server_ids(self._early_answers)
        # with many accounts, the resolvers are asked last: the streams show which accounts to look up
        postponed_ids = early_ids if self._has_many_accounts else frozenset[str]()
        accounts, clients = await asyncio.gather(self._list_resolver_accounts(postponed_ids), self._count_clients())

        # let the queries of the slow servers finish
        logins = await direct_queries
        if relayed_queries:
            wait_for_relayed = partial(asyncio.gather, *relayed_queries)
            await do("other servers", "connecting through known servers", seconds, wait_for_relayed, lambda _: [])

        # In a cluster with many accounts, the resolvers have not been asked yet. If lookups show that all of them have
        # the same JWTs, none needs to list its accounts. Otherwise, request all JWTs (the pack) from one resolver now
        common_jwts = await do("resolvers", "looking up accounts", seconds, self._common_jwts, lambda _: None)
        if common_jwts is not None:
            common_accounts = Seen(frozenset(common_jwts), _LOOKUPS, read_at=time.time())
            accounts = dict.fromkeys(responding_server_ids(self._early_answers), common_accounts)
        elif self._has_many_accounts:
            self._begin_pack(self._connections[0], Deadline.when_stalled(self._extended_seconds))

        # repeat both broadcasts for the servers that responded late, or were postponed
        listed_ids = {*(early_ids - postponed_ids), *accounts}
        late_accounts, late_clients = await asyncio.gather(
            self._list_resolver_accounts(listed_ids), self._count_clients(early_ids)
        )
        accounts = accounts | late_accounts
        self._add_client_counts(clients | late_clients)

        # complete the answers with what depends on the lists of accounts and on their JWTs
        await self._check_expired_and_deleted(accounts)
        pack = await self._account_jwts(common_jwts, accounts, logins)
        await self._add_details(pack)
        return [pack, *_combine_with_greetings(logins, self._answers, accounts, self._why_unlisted())]

    def _begin_relayed_queries(self) -> list[asyncio.Future[Any]]:
        """Begin to query each server that has no connection of its own, through a server with a route to it."""
        return [
            self._tasks.begin(("further", server_id), self._query_through_route(server_id, relay))
            for server_id, relay in self._relays().items()
        ]

    def _add_client_counts(self, clients: dict[str, tuple[tuple[str, int], ...]]) -> None:
        """Store in the answers of each server how many clients each account has there. ``clients`` is by server id."""
        for server_id, answers in self._answers.items():
            self._answers[server_id] = answers.with_clients(clients.get(server_id))

    async def _check_expired_and_deleted(self, accounts: _ResolverAccounts) -> None:
        """Add the expired and then the deleted accounts to the servers' answers, each with a progress display."""
        do = self._reading.control.do
        await do("resolvers", "checking expired accounts", 1.0, partial(self._add_unresolved, accounts), lambda _: None)
        await do("resolvers", "checking deleted accounts", 1.0, partial(self._add_deleted, accounts), lambda _: None)

    async def _account_jwts(
        self, common_jwts: StoredJwts | None, accounts: _ResolverAccounts, logins: list[_Login]
    ) -> ResolverPack:
        """Return the JWTs of all accounts, or the reason why they are unknown.

        ``common_jwts`` are JWTs that were already looked up one by one; if given, they are the result. Otherwise the
        result is the pack, in which one resolver sends all its JWTs, completed with the ``accounts`` that only other
        resolvers list. ``logins`` provide the reason if no server has responded.
        """
        if common_jwts is not None:
            tokens = tuple(jwt.token for jwt in common_jwts.values() if isinstance(jwt.token, Token))
            return ResolverPack(Seen(tokens, _LOOKUPS, read_at=time.time()))
        pack_task = self._pack_task
        if pack_task is None:
            # the request begins with the first response, so no server has responded
            first_failure = next((login.connection for login in logins if isinstance(login.connection, Missing)), None)
            return ResolverPack(first_failure or Missing.of(Reason.NOT_GIVEN, detail="server that responds"))
        # await the pack with a progress display. After an interrupt, ``ResolverPack`` wraps the reason instead
        pack = await self._reading.control.do(
            "resolvers", "reading account JWTs", self._displayed_seconds, lambda: pack_task, ResolverPack
        )
        return await complete_pack(pack, _in_any_resolver(accounts), self._connections[0], self._reading)

    async def _add_details(self, pack: ResolverPack) -> None:
        """Add to the answers what can be requested only when the streams and the account JWTs are known."""
        do = self._reading.control.do
        add_key_owners = partial(self._add_key_owners, pack)
        add_effects = partial(self._add_effects, pack)
        await do("servers", "checking temporary keys", 1.0, add_key_owners, lambda _: None)
        await do("servers", "checking imports and subjects", self._displayed_seconds, add_effects, lambda _: None)
        await do("servers", "comparing busy replicas", 1.0, self._add_shortfalls, lambda _: None)
        profiles = self._reading.profiles
        if profiles is not None:
            fetch_profiles = partial(profiles.fetch, self._connections, self._answers, self._seconds)
            await do("servers", "taking profiles", 0.0, fetch_profiles, lambda _: None)

    def _why_unlisted(self) -> Missing:
        """Return the reason for each server that has not listed the accounts of its resolver."""
        if self._reading.control.is_over:
            return INTERRUPTED
        is_forbidden = bool(self._connections) and not any(
            connection.permits(_LIST) for connection in self._connections
        )
        return _LIST_NOT_ALLOWED if is_forbidden else _LIST_TIMED_OUT

    @property
    def _displayed_seconds(self) -> float:
        """Return the timeout for the progress display; 0 if requests are paced, because their duration is unknown."""
        return 0.0 if self._reading.pacer.is_gentle else self._seconds

    @property
    def _extended_seconds(self) -> float:
        return self._seconds + self._reading.pacer.extension

    def _begin_pack(self, connection: Connection, deadline: Deadline) -> None:
        self._pack_task = self._tasks.begin("pack", fetch_pack(connection, self._reading, deadline))

    async def _common_jwts(self) -> StoredJwts | None:
        """Look up the JWTs of a cluster with many accounts, and return them if all resolvers have the same accounts.

        Return ``None`` for a cluster with few accounts, if no connection reaches all servers, or if the resolvers
        differ.

        This spares each resolver the costly listing of all its accounts.
        """
        server_ids = responding_server_ids(self._early_answers)
        connections_to_all = [
            connection for connection in self._connections if server_ids <= reached_by(connection, self._early_answers)
        ]
        if not self._has_many_accounts or not server_ids or not connections_to_all:
            return None
        reported_accounts = _reported_accounts(self._answers.values())
        seconds = reply_seconds(self._extended_seconds)
        survey = ResolverSurvey(connections_to_all[0], len(server_ids), self._reading, seconds)
        # the survey takes the JWTs from the disks or looks them up, and compares their digest with that of the
        # resolvers
        return await survey.common_jwts(reported_accounts, self._accounts_on_every_disk(server_ids))

    def _accounts_on_every_disk(self, server_ids: Collection[str]) -> Collection[str]:
        """Return the accounts in the resolver directories of these servers; none unless all are known and equal."""
        directories = [self._early_answers[server_id].directory or "" for server_id in server_ids]
        accounts, *other_variants = {self._reading.account_files.get(directory) for directory in directories}
        return () if other_variants or accounts is None else accounts

    async def _list_resolver_accounts(self, skipped_ids: Collection[str]) -> _ResolverAccounts:
        """Ask all resolvers for their accounts, without waiting for the servers in ``skipped_ids``."""
        request = partial(
            resolver_accounts, tuple(self._connections), self._early_answers, self._extended_seconds, skipped_ids
        )
        return await self._reading.control.do("resolvers", "reading accounts", 1.0, request, lambda _: {})

    async def _count_clients(self, skipped_ids: Collection[str] = ()) -> dict[str, tuple[tuple[str, int], ...]]:
        """Ask all servers for the number of clients of each account, without waiting for those in ``skipped_ids``."""
        request = partial(
            account_connections, tuple(self._connections), self._early_answers, self._extended_seconds, skipped_ids
        )
        return await self._reading.control.do("servers", "counting clients", 1.0, request, lambda _: {})

    async def _add_unresolved(self, accounts: _ResolverAccounts) -> None:
        """Add to the answers the JWTs that servers still use for accounts which have streams, but are in no resolver.

        Nothing is added unless every responding server has listed its resolver. Each JWT is taken from one server only.
        """
        have_all_listed = all(
            isinstance(accounts.get(server_id), Seen) for server_id in responding_server_ids(self._answers)
        )
        if not accounts or not have_all_listed:
            return
        resolved_accounts = _in_any_resolver(accounts)
        deadline = Deadline.after(1.0)
        fetched_accounts = set[str]()
        for server_id, answers in self._answers.items():
            if isinstance(answers.jetstream, Missing):
                continue
            jetstream = answers.jetstream.value
            unresolved = {stream.account for stream in jetstream.streams} - resolved_accounts - fetched_accounts
            if not unresolved:
                continue
            # the server still has these JWTs in memory
            tokens = await claims_in_use(self._connections[0], server_id, unresolved, self._reading, deadline)
            fetched_accounts |= {token.subject for token in tokens}
            with_tokens = replace(answers.jetstream, value=replace(jetstream, unresolved=tokens))
            self._answers[server_id] = replace(answers, jetstream=with_tokens)

    async def _add_deleted(self, accounts: _ResolverAccounts) -> None:
        """Add to the answers of each server the accounts that it has deleted, although a resolver still has them.

        Each account costs a request, so a server is asked only about suspects: accounts that its own resolver lacks,
        and accounts of which it has no stream although one should have a replica on every server.

        ``accounts`` has the accounts that each resolver lists, by server id.
        """
        resolved_accounts = _in_any_resolver(accounts)
        streamless_by_server = _accounts_missing_their_streams(self._answers)
        deadline = Deadline.after(1.0)
        for server_id, answers in self._answers.items():
            listing = accounts.get(server_id)
            if not isinstance(listing, Seen) or isinstance(answers.server, Missing):
                continue
            not_in_own_resolver = resolved_accounts - listing.value
            without_streams = resolved_accounts & streamless_by_server.get(server_id, set())
            suspects = not_in_own_resolver | without_streams
            server = answers.server.value
            tokens = await deleted_claims(self._connection_to(server_id), server, suspects, self._reading, deadline)
            with_tokens = replace(answers.server, value=replace(server, deleted_accounts=tokens))
            self._answers[server_id] = replace(answers, server=with_tokens)

    def _connection_to(self, server_id: str) -> Connection:
        """Return the direct connection to a server, or else the first connection, which reaches it through a route."""
        direct_connections = (connection for connection in self._connections if connection.server_id == server_id)
        return next(direct_connections, self._connections[0])

    async def _add_key_owners(self, pack: ResolverPack) -> None:
        """Record for each server whether the doctors that have added temporary signing keys are connected to it.

        A running doctor can add such a key to an account's JWT, and is then a client of the system account. The result
        shows whether a key is still in use or was left behind. Nothing is requested if no JWT in ``pack`` has such a
        key.
        """
        all_tokens = pack.tokens.value if isinstance(pack.tokens, Seen) else ()
        tokens_with_keys = [token for token in all_tokens if token.temporary_keys]
        if not tokens_with_keys:
            return
        deadline = self._reading.pacer.deadline(self._seconds)

        async def add_to_server(server_id: str) -> None:
            """Look for the owners among one server's clients, if that server has responded."""
            varz = self._answers[server_id].server
            if not isinstance(varz, Seen):
                return
            system_account = varz.value.system_account or ""
            # CONNZ lists the server's clients of the account ``acc``. It is not recorded, because it contains their
            # JWTs
            system_clients = await self._connection_to(server_id).ask(
                server_id, "CONNZ", Connz, lambda connz: connz, deadline, is_recorded=False, acc=system_account
            )
            server = replace(varz.value, key_owners=connected_owners(tokens_with_keys, system_clients))
            self._answers[server_id] = replace(self._answers[server_id], server=replace(varz, value=server))

        await asyncio.gather(*map(add_to_server, self._answers))

    async def _add_effects(self, pack: ResolverPack) -> None:
        """Record for each server which imports it has in effect, and for which stream subjects it lacks a subscription.

        A server does not pass a message on such a subject to the stream. Each account costs requests, so only a few are
        sampled, preferably the busy ones, which have clients. If the command names an account, only that one is.
        """
        tokens = pack.tokens.value if isinstance(pack.tokens, Seen) else ()
        deadline = self._reading.pacer.deadline(self._seconds)
        reports = self._varz_and_jsz_by_server()
        led_streams = {server_id: _led_streams(varz.value, jsz.value) for server_id, (varz, jsz) in reports.items()}
        busy_accounts = _accounts_with_clients(varz.value for varz, _ in reports.values())

        selected_tokens = _tokens_of_account(tokens, self._reading.account)
        if selected_tokens:
            tokens = selected_tokens
            busy_accounts = {token.subject for token in selected_tokens}
            led_streams = _only_of_accounts(led_streams, busy_accounts)

        async def add_to_server(server_id: str) -> None:
            """Request one server's imports and subscriptions, and store the results in its answers."""
            varz, jsz = reports[server_id]
            # the responses are used as they are, and are not recorded
            ask_server = partial(
                self._connection_to(server_id).ask,
                server_id,
                answer=InEffectResponse,
                understand=lambda response: response,
                deadline=deadline,
                is_recorded=False,
            )
            async with self._reading.pacer.round("SUBSZ"):
                valid_imports, unsubscribed_subjects = await asyncio.gather(
                    imports(ask_server, tokens, busy_accounts),
                    unsubscribed(ask_server, server_id, led_streams, busy_accounts),
                )
            varz = replace(varz, value=replace(varz.value, imports=tuple(valid_imports.items())))
            jsz = replace(jsz, value=replace(jsz.value, unsubscribed=unsubscribed_subjects))
            self._answers[server_id] = replace(self._answers[server_id], server=varz, jetstream=jsz)

        await asyncio.gather(*map(add_to_server, reports))

    def _varz_and_jsz_by_server(self) -> dict[str, tuple[Seen[Server], Seen[JetStream]]]:
        """Return the VARZ and the JSZ of each server that has returned both, by server id."""
        return {
            server_id: (answers.server, answers.jetstream)
            for server_id, answers in self._answers.items()
            if isinstance(answers.server, Seen) and isinstance(answers.jetstream, Seen)
        }

    async def _add_shortfalls(self) -> None:
        transports = {server_id: self._connection_to(server_id) for server_id in self._answers}
        self._answers = await with_shortfalls(self._answers, transports, self._reading.pacer)

    async def _connect_all(self) -> list[_Login]:
        """Log in at each address as soon as it is found, and query its server. Return all logins at the end."""
        logins = []
        async for greeted in self._finder.results():
            query = partial(self._connect_and_query, greeted)
            interrupted_login = partial(_Login, greeted)
            login = self._reading.control.do(
                greeted.who, "logging in", self._displayed_seconds, query, interrupted_login
            )
            logins.append(self._tasks.begin(("connect", greeted.address), login))
        return await asyncio.gather(*logins)

    async def _connect_and_query(self, greeted: ServerAnswers) -> _Login:
        """Log in at an address, query its server, and store the answers. Return the connection or the failure.

        ``greeted`` is the result of an earlier connection without a login: the address, its greeting and its
        certificates.
        """
        deadline = self._reading.pacer.deadline(self._seconds)
        if isinstance(greeted.greeting, Missing):
            return self._failed_login(greeted, greeted.greeting)
        greeting = greeted.greeting.value
        self._greeted_ids.add(greeting.server_id)
        self._advertised_urls.update(greeting.connect_urls)
        try:
            connection = await self._session.connection(
                greeted.address, self._credentials, greeting, deadline, is_given=greeted.is_given
            )
        except RefusedError as refused:
            return self._failed_login(greeted, refused.missing)
        if connection.greeting.server_name != greeted.server_name:
            # a load balancer: this connection has reached another server than the greeting
            actual_greeting = Seen(connection.greeting, greeted.address, read_at=time.time())
            greeted = replace(greeted, greeting=actual_greeting, certificates=())
            self._greeted_ids.add(connection.server_id)
        # the connection passes its responses to this sample's recorder
        connection.record = self._reading.record
        self._connections.append(connection)
        await self._query_directly(connection, greeted, deadline)
        return _Login(greeted, connection)

    async def _query_directly(self, connection: Connection, greeted: ServerAnswers, deadline: Deadline) -> None:
        """Query the server of ``connection``, and store its answers. ``greeted`` has its greeting and its address.

        Another connection may have begun to query this server over a route. Then that query is awaited instead, and is
        repeated on this connection only if it fails.
        """
        server_id = connection.server_id

        def on_early_answers(answers: ServerAnswers) -> None:
            # VARZ and ROUTEZ arrive before the rest. VARZ shows whether the accounts are few enough to request all
            # their JWTs at once
            self._begin_pack_if_few_accounts(connection, deadline)
            self._record_early_answers(
                server_id, replace(answers, address=greeted.address, directory=greeted.directory)
            )

        had_begun = self._tasks.has(("server", server_id))
        answers = await self._query_once(connection, server_id, deadline, on_early_answers, greeted.who)
        if had_begun and isinstance(answers.server, Missing):
            # the request went through another server, which has lost its route to this one
            answers = await ask(connection, server_id, self._reading, deadline, on_early_answers, greeted.who)
        self._answers[server_id] = answers

    def _begin_pack_if_few_accounts(self, connection: Connection, deadline: Deadline) -> None:
        """At the first response of any server, decide whether the cluster has many accounts. If not, request all JWTs.

        The decision waits for VARZ, which has the number of accounts. The pack blocks all later requests of the
        connection.
        """
        if self._has_many_accounts is not None:
            return
        account_count = max([self._reading.pacer.accounts, *map(len, self._reading.account_files.values())])
        self._has_many_accounts = account_count >= MANY_ACCOUNTS
        if not self._has_many_accounts:
            self._begin_pack(connection, Deadline.when_stalled(deadline.remaining, deadline.bound))

    def _failed_login(self, greeted: ServerAnswers, why: Missing) -> _Login:
        self._reading.control.progress.finds(why, why)
        return _Login(greeted, why)

    def _query_once(
        self, connection: Connection, server_id: str, deadline: Deadline, on_answers: AnswersCallback, label: str = ""
    ) -> asyncio.Task[ServerAnswers]:
        """Start the query of a server, unless another connection has started it already."""
        return self._tasks.begin(
            ("server", server_id), ask(connection, server_id, self._reading, deadline, on_answers, label)
        )

    def _record_early_answers(self, server_id: str, answers: ServerAnswers) -> None:
        if isinstance(answers.server, Seen):
            self._early_answers[server_id] = answers
            self._has_early_answer.set()
            self._reading.control.progress.finds(answers.server, answers.routes)
        self._on_answers(answers)

    async def _wait_for_direct_answers(self, direct_queries: asyncio.Task[list[_Login]]) -> None:
        """Wait until all direct queries have ended, but only briefly after the first response of any server."""
        first_answer = self._tasks.begin("heard", self._has_early_answer.wait())
        await asyncio.wait({direct_queries, first_answer}, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait({direct_queries}, timeout=_DIRECT_ANSWER_SECONDS)

    def _relays(self) -> dict[str, _Relay]:
        """Return a relay for each server that has no direct connection, but a route from a connected one, by its id."""
        connected_ids = {connection.server_id for connection in self._connections}
        relays: dict[str, _Relay] = {}
        for connection in self._connections:
            answers = self._early_answers.get(connection.server_id)
            routes = answers.routes.value if answers and isinstance(answers.routes, Seen) else ()
            for route in routes:
                if route.remote_id not in connected_ids:
                    relays.setdefault(route.remote_id, _Relay(connection, route.remote_name))
        return relays

    async def _query_through_route(self, server_id: str, relay: _Relay) -> None:
        """Query a server through another one, and store its answers unless a direct query has stored some.

        If the server does not respond and has greeted at no address, find out whether it refuses the login.
        """
        deadline = self._reading.pacer.deadline(self._seconds)
        connection = relay.connection
        if connection.names is not None:
            # this user can address a server only by its name
            connection.names[server_id] = relay.remote_name
        # this awaits the running query instead, if another connection has begun one
        answers = await self._query_once(
            connection, server_id, deadline, partial(self._record_early_answers, server_id)
        )
        if answers.is_unanswered and server_id not in self._greeted_ids:
            answers = await self._find_refusal(server_id, deadline) or answers
        self._answers.setdefault(server_id, replace(answers, routed_as=relay.remote_name))

    async def _find_refusal(self, server_id: str, deadline: Deadline) -> ServerAnswers | None:
        """Find out whether a server that does not respond through a route refuses the doctor's login.

        Search the advertised client addresses for its greeting, and log in there. Return the greeting and the refusal
        if that fails. Return ``None`` if the server accepts the login, or is not found in time. Only credentials that
        sign a nonce are tried, because a password would be disclosed to an unknown server.
        """
        if not self._credentials.signs:
            return None
        hosts_and_ports = map(route_address, sorted(self._advertised_urls))
        addresses = [Address(*host_and_port) for host_and_port in hosts_and_ports if host_and_port is not None]
        search_deadline = Deadline.after(min(_REFUSAL_SEARCH_SECONDS, deadline.remaining))
        try:
            async with asyncio.timeout(search_deadline.remaining):
                async for address, greeting in self._finder.greetings.in_arrival_order(addresses):
                    if greeting.server_id != server_id:
                        continue
                    try:
                        async with connect(address, self._credentials, greeting, search_deadline):
                            return None
                    except RefusedError as refused:
                        return ServerAnswers(
                            address="", greeting=Seen(greeting, address, read_at=time.time()), server=refused.missing
                        )
        except TimeoutError:
            pass
        return None


def _in_any_resolver(accounts: _ResolverAccounts) -> frozenset[str]:
    """Return the accounts that at least one resolver has listed."""
    listings = [listing.value for listing in accounts.values() if isinstance(listing, Seen)]
    return frozenset[str]().union(*listings)


def _reported_accounts(all_answers: Iterable[ServerAnswers]) -> set[str]:
    """Return the accounts that the servers have named: their system account, and the accounts with JetStream."""
    accounts = set[str]()
    for answers in all_answers:
        if isinstance(answers.server, Seen) and answers.server.value.system_account:
            accounts.add(answers.server.value.system_account)
        if isinstance(answers.jetstream, Seen):
            accounts.update(answers.jetstream.value.accounts)
    return accounts


def _accounts_missing_their_streams(answers_by_id: dict[str, ServerAnswers]) -> dict[str, set[str]]:
    """Return, by server id, the accounts of which the server reports no stream, although it should have a replica.

    The server may have deleted such an account. Only the servers with a complete report of their streams count. A
    stream with at least as many replicas as there are such servers should be on each of them.
    """
    streams_by_server = {
        server_id: answers.jetstream.value.streams
        for server_id, answers in answers_by_id.items()
        if isinstance(answers.jetstream, Seen) and answers.jetstream.lacking is None
    }
    all_streams = chain.from_iterable(streams_by_server.values())
    server_count = len(streams_by_server)
    expected_everywhere = {stream.account for stream in all_streams if stream.config.num_replicas >= server_count}
    missing_by_server = {}
    for server_id, streams in streams_by_server.items():
        missing_by_server[server_id] = expected_everywhere - {stream.account for stream in streams}
    return missing_by_server


def _accounts_with_clients(servers: Iterable[Server]) -> set[str]:
    """Return the keys of the accounts for which any of the servers reports client connections."""
    accounts = set[str]()
    for server in servers:
        accounts.update(account for account, _ in server.account_connections or ())
    return accounts


def _tokens_of_account(tokens: Iterable[Token], account: str | None) -> tuple[Token, ...]:
    """Return the JWTs of the account that a command names by its key or its name."""
    # ``or None`` keeps a JWT without a name from matching an empty ``account``
    return tuple(token for token in tokens if account in {token.subject, token.name or None})


def _only_of_accounts(
    streams_by_server: dict[str, list[StreamState]], accounts: set[str]
) -> dict[str, list[StreamState]]:
    selected = {}
    for server_id, streams in streams_by_server.items():
        selected[server_id] = [stream for stream in streams if stream.account in accounts]
    return selected


def _led_streams(server: Server, jetstream: JetStream) -> list[StreamState]:
    """Return the streams that a server leads, except mirrors, which have no subjects."""
    return [stream for stream in jetstream.streams if not stream.config.mirror and stream.leader == server.server_name]


def _combine_with_greetings(
    logins: Iterable[_Login],
    answers_by_id: dict[str, ServerAnswers],
    accounts: _ResolverAccounts,
    why_unlisted: Missing,
) -> list[ServerAnswers]:
    """Return one answer for each address, followed by one for each server that was reached only through a route.

    The answer of an address joins what was seen there before the login (``greeted``) with the responses of its server
    and the ``accounts`` in its resolver. If the login has failed, that failure stands for every response.
    ``why_unlisted`` is the reason that stands for the accounts of a server that has not listed them.
    """
    combined: list[ServerAnswers] = []
    without_address = dict(answers_by_id)
    for login in logins:
        greeted = login.greeted
        if isinstance(login.connection, Missing):
            failed_responses = dict.fromkeys(SYSTEM_ANSWERS, login.connection)
            combined.append(replace(greeted, **failed_responses))
        else:
            server_id = login.connection.server_id
            without_address.pop(server_id, None)
            combined.append(
                replace(
                    answers_by_id[server_id],
                    certificates=greeted.certificates,
                    address=greeted.address,
                    directory=greeted.directory,
                    is_found=greeted.is_found,
                    greeting=greeted.greeting,
                    resolver_accounts=accounts.get(server_id, why_unlisted),
                )
            )
    for server_id, answers in without_address.items():
        combined.append(replace(answers, resolver_accounts=accounts.get(server_id, why_unlisted)))
    return combined
