"""Accounts, users and clients that are made to order in a lab, and `why` about them."""

import asyncio
import itertools
import json
import time

from nats.aio.client import Client

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab import buckets, control
from tests.support.clients import ignore
from tests.support.diagnosing import Doctor
from tests.support.program import doctor
from tests.support.weaker_answers import violations

_NUMBERS = itertools.count(1)


class Tenant:
    drops_responses = False
    """whether each question is repeated with dropped responses, and may then only get a weaker answer"""

    def __init__(self, lab, stack):
        self.lab = lab
        self.stack = stack
        self.name = f"tenant{next(_NUMBERS)}"
        self.seed = create_seed(NkeyKind.ACCOUNT)
        self.key = public_of_seed(self.seed)
        self.issued_at = int(time.time()) - 1000
        self.creds = self.user("owner")

    async def push(self, limits=None, **nats):
        claims = jwt_make.account_claims(self.key, self.name, jetstream=jwt_make.UNLIMITED_JETSTREAM)
        claims["nats"] |= nats
        claims["nats"]["limits"] |= limits or {}
        self.issued_at += 1
        jwt = jwt_make.encode(claims, self.lab.keys.identity.operator_signing_seed, issued_at=self.issued_at)
        async with self.lab.system_client() as system:
            await control.push_account(system, jwt, expect=len(self.lab.nodes))
        return self

    async def other(self, **nats):
        return await Tenant(self.lab, self.stack).push(**nats)

    def user(self, name, signer=None, nats=None, **options):
        seed = create_seed(NkeyKind.USER)
        claims = jwt_make.user_claims(public_of_seed(seed), name, **options)
        claims["nats"] |= nats or {}
        file = self.lab.root / f"{self.name}-{name}.creds"
        file.write_text(jwt_make.credentials_file(jwt_make.encode(claims, signer or self.seed, issued_at=1), seed))
        return str(file)

    async def connect(self, name="app", creds=None, node="node2"):
        client = Client()
        self.stack.push_async_callback(client.close)
        options = {"name": name, "allow_reconnect": False, "error_cb": ignore}
        await client.connect(self.lab.urls(node), user_credentials=creds or self.creds, **options)
        return client

    async def subscribe(self, subject, name="service", creds=None):
        client = await self.connect(name, creds, "node3")
        subscription = await client.subscribe(subject)
        await client.flush()
        return subscription

    async def stream(self, name="ORDERS", **config):
        client = await self.connect()
        await buckets.create_streams(client, [{"name": name, "subjects": ["orders.>"], "num_replicas": 3} | config])
        return client

    async def consumer(self, client, name="worker", **config):
        body = {"stream_name": "ORDERS", "config": {"durable_name": name, "ack_policy": "explicit"} | config}
        await buckets.request(client, f"CONSUMER.CREATE.ORDERS.{name}", body)

    async def why(self, *words, access=None):
        """Return the answer as JSON, with the status, the states of the links, and the first cause as one text."""
        named = () if "--as" in words or "--account" in words else ("--account", self.name)
        arguments = ("why", *words, *named, *(access or Doctor(self.lab).arguments("both")))
        done = await asyncio.to_thread(doctor, *arguments, "--json")
        assert done.out, done.err
        if "--listen" not in words:
            screen = (await asyncio.to_thread(doctor, *arguments)).out
            print(screen)  # noqa: T201
            assert len(screen.splitlines()) < 24
            assert "healthy" not in screen.lower()
        if self.drops_responses and "--listen" not in words and "--bundle" not in arguments:
            count, stronger = await asyncio.to_thread(violations, arguments)
            print(f"{count} answers with dropped responses")  # noqa: T201
            assert count > 0
            assert not stronger, stronger
        answer = json.loads(done.out)
        causes = (f"{it['title']} {it['detail']} {it['remedies'][0]['title']}" for it in answer["findings"])
        states = {each["name"]: each["state"] for each in answer["links"]}
        return answer | {"status": done.status, "cause": next(causes, ""), "states": states, "text": done.out}
