"""Three servers with one stream behind the typed client, for virtual time. They lose the request that a test names.

The fake loses data where real servers can (see ``jetstream.scaling``), and a client writes after each request.
"""

import asyncio
import io
import itertools
import json
from datetime import UTC, datetime
from types import SimpleNamespace

import nats.errors

from symphony_doctor.changes.jetstream.closing import TRIAL
from symphony_doctor.changes.jetstream.trials import trial_name
from symphony_doctor.common.polling import now
from symphony_doctor.formats.nats.stream_archive import END, MAGIC, S2_HEAD, Archive, ArchiveEntry, chunks_of
from symphony_doctor.model.server_versions import release_numbers
from symphony_doctor.testing.parts import NOW, USER

NODES = ("node1", "node2", "node3")
NAME = "ORDERS"
CONFIG = {
    "name": NAME,
    "subjects": ["orders"],
    "storage": "file",
    "retention": "limits",
    "num_replicas": 1,
    "metadata": {"owner": "alice"},
    "of_a_later_version": {"nested": [{"key": 2**63 + 1}]},
}
READER = {"durable_name": "reader", "name": "reader", "num_replicas": 0, "of_a_later_version": {"key": 1}}


def refusal(code, description="refused"):
    return {"error": {"code": 400, "err_code": code, "description": description}}


def read_archive(file):
    """Return the messages and the consumers in a snapshot of the fake."""
    return json.loads(next(Archive(file).entries()).data)["content"]


def _time():
    return datetime.fromtimestamp(NOW + now(), UTC).isoformat()


def _group(members, leader):
    others = [{"name": each, "current": since <= now()} for each, since in members.items() if each != leader]
    return {"name": "c", "leader": leader, "replicas": others}


class Stream:
    """``members`` has the time from which each replica is current, and ``consumers`` configuration and position."""

    def __init__(self, version, config, messages=(), consumers=()):
        self.version = version
        self.config = config
        self.messages = list(messages)
        self.consumers = dict(consumers)
        self.created = _time()
        self.leader = NODES[0]
        self.members = dict.fromkeys(NODES[: config["num_replicas"]], 0.0)

    def update(self, config):
        version = release_numbers(self.version)
        wanted = config["num_replicas"]
        order = sorted(NODES, key=lambda each: (each != self.leader, each not in self.members))
        self.config = config
        self.members = {each: self.members.get(each, now() + 0.6) for each in order[:wanted]}
        empty = sum(since > now() for since in self.members.values())
        if empty and config["retention"] == "interest" and version >= (2, 12):
            self.messages.pop()
        if empty > wanted / 2 and version < (2, 12):
            self.messages.clear()
        if empty > wanted / 2 and version < (2, 15):
            self.consumers = {name: [it, at if it["num_replicas"] else 0] for name, (it, at) in self.consumers.items()}

    def info(self):
        count = len(self.messages)
        metadata = {**self.config["metadata"], "_nats.ver": self.version}
        state = {"messages": count, "bytes": count, "first_seq": 1, "last_seq": count}
        return {
            "config": {**self.config, "metadata": metadata},
            "created": self.created,
            "ts": _time(),
            "state": {**state, "consumer_count": len(self.consumers)},
            "cluster": _group(self.members, self.leader),
            "sources": [{**each, "active": 0} for each in self.config.get("sources", ())],
        }

    def consumer(self, name):
        config, at = self.consumers[name]
        positions = dict.fromkeys(("delivered", "ack_floor"), {"stream_seq": at, "consumer_seq": at})  # noqa: RUF024
        members = {self.leader: 0} if config["num_replicas"] == 1 else self.members
        return {"name": name, "config": config, "cluster": _group(members, self.leader), **positions}


class Inbox(asyncio.Queue):
    async def next_msg(self, **options):
        try:
            return await asyncio.wait_for(self.get(), options["timeout"])
        except TimeoutError:
            raise nats.errors.TimeoutError from None

    async def unsubscribe(self):
        pass


class FakeServers:
    """A stand-in for the client of nats-py. The requests with the numbers in ``lost`` get no response.

    With ``acts``, the server has got them. With ``declares``, the writer creates the stream once it is missing.
    ``upload_errors`` are the reasons with which the next uploads end.
    """

    is_closed = False
    reason = None
    last_error = None
    max_payload = 150

    def __init__(self, version="2.15.1", name=NAME):
        self.version = version
        self.stream = None
        self.upload = None
        self.trial = FakeServers(version, trial_name(NAME)) if name == NAME else None
        self.name = name
        self.lost = ()
        self.acts = False
        self.writes = False
        self.declares = False
        self.upload_errors = []
        self.requests = []
        self.acknowledged = []
        self.inboxes = {}
        self.numbers = itertools.count()

    def create(self, messages=(), **settings):
        self.stream = Stream(self.version, {**CONFIG, **settings}, messages, {"reader": [READER, 2]})

    async def connect(self, *_, **__):
        pass

    flush = close = connect

    def new_inbox(self):
        return f"inbox{next(self.numbers)}"

    async def subscribe(self, subject):
        self.inboxes[subject.partition(".")[0]] = inbox = Inbox()
        inbox.subject = subject
        return inbox

    async def request(self, subject, payload, seconds, **_):
        inbox = await self.subscribe(self.new_inbox())
        await self.publish(subject, payload, inbox.subject)
        return await inbox.next_msg(timeout=seconds)

    async def publish(self, subject, payload, reply):
        await asyncio.sleep(0.001)
        is_lost = len(self.requests) in self.lost
        self.requests.append(subject)
        responses = self.respond(subject, payload) if self.acts or not is_lost else ()
        for each in () if is_lost else responses:
            self._send(reply, each if isinstance(each, bytes) else json.dumps(each).encode())
        if self.declares and self.stream is None and not self.is_uploading():
            self.stream = Stream(self.version, CONFIG)
            self.declares = False
        if self.writes and self.stream and "orders" in self.stream.config["subjects"]:
            self.acknowledged.append(f"written{next(self.numbers)}")
            self.stream.messages.append(self.acknowledged[-1])

    def _send(self, subject, data):
        message = SimpleNamespace(subject=subject, data=data, reply="", headers=None)
        self.inboxes[subject.partition(".")[0]].put_nowait(message)

    def respond(self, subject, payload):
        if self.trial and subject.startswith("$JS.API.CONSUMER.") and subject.split(".")[-1].startswith(TRIAL):
            return [refusal(10149 if "CREATE" in subject else 10014)]
        if self.trial and self.trial.name in subject:
            return self.trial.respond(subject, payload)
        if subject == f"upload.{self.name}":
            return [self._receive(payload)]
        body = json.loads(payload or "{}")
        if subject.startswith("$SYS."):
            nodes = (each for each in NODES if body.get("server_name", each) == each)
            return [{"server": {"name": each, "id": each}, "data": self._monitoring(each)} for each in nodes]
        verb, _, consumer = subject.removeprefix("$JS.API.").partition(f".{self.name}")
        if verb in {"INFO", "STREAM.NAMES"}:
            every = [self] if "subject" in body else [self, self.trial]
            names = [each.name for each in every if each.stream or each.is_uploading()]
            return [{"total": 1, "limit": 256, "streams": names or None}]
        if verb == "STREAM.CREATE":
            self.stream = self.stream or Stream(self.version, body)
            return [self.stream.info()]
        if verb == "STREAM.RESTORE":
            if self.stream or self.is_uploading():
                return [refusal(10130)]
            self.upload = SimpleNamespace(config=body["config"], data=b"", at=now())
            return [{"deliver_subject": f"upload.{self.name}"}]
        if self.stream is None:
            return [refusal(10059)]
        return [self._consumers(verb, consumer[1:], body) if "CONSUMER" in verb else self._stream(verb, body)]

    def _monitoring(self, node):
        """Return VARZ, JSZ and the JSZ of the account in one."""
        stream = self.stream
        account = {"id": USER}
        if stream and node in stream.members:
            account["stream_detail"] = [{**stream.info(), "consumer_detail": [*map(stream.consumer, stream.consumers)]}]
        meta = _group(dict.fromkeys(NODES, 0), NODES[0])
        return {"server_id": node, "meta_cluster": meta, "account_details": [account], **account}

    def _stream(self, verb, body):
        stream = self.stream
        if verb == "STREAM.UPDATE":
            stream.update(body)
        elif verb == "STREAM.DELETE":
            self.stream = None
        elif verb == "STREAM.LEADER.STEPDOWN":
            stream.leader = next(each for each in stream.members if each != stream.leader)
        elif verb == "STREAM.SNAPSHOT":
            entry = ArchiveEntry(
                b"state.json", 0, 0, b"", json.dumps({"content": [stream.messages, stream.consumers]}).encode()
            )
            for chunk in (S2_HEAD + chunks_of(MAGIC + entry.encode() + END), b""):
                self._send(body["deliver_subject"], chunk)
        else:
            assert verb == "STREAM.INFO"
        return stream.info()

    def _consumers(self, verb, name, body):
        stream = self.stream
        if not name:
            found = [each if verb == "CONSUMER.NAMES" else stream.consumer(each) for each in stream.consumers]
            return {"total": len(found), "limit": 256, "consumers": found}
        if verb in {"CONSUMER.CREATE", "CONSUMER.DURABLE.CREATE"}:
            stream.consumers[name] = [body["config"], stream.consumers[name][1]]
        else:
            assert verb == "CONSUMER.INFO"
        return stream.consumer(name)

    def is_uploading(self):
        # a server gives up a restore after 5 s without a chunk (jetstream_api.go, activityInterval)
        return self.upload is not None and now() < self.upload.at + 5

    def _receive(self, chunk):
        if not self.is_uploading():
            raise nats.errors.NoRespondersError
        assert len(chunk) <= self.max_payload
        upload = self.upload
        upload.data = upload.data + chunk
        upload.at = now()
        if chunk:
            return b""
        if self.upload_errors:
            self.upload = None
            return refusal(10062, f"restore failed: {self.upload_errors.pop(0)}")
        self.stream = Stream(self.version, upload.config, *read_archive(io.BytesIO(upload.data)))
        self.upload = None
        return self.stream.info()
