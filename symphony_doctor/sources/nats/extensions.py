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
    results_by_user = await asyncio.gather(*(_ping_as_user(finder, names, user, seconds) for user in users))
    user_labels = tuple(user.label for user in users)
    extensions = []
    for index, name in enumerate(names):
        results = [user_results[index] for user_results in results_by_user]
        extensions.append(Extension(name, _failure_of_all(results), user_labels))
    return Seen(tuple(extensions), "$SRV.PING", read_at=time.time())


def _failure_of_all(results: Sequence[Evidence[bytes]]) -> Missing | None:
    """Return why no user has got a response from a service; ``None`` if one has.

    The failure that proves least is chosen: a user that could not ask may be the one in the account of the service.
    A timeout comes next, and "no responders" last.
    """
    failures = [result for result in results if isinstance(result, Missing)]
    if len(failures) < len(results):
        return None
    return min(failures, key=lambda failure: (failure.reason in _UNANSWERED, failure.reason is Reason.NO_SERVICE))


async def _ping_as_user(
    finder: ServerFinder, names: Sequence[str], user: Credentials, seconds: float
) -> list[Evidence[bytes]]:
    """Ping the services through the first server that accepts the user, and return one result for each name.

    If no login succeeds in time, each result is the last failure. The ``seconds`` begin when a server is found.
    """
    failure = Missing.of(Reason.NO_CONNECTION, "$SRV.PING", "no server is reachable")
    deadline: Deadline | None = None
    async for greeted, greeting in finder.servers():
        deadline = deadline or Deadline.after(seconds)
        try:
            async with connect(greeted.address, user, greeting, deadline) as connection:
                if deadline.remaining < seconds / 2:
                    # the time that is left would not show that a service hangs
                    failure = Missing.of(Reason.TIMED_OUT, greeted.address, "during the login")
                    break
                return await asyncio.gather(*(connection.call(f"$SRV.PING.{name}", deadline) for name in names))
        except RefusedError as refused:
            failure = refused.missing  # another server may accept the user
    return [failure for _ in names]
