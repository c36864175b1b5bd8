"""Clients of a lab: their limits, and connections that a server closes."""

from __future__ import annotations

import time

from nats.aio.client import Client

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.lab import control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.identity import mirror_imports


async def allow(lab: Lab, account: str, **limits: int) -> None:
    """Push a JWT with these limits of an account, by their keys in the JWT."""
    owner = common.user(lab, account)
    imports = mirror_imports(owner.key, lab.keys.identity.symphony.key)
    claims = jwt_make.account_claims(owner.key, owner.name, jetstream=jwt_make.UNLIMITED_JETSTREAM, imports=imports)
    claims["nats"]["limits"] |= limits
    jwt = jwt_make.encode(claims, lab.keys.identity.operator_signing_seed, issued_at=int(time.time()))
    async with lab.system_client() as system:
        await control.push_account(system, jwt, expect=len(lab.nodes))


async def ignore(_: Exception) -> None:
    """Take no notice of what the client complains of."""


async def until_closed(client: Client) -> str | None:
    return None if client.is_closed else "the server keeps the connection"
