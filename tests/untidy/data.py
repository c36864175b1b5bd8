"""The data set: accounts, streams and consumers."""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Literal

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.jwt import JetStreamLimits
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab import buckets, control, layout, sample_data
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.identity import MIRROR_API, MIRROR_DELIVERY, AccountKeys
from tests.support.scoped_keys import scoped_key

Name = tuple[str, str]
"""The account's name and the stream's."""
Json = dict[str, Any]

SECOND = 1_000_000_000
EVERYWHERE = "eu"
FIRST_NODE_ONLY = "ssd"
"""Server tags."""

_ROOMY = JetStreamLimits(mem_storage=10_000_000, disk_storage=50_000_000, streams=10, consumer=10)
ACCOUNTS = {
    "tight": JetStreamLimits(mem_storage=-1, disk_storage=3_000_000, streams=-1, consumer=-1),
    "tiered": JetStreamLimits(tiers=(("R1", _ROOMY), ("R3", _ROOMY))),
    "basic": JetStreamLimits(tiers=(("R1", _ROOMY),)),
}
"""Accounts beside the lab's ``symphony`` and ``alice``. The user of ``tiered`` is signed by a scoped key."""


@dataclass(frozen=True)
class Stream:
    """A stream and its use. ``{}`` in ``subject`` is the number of a message, modulo ``keys`` if that is set."""

    account: str
    name: str
    settings: Json = field(default_factory=dict)
    consumers: dict[str, Json] = field(default_factory=dict)
    subject: str = ""
    keys: int = 0
    size: int = 0
    """bytes of padding in each message of the first filling"""
    headers: dict[str, str] = field(default_factory=dict)
    deletes: Literal["MSG.DELETE", "PURGE"] | None = None
    """how the writer deletes some of its messages again"""
    pause: float = 0.25
    """seconds between two messages"""

    @property
    def is_written(self) -> bool:
        return "mirror" not in self.settings and "sources" not in self.settings

    def subject_of(self, number: int) -> str:
        return (self.subject or f"{self.name}.{{}}").format(number % self.keys if self.keys else number)

    def config(self, account_key: str) -> Json:
        config: Json = {"name": self.name, "storage": "file", "num_replicas": 1, **self.settings}
        if self.is_written:
            return {"subjects": [f"{self.name}.>"], **config}
        if "mirror" in config:
            return {**config, "mirror": _origin(config["mirror"], account_key)}
        return {**config, "sources": [_origin(each, account_key) for each in config["sources"]]}


def _origin(name: str, account_key: str) -> Json:
    if name != "AUDIT":
        return {"name": name}
    return {"name": name, "external": {"api": MIRROR_API, "deliver": f"{MIRROR_DELIVERY}.{account_key}"}}


def _bucket(name: str, **more: object) -> Json:
    return {**buckets.bucket_config(name, 1), **more}


_OBJECTS = {"subjects": ["$O.files.C.>", "$O.files.M.>"], "allow_rollup_hdrs": True, "discard": "new"}
_READERS: dict[str, Json] = {
    "billing": {},
    "single": {"num_replicas": 1},
    "volatile": {"num_replicas": 1, "mem_storage": True},
}

STREAMS = (
    Stream("symphony", "AUDIT"),
    Stream("alice", "ORDERS", {"metadata": {"owner": "shop"}}, _READERS, pause=0.05),
    Stream("alice", "EVENTS", {"retention": "interest"}, {"mail": {}, "index": {}}, pause=0.05),
    Stream("alice", "JOBS", {"retention": "workqueue"}, {"worker": {}}, pause=0.1),
    Stream("alice", "TASKS", {"storage": "memory"}, {"worker": {}}),
    Stream("alice", "HOLES", {"compression": "s2"}, deletes="MSG.DELETE"),
    Stream("alice", "RECENT"),
    Stream("alice", "RING", {"max_bytes": 4000}),
    # more than half of max_file: it does not fit where its reservation is counted twice
    Stream("alice", "RESERVED", {"max_bytes": 600_000_000}),
    Stream("alice", "FADING", {"max_age": 40 * SECOND, "duplicate_window": 10 * SECOND}),
    Stream("alice", "TIMED", {"allow_msg_ttl": True}, headers={"Nats-TTL": "2h"}),
    Stream("alice", "TAGGED", {"placement": {"tags": [EVERYWHERE]}}),
    Stream("alice", "PINNED", {"placement": {"tags": [FIRST_NODE_ONLY]}}),
    Stream("alice", "KV_prices", _bucket("KV_prices", max_msgs_per_subject=3), subject="$KV.prices.k{}", keys=7),
    Stream("alice", "KV_sessions", _bucket("KV_sessions", storage="memory"), subject="$KV.sessions.k{}", keys=20),
    Stream("alice", "OBJ_files", _OBJECTS, subject="$O.files.C.{}", size=5000, deletes="PURGE"),
    Stream("alice", "COPY", {"mirror": "ORDERS"}, {"report": {}}),
    # RECENT is purged after the first filling: ARCHIVE has the only copy of these messages
    Stream("alice", "ARCHIVE", {"mirror": "RECENT"}),
    Stream("alice", "AUDIT_COPY", {"mirror": "AUDIT"}),
    Stream("alice", "ALL", {"sources": ["ORDERS", "AUDIT"]}),
    # 40 % of the account's limit. It grows slowly: above 50 %, it has no room to move to another node
    Stream("tight", "KV_data", _bucket("KV_data"), subject="$KV.data.k{}", size=40_000, pause=1.0),
    Stream("tiered", "METRICS", {}, {"chart": {}}),
    Stream("basic", "NOTES"),
)

UNFIT: frozenset[Name] = frozenset({("tight", "KV_data"), ("basic", "NOTES"), ("alice", "PINNED")})
"""Streams that cannot have three replicas: by the account's limit, its tiers, and the tags of the servers."""


async def add_accounts(lab: Lab, names: Iterable[str] = ACCOUNTS) -> None:
    """Create the accounts with limits, and write their credentials."""
    now = int(time.time())
    async with lab.system_client() as system:
        for name in names:
            limits = ACCOUNTS[name]
            seed = create_seed(NkeyKind.ACCOUNT)
            user = create_seed(NkeyKind.USER)
            scoped = create_seed(NkeyKind.ACCOUNT)
            key = public_of_seed(seed)
            is_scoped = name == "tiered"
            scope = scoped_key(public_of_seed(scoped), "app", publish=[">"], subscribe=[">"])
            claims = jwt_make.account_claims(key, name, jetstream=limits, signing_keys=[scope] if is_scoped else [])
            jwt = jwt_make.encode(claims, lab.keys.identity.operator_signing_seed, issued_at=now)
            await control.push_account(system, jwt, expect=len(lab.nodes))
            lab.keys.users.append(AccountKeys(name, seed, jwt))
            issuer = key if is_scoped else None
            claims = jwt_make.user_claims(public_of_seed(user), name, issuer_account=issuer, scoped=is_scoped)
            jwt = jwt_make.encode(claims, scoped if is_scoped else seed, issued_at=now)
            layout.write_private(lab.credentials_of(name), jwt_make.credentials_file(jwt, user))
            await sample_data.load_account(lab, name)
    lab.keys.save(lab.root)
