"""Pings the services that the inventory expects. Every service of the NATS micro framework answers ``$SRV.PING``."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence

from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.services import Extension
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.connection import RefusedError, connect
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.finder import ServerFinder

_UNANSWERED = frozenset({Reason.NO_SERVICE, Reason.REQUEST_TIMED_OUT})


async def ping_extensions(
    finder: ServerFinder, names: Sequence[str], users: Sequence[Credentials], seconds: float
) -> Evidence[tuple[Extension, ...]]:
    """Ping each service as each user: a service is visible only in its own account."""
    by_user = await asyncio.gather(*(_as_user(finder, names, each, seconds) for each in users))
    labels = tuple(each.label for each in users)
    found = (Extension(name, _failure([each[at] for each in by_user]), labels) for at, name in enumerate(names))
    return Seen(tuple(found), "$SRV.PING", read_at=time.time())


def _failure(results: Sequence[Evidence[bytes]]) -> Missing | None:
    failures = [each for each in results if isinstance(each, Missing)]
    if len(failures) < len(results):
        return None
    # a user that could not ask may be the one in the account of the service
    return min(failures, key=lambda each: (each.reason in _UNANSWERED, each.reason is Reason.NO_SERVICE))


async def _as_user(
    finder: ServerFinder, names: Sequence[str], user: Credentials, seconds: float
) -> list[Evidence[bytes]]:
    missing = Missing.of(Reason.NO_CONNECTION, "$SRV.PING", "no server is reachable")
    login: Deadline | None = None
    async for greeted, greeting in finder.servers():
        login = login or Deadline.after(seconds)
        try:
            async with connect(greeted.address, user, greeting, login) as connection:
                if login.remaining < seconds / 2:
                    # the time that is left would not show that a service hangs
                    missing = Missing.of(Reason.TIMED_OUT, greeted.address, "during the login")
                    break
                return await asyncio.gather(*(connection.call(f"$SRV.PING.{name}", login) for name in names))
        except RefusedError as refused:
            missing = refused.missing  # another server may accept the user
    return [missing for _ in names]
