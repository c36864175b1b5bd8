"""Queries to all servers, with the best access that is available.

A user of the system account sees everything: one that was given, else one made from a seed. Without it, the monitoring
ports and the users of ordinary accounts each see a part.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.access import Means, UsedAccess
from symphony_doctor.model.evidence import Missing, Reason, Seen, State
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.nats.account import query_account
from symphony_doctor.sources.nats.cluster import Inquiry
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.sources.nats.extensions import ping_extensions
from symphony_doctor.sources.nats.finder import ServerFinder
from symphony_doctor.sources.nats.refusals import refused_logins
from symphony_doctor.sources.nats.services import cluster_info
from symphony_doctor.sources.observation import ExtensionAnswers, NodeFiles, Observation, ServerAnswers, ServiceAnswer
from symphony_doctor.sources.reading import Reading
from symphony_doctor.sources.task_group import TaskGroup

_REJECTED = frozenset({Reason.CREDENTIALS_REFUSED, Reason.CREDENTIALS_EXPIRED})


class Users(Struct, frozen=True):
    """The credentials that were given, and the users that were made from seeds."""

    given: tuple[Credentials, ...]
    system: Credentials | None
    symphony: Credentials | None
    owners: tuple[Credentials, ...] = ()
    """credentials for repairs: they see the streams of their accounts"""


class ServerQuery(Struct, frozen=True):
    """One query of all servers. ``tell`` receives the VARZ and ROUTEZ of each server as soon as they arrive."""

    finder: ServerFinder
    files: Sequence[NodeFiles]
    outside: AddressMap
    tls: Tls
    reading: Reading
    seconds: float
    tell: Callable[[ServerAnswers], None]
    extensions: tuple[str, ...] = ()
    """the names of the services that the inventory expects"""

    async def run(self, users: Users) -> list[Observation]:
        """Return the greetings, what the servers answered, and the means that were used."""
        async with TaskGroup() as tasks:
            own = [users.symphony] if users.symphony is not None else []
            service = tasks.begin("service", self._service(own))
            found, used, ordinary = await self._as_system(users)
            # with a system user, further credentials can only be meant for this service, so a failure is reported
            rest = [self._service(ordinary, is_asked=used and len(ordinary) < len(users.given))]
            rest.append(self._extensions([*ordinary, *users.owners]))
            if used:
                found += (UsedAccess(Means.ACCOUNT_CREDENTIALS, each.label, each.account or "") for each in ordinary)
            else:
                rest += () if any(isinstance(each, ServerAnswers) for each in found) else (self._greetings(),)
                rest += (self._monitoring(), *map(self._as_account, (*own, *ordinary, *users.owners)))
            more = await asyncio.gather(service, *(tasks.begin(at, each) for at, each in enumerate(rest)))
        return [*found, *(each for part in more for each in part)]

    async def _as_system(self, users: Users) -> tuple[list[Observation], bool, list[Credentials]]:
        """Try each user as a system user. Return the responses, whether one succeeded, and the ordinary users."""
        notes: list[Observation] = []
        ordinary: list[Credentials] = []
        failed: list[Observation] = []
        systems = {each.system_account for each in self.files}
        given = (replace(each, is_system=each.account in systems) for each in users.given)
        left = sorted(given, key=lambda each: not each.is_system)
        left += [users.system] if users.system is not None else []
        while left:
            user = left.pop(0)
            found = await Inquiry(self.finder, user, self.reading, self.seconds, self.tell).run()
            answers = [each for each in found if isinstance(each, ServerAnswers)]
            servers = [each.server for each in answers]
            notes += refused_logins(user, answers)
            used = UsedAccess(Means.SYSTEM_SEED if user.made else Means.SYSTEM_CREDENTIALS, user.label)
            if any(isinstance(each, Seen) for each in servers):
                return [*found, *notes, used], True, [*ordinary, *(each for each in left if each.made is None)]
            reasons = {each.reason: each for each in servers if isinstance(each, Missing)}
            if Reason.NOT_SYSTEM_ACCOUNT in reasons:
                ordinary += [user] if user.made is None else []
                continue
            failed = failed or found
            notes += (replace(used, failure=why) for reason, why in reasons.items() if reason in _REJECTED)
        return [*failed, *notes], False, ordinary

    async def _greetings(self) -> list[Observation]:
        return [each async for each in self.finder.results()]

    async def _as_account(self, user: Credentials) -> list[Observation]:
        asking = partial(query_account, self.finder, user, self.reading, self.seconds)
        view = await self.reading.control.do("accounts", "reading streams", self.seconds, asking, lambda _: None)
        if view is None:
            return []
        means = Means.SYMPHONY_SEED if user.made else Means.ACCOUNT_CREDENTIALS
        used = [UsedAccess(means, user.label, view.account)] if view.account or user.made is None else []
        return [*view.servers, *used, *refused_logins(user, view.servers), *filter(None, (view.listing,))]

    async def _monitoring(self) -> list[Observation]:
        if not any(each.has_monitoring_port for each in self.files):
            return []
        from symphony_doctor.sources.nats.monitoring_port import query_monitoring_ports  # noqa: PLC0415 - rare

        asking = partial(
            query_monitoring_ports, self.finder, self.files, self.outside, self.tls, self.reading, self.seconds
        )
        found = await self.reading.control.do("servers", "reading monitoring ports", self.seconds, asking, lambda _: [])
        for each in found:
            self.tell(each)
        return [*found, *([UsedAccess(Means.MONITORING_PORT)] if found else [])]

    async def _extensions(self, users: Sequence[Credentials]) -> list[Observation]:
        if not (self.extensions and users):
            return []
        asking = partial(ping_extensions, self.finder, self.extensions, users, self.seconds)
        found = await self.reading.control.do("extensions", "pinging services", self.seconds, asking, lambda why: why)
        return [ExtensionAnswers(found)]

    async def _service(self, users: Iterable[Credentials], *, is_asked: bool = False) -> list[Observation]:
        if not (every := tuple(users)):
            return []
        asking = partial(cluster_info, self.finder, every, self.seconds)
        info = await self.reading.control.do(
            "services", "reading the replica count", self.seconds, asking, lambda why: why
        )
        # not every account imports this service
        is_optional = not is_asked and isinstance(info, Missing) and info.state is not State.INTERRUPTED
        return [ServiceAnswer(replace(info, state=State.NOT_ASKED) if is_optional else info)]
