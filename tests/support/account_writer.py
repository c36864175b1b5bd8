"""A stand-in for Symphony, which pushes account JWTs while the doctor works."""

import asyncio
import random
import time
from contextlib import asynccontextmanager, suppress

import nats.errors

from symphony_doctor.changes.jetstream.resolvers import UPDATE
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.lab import control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common


def new_user():
    return nkey.public_of_seed(nkey.create_seed(nkey.NkeyKind.USER))


def held_claims(lab, account, nodes=None):
    """Return the claims in the file of each resolver."""
    files = [common.jwt_file(lab, name, account) for name in nodes or [node.name for node in lab.nodes]]
    return [claims_of(decode(file.read_bytes()))["nats"] for file in files]


class AccountWriter:
    """The writer of one account. It starts from its own record, or with ``reads_resolvers`` from a server's JWT."""

    def __init__(self, lab, system, jwt, *, reads_resolvers=False, subject=UPDATE):
        self.account = decode(jwt).subject
        self.revoked = set()
        self.seed = lab.keys.identity.operator_signing_seed
        self._system = system
        self._reads_resolvers = reads_resolvers
        self._subject = subject.format(self.account)
        self._claims = claims_of(decode(jwt))

    async def revoke(self, **changes):
        """Revoke one more user, and wait for the first server's confirmation."""
        if self._reads_resolvers:
            reply = await self._system.request(f"$SYS.REQ.ACCOUNT.{self.account}.CLAIMS.LOOKUP", timeout=30)
            self._claims = claims_of(decode(reply.data))
        user = new_user()
        claims = self._claims["nats"]
        claims |= changes | {"revocations": {**claims.get("revocations", {}), user: int(time.time())}}
        jwt = jwt_make.encode(self._claims, self.seed, issued_at=int(time.time()))
        await self._system.request(self._subject, jwt.encode(), timeout=30)
        self.revoked.add(user)


@asynccontextmanager
async def dropping_keys(lab, seed, longest_delay, times=2):
    """Reissue each account without the doctor's key, some time after it was added.

    Afterwards the accounts must have every revocation and no key. They then get their first claims back.
    """
    draw = random.Random(seed)  # noqa: S311
    writers = {}
    tasks = []
    own = {file.stem: file.read_text() for file in common.jwt_file(lab, "node1", "x").parent.glob("*.jwt")}

    async def drop(writer):
        await asyncio.sleep(draw.uniform(0, longest_delay))
        with suppress(nats.errors.Error):
            await writer.revoke()

    async def pushed(message):
        jwt = decode(message.data)
        if jwt.temporary_keys:
            writer = writers.setdefault(jwt.subject, AccountWriter(lab, system, own[jwt.subject]))
            if sum(task.get_name() == jwt.subject for task in tasks) < times:
                tasks.append(asyncio.create_task(drop(writer), name=jwt.subject))

    async with lab.system_client("node1") as system:
        subscription = await system.subscribe(UPDATE, cb=pushed)
        await system.flush()
        yield
        with suppress(nats.errors.Error):
            await subscription.unsubscribe()
        await asyncio.gather(*tasks)
    assert any(writer.revoked for writer in writers.values())
    lab = Lab.open(lab.root)
    running = [node.name for node in lab.nodes if node.pid is not None]
    async with lab.system_client("node1") as system:
        for account, writer in writers.items():
            for claims in held_claims(lab, account, running):
                assert writer.revoked <= set(claims.get("revocations", ()))
                assert "symphony-doctor" not in str(claims)
            first = jwt_make.encode(claims_of(decode(own[account])), writer.seed, issued_at=int(time.time()))
            await control.push_account(system, first, expect=len(running))
