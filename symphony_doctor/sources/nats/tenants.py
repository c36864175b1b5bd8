"""Logins with a tenant's credentials, which must not make a server disconnect the tenant's own clients.

Each server admits clients by its own count of an account's connections, and learns of the others a little later. If
the sum then exceeds the account's limit, every server closes its newest clients (accounts.go, updateRemoteServer).
A single connection cannot cause that, because its server refuses it instead.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.evidence import Reason, Seen
from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.sources.nats.connection import RefusedError
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.finder import ServerFinder
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.reading import QueryContext

COUNTING_SECONDS: Final = 1.0
"""The time that the servers get to learn of a login or a logout, where no response can show that they have."""

_logged_out_at: dict[str | None, float] = {}


def may_reach_limit(user: Credentials, account_jwts: Iterable[Token | Flaw]) -> bool:
    """Tell whether a user may be a tenant's, of an account that is not known to allow any number of connections."""
    if user.creds_file is None or user.is_system:
        return False
    limits = [jwt.max_connections for jwt in account_jwts if isinstance(jwt, Token) and jwt.subject == user.account]
    return not limits or max(limits) >= 0


async def wait_for_logout(user: Credentials) -> None:
    """Wait until the servers no longer count the connection that a diagnosis had in the user's account."""
    if user.account in _logged_out_at:
        await asyncio.sleep(_logged_out_at[user.account] + COUNTING_SECONDS - time.monotonic())


@asynccontextmanager
async def as_one_client(
    user: Credentials, finder: ServerFinder, reading: QueryContext, seconds: float
) -> AsyncIterator[Credentials]:
    """Yield the user with the one connection that all its queries share, if its account may reach a limit.

    The servers are tried in turn. The user stays as it is if it proves to be of the system account, or if none of
    them admits it.
    """
    if not may_reach_limit(user, reading.known_accounts().values()):
        yield user
        return
    async with Session() as temporary_session:
        session = reading.session or temporary_session
        async for greeted, greeting in finder.servers():
            deadline = reading.pacer.deadline(seconds)
            try:
                connection = await session.connection(greeted.address, user, greeting, deadline)
            except RefusedError:
                continue
            varz = await connection.ask(connection.server_id, "VARZ", object, bool, deadline, is_recorded=False)
            if isinstance(varz, Seen) or varz.reason is Reason.NOT_ALLOWED:
                break
            if varz.reason is Reason.NOT_SYSTEM_ACCOUNT:
                user = replace(user, connection=connection)
                break
        yield user
    if user.connection is not None:
        _logged_out_at[user.account] = time.monotonic()
