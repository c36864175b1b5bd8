"""Queries to all servers, with the best access that is available.

A user of the system account sees everything: one that was given, else one made from a seed. Without it, the monitoring
ports and the users of ordinary accounts each see a part.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.access import Means, UsedAccess
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.nats.account import query_account
from symphony_doctor.sources.nats.cluster import SystemAccountQuery
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.sources.nats.extensions import ping_extensions
from symphony_doctor.sources.nats.finder import ServerFinder
from symphony_doctor.sources.nats.refusals import refused_logins
from symphony_doctor.sources.nats.services import cluster_info
from symphony_doctor.sources.nats.tenants import as_one_client
from symphony_doctor.sources.observation import (
    ExtensionAnswers,
    NodeFiles,
    Observation,
    ServerAnswers,
    ServiceAnswer,
    server_answers_in,
)
from symphony_doctor.sources.reading import QueryContext
from symphony_doctor.sources.task_group import TaskGroup

_REJECTIONS = frozenset({Reason.CREDENTIALS_REFUSED, Reason.CREDENTIALS_EXPIRED})


class Users(Struct, frozen=True):
    """The credentials that were given, and the users that were made from seeds."""

    given: tuple[Credentials, ...]
    system: Credentials | None
    symphony: Credentials | None
    owners: tuple[Credentials, ...] = ()
    """credentials for repairs: they see the streams of their accounts"""


class _SystemAttempt(NamedTuple):
    """The result of trying the users as users of the system account."""

    observations: list[Observation]
    has_succeeded: bool
    ordinary_users: list[Credentials]
    """the given users that belong to other accounts, or that were not tried"""


class ServerQuery(Struct, frozen=True):
    """One query of all servers. ``on_answers`` receives the VARZ and ROUTEZ of each server as soon as they arrive."""

    finder: ServerFinder
    files: Sequence[NodeFiles]
    outside: AddressMap
    tls: Tls
    reading: QueryContext
    seconds: float
    on_answers: Callable[[ServerAnswers], None]
    find_more_servers: Callable[[], None]
    """starts a wider search of the ``finder``, which is needed only without the system account"""
    extensions: tuple[str, ...] = ()
    """the names of the services that the inventory expects"""

    async def run(self, users: Users) -> list[Observation]:
        """Return the greetings, the responses of the servers, and the means of access that were used.

        A user of the system account is tried first. Only if none works, the monitoring ports and the users of ordinary
        accounts are asked for the parts that they can see. Services are asked in both cases.

        The services are Symphony's, which reports the replica count, and the extensions. In ``users``, ``given`` are
        the operator's credentials, ``symphony`` is a user that the doctor has made for the Symphony account, and
        ``owners`` are credentials for repairs.
        """
        if not self._system_candidates(users):
            self.find_more_servers()
        async with AsyncExitStack() as connections, TaskGroup() as tasks:
            users = replace(
                users,
                given=await self._as_single_clients(users.given, connections),
                owners=await self._as_single_clients(users.owners, connections),
            )
            symphony_users = [users.symphony] if users.symphony is not None else []
            # this query does not depend on the system account, so it runs meanwhile
            early_service_query = tasks.begin("service", self._query_cluster_info(symphony_users))
            observations, has_system_access, ordinary_users = await self._query_as_system(users)
            queries = [
                self._query_cluster_info(ordinary_users),
                self._ping_extensions([*ordinary_users, *users.owners]),
            ]
            if has_system_access:
                # the system account has shown everything, so these users are only recorded as used
                for user in ordinary_users:
                    observations.append(UsedAccess(Means.ACCOUNT_CREDENTIALS, user.label, user.account or ""))
            else:
                self.find_more_servers()
                account_users = (*symphony_users, *ordinary_users, *users.owners)
                queries += self._queries_without_system_account(account_users, observations)
            query_tasks = [tasks.begin(number, query) for number, query in enumerate(queries)]
            for further_observations in await asyncio.gather(early_service_query, *query_tasks):
                observations += further_observations
        return observations

    async def _as_single_clients(
        self, users: Iterable[Credentials], connections: AsyncExitStack
    ) -> tuple[Credentials, ...]:
        """Return the users, each with a single connection if more could displace the clients of its account."""
        system_accounts = {node.system_account for node in self.files}
        results = []
        for given in users:
            user = replace(given, is_system=given.account in system_accounts)
            login = as_one_client(user, self.finder, self.reading, self.seconds)
            log_in = partial(connections.enter_async_context, login)
            logged_in = await self.reading.control.do("servers", "logging in", self.seconds, log_in, lambda _: None)
            results.append(logged_in or user)
        return tuple(results)

    def _queries_without_system_account(
        self, account_users: Iterable[Credentials], earlier_observations: list[Observation]
    ) -> list[Coroutine[Any, Any, list[Observation]]]:
        """Return the queries, not yet started, that show as much as possible without a user of the system account.

        They ask the monitoring ports, and query as each user. They also read the greetings, unless a failed login has
        already done that.
        """
        has_greetings = any(isinstance(observation, ServerAnswers) for observation in earlier_observations)
        queries = [] if has_greetings else [self._read_greetings()]
        queries.append(self._query_monitoring_ports())
        queries += [self._query_as_account(user) for user in account_users]
        return queries

    async def _query_as_system(self, users: Users) -> _SystemAttempt:
        """Query the servers with one user after another, until a server accepts one as a user of the system account.

        Only the system account may ask for VARZ, so any VARZ proves success. If no user is accepted, the observations
        are those of the first user that failed for another reason than being of an ordinary account. The refused logins
        of all users that were tried are always included.

        The result also lists the users that the operator gave and that are of ordinary accounts or were not tried, so
        that the caller can query their accounts with them.
        """
        refusals: list[Observation] = []
        ordinary_users: list[Credentials] = []
        first_failure: list[Observation] = []
        untried_users = self._system_candidates(users)
        while untried_users:
            user = untried_users.pop(0)
            observations = await SystemAccountQuery(
                self.finder, user, self.reading, self.seconds, self.on_answers
            ).run()
            answers = server_answers_in(observations)
            varz_results: list[Evidence[object]] = [answer.server for answer in answers]
            refusals += refused_logins(user, answers)
            access = _system_access(user)
            if any(isinstance(varz, Seen) for varz in varz_results):
                ordinary_users += filter(_is_given_by_operator, untried_users)
                return _SystemAttempt(
                    [*observations, *refusals, access], has_succeeded=True, ordinary_users=ordinary_users
                )
            if not _is_of_ordinary_account(varz_results):
                first_failure = first_failure or observations
                refusals += _rejections(access, varz_results)
            elif _is_given_by_operator(user):
                ordinary_users.append(user)
        return _SystemAttempt([*first_failure, *refusals], has_succeeded=False, ordinary_users=ordinary_users)

    def _system_candidates(self, users: Users) -> list[Credentials]:
        """Return the users in the order to try: given system users, other given users, then the one from a seed."""
        candidates = sorted(users.given, key=lambda user: not user.is_system)
        if users.system is not None:
            candidates.append(users.system)
        return candidates

    async def _read_greetings(self) -> list[Observation]:
        return [greeted async for greeted in self.finder.results()]

    async def _query_as_account(self, user: Credentials) -> list[Observation]:
        """Return what a user of an ordinary account sees of the servers and the streams; nothing after an interrupt."""
        query = partial(query_account, self.finder, user, self.reading, self.seconds)
        # ``control.do`` shows the progress, and returns the result of its last argument after an interrupt
        result = await self.reading.control.do("accounts", "reading streams", self.seconds, query, lambda _: None)
        if result is None:
            return []
        observations: list[Observation] = [*result.servers]
        # a user that the doctor has made is reported only if a server has accepted it
        if result.account or user.made is None:
            means = Means.SYMPHONY_SEED if user.made else Means.ACCOUNT_CREDENTIALS
            observations.append(UsedAccess(means, user.label, result.account))
        observations += refused_logins(user, result.servers)
        if result.listing is not None:
            observations.append(result.listing)
        return observations

    async def _query_monitoring_ports(self) -> list[Observation]:
        """Return the responses of the HTTP monitoring ports; nothing if no node's configuration has such a port."""
        if not any(node.has_monitoring_port for node in self.files):
            return []
        from symphony_doctor.sources.nats.monitoring_port import query_monitoring_ports  # noqa: PLC0415 - rare

        query = partial(
            query_monitoring_ports, self.finder, self.files, self.outside, self.tls, self.reading, self.seconds
        )
        # ``control.do`` shows the progress, and returns no answers after an interrupt
        answers = await self.reading.control.do(
            "servers", "reading monitoring ports", self.seconds, query, lambda _: []
        )
        if not answers:
            return []
        for answer in answers:
            self.on_answers(answer)
        return [*answers, UsedAccess(Means.MONITORING_PORT)]

    async def _ping_extensions(self, users: Sequence[Credentials]) -> list[Observation]:
        """Ping the services that the inventory expects; return nothing if there is no such service, or no user."""
        if not (self.extensions and users):
            return []
        ping = partial(ping_extensions, self.finder, self.extensions, users, self.seconds)
        extensions = await self.reading.control.do(
            "extensions", "pinging services", self.seconds, ping, lambda why: why
        )
        return [ExtensionAnswers(extensions)]

    async def _query_cluster_info(self, users: Sequence[Credentials]) -> list[Observation]:
        """Ask Symphony's service for the replica count that it reports to extensions; return nothing without a user.

        Symphony documents neither which accounts import this service, nor its response. So a failure counts as "not
        asked", which does not change the exit status.
        """
        if not users:
            return []
        query = partial(cluster_info, self.finder, tuple(users), self.seconds)
        # ``control.do`` shows the progress; after an interrupt, it returns the reason as ``Missing``
        info = await self.reading.control.do(
            "services", "reading the replica count", self.seconds, query, lambda why: why
        )
        if isinstance(info, Missing) and info.state is not EvidenceState.INTERRUPTED:
            info = replace(info, state=EvidenceState.NOT_ASKED)
        return [ServiceAnswer(info)]


def _is_given_by_operator(user: Credentials) -> bool:
    """Tell whether the operator has given these credentials. The others were made by the doctor from a seed."""
    return user.made is None


def _system_access(user: Credentials) -> UsedAccess:
    """Return the record of a login to the system account, with a user that was made from a seed or was given."""
    means = Means.SYSTEM_SEED if user.made else Means.SYSTEM_CREDENTIALS
    return UsedAccess(means, user.label)


def _is_of_ordinary_account(varz_results: list[Evidence[object]]) -> bool:
    """Tell whether the requests for VARZ show that a user can log in, but is not of the system account."""
    return any(isinstance(varz, Missing) and varz.reason is Reason.NOT_SYSTEM_ACCOUNT for varz in varz_results)


def _rejections(access: UsedAccess, varz_results: list[Evidence[object]]) -> list[UsedAccess]:
    """Return the access marked as failed, once for each reason why servers rejected it, such as expired credentials."""
    failure_by_reason = {varz.reason: varz for varz in varz_results if isinstance(varz, Missing)}
    return [replace(access, failure=why) for why in failure_by_reason.values() if why.reason in _REJECTIONS]
