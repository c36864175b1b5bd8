"""A cluster with many accounts gets more time, and its resolvers get no needless work."""

from __future__ import annotations

import asyncio
import json
import threading
from hashlib import sha256
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from symphony_doctor.cli.login import LoginOptions
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.lab import identity
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.nats.connection import Connection
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.resolver import fetch_pack, resolver_accounts
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader
from symphony_doctor.sources.observation import ServerAnswers
from symphony_doctor.sources.pacing import Pacer
from symphony_doctor.sources.reading import QueryContext
from tests.support import virtual_time


class Client:
    """A client that gets the replies of ``respond(body)``, each after its seconds."""

    def __init__(self, respond):
        self.respond = respond
        self.replies = asyncio.Queue()

    def new_inbox(self):
        return "inbox"

    async def subscribe(self, _):
        return self

    async def publish(self, _, body, **__):
        for seconds, data in self.respond(body):
            message = SimpleNamespace(data=data, headers=None)
            asyncio.get_running_loop().call_later(seconds, self.replies.put_nowait, message)

    async def next_msg(self, **options):
        return await asyncio.wait_for(self.replies.get(), **options)

    async def unsubscribe(self):
        pass


def connection(server, respond):
    return Connection(Client(respond), "h:4222", SimpleNamespace(server_id=server), "A", Credentials(label="x"))


def listings(*delays):
    """List the accounts of the servers a, b and c. Return who responded, and the number of broadcasts."""
    left = list(delays)

    def respond(_):
        return [(at, json.dumps({"server": {"id": it, "name": it}, "data": ["A"]})) for it, at in left.pop(0).items()]

    routes = Seen(tuple(SimpleNamespace(remote_id=each) for each in "abc"), "ROUTEZ")
    heard = dict.fromkeys("abc", ServerAnswers("", server=Seen(None, "VARZ"), routes=routes))
    found = virtual_time.run(resolver_accounts([connection(each, respond) for each in "abc"], heard, 20))
    return "".join(sorted(found)), len(delays) - len(left)


def test_slow_resolvers_list_their_accounts_once():
    assert listings(*[{"a": 5, "b": 11, "c": 12}] * 3) == ("abc", 1)


def test_a_resolver_behind_a_broken_route_is_asked_through_another_server():
    assert listings({"a": 0.01, "b": 0.01}, *[dict.fromkeys("abc", 0.01)] * 2) == ("abc", 2)


@pytest.mark.parametrize(
    ("read", "walks"),
    [("system new", 0), ("new old operator junk system", 0), ("system old", 1), ("new", 1), ("", 1)],
)
def test_a_resolver_sends_its_jwts_only_if_they_differ_from_those_read(read, walks):
    keys = identity.create_identity()
    texts = {"system": keys.system.jwt, "operator": keys.operator_jwt, "junk": "x"}
    texts |= {"old": identity.sign_symphony(keys, issued_at=1), "new": identity.sign_symphony(keys, issued_at=2)}
    held = [texts["system"].encode(), texts["new"].encode()]
    reader = TokenReader()
    walked = []
    for name in read.split():
        reader(texts[name])

    def respond(body):
        if body != bytes(one ^ other for one, other in zip(*(sha256(each).digest() for each in held), strict=True)):
            walked.append(body)
            yield from ((0, b"KEY%d|%s" % each) for each in enumerate(held))
        yield 1, b""

    reading = QueryContext(reader, StreamConfigReader(str), str, known_accounts=reader.accounts)
    pack = virtual_time.run(fetch_pack(connection("a", respond), reading, Deadline.after(600)))
    assert (set(pack.tokens.value), len(walked)) == (set(map(reader, held)), walks)


@pytest.mark.parametrize(("reported", "read", "seconds"), [(99, 99, 5), (1500, 0, 20), (3, 1500, 20), (10**9, 0, 60)])
def test_the_default_timeout_grows_with_the_accounts(reported, read, seconds):
    default = Pacer(jwts=lambda: read)
    given = Pacer()
    deadlines = default.deadline(5), given.deadline(5)
    default.accounts = given.accounts = reported
    assert [each.total for each in deadlines] == [seconds, 5]
    assert replace(deadlines[0], at=5, clock=float).remaining == seconds


@pytest.mark.parametrize(("timeout", "extends"), [(None, True), (5.0, False)])
def test_a_timeout_of_the_user_does_not_grow(timeout, extends):
    request = request_of(ClusterOptions(LoginOptions(servers=("127.0.0.1:1",)), timeout, no_inventory=True))
    assert (request.seconds, request.extends_timeout) == (5, extends)


def test_work_in_a_thread_goes_on_while_its_deadline_moves():
    done = threading.Event()
    waits = []

    def extension():
        waits.append(None)
        if len(waits) > 10:
            done.set()
        return 0.001

    assert asyncio.run(run_in_thread(lambda: done.wait(60), Deadline(0, clock=float, extension=extension)))
