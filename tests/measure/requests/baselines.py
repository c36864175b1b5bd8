"""Plans in which a workload works. A plan is JSON, with one entry for each object that a trial creates.

`user`, `account` and `provider` are claims; the provider is the account that exports. `scope`, `tier` and `mapping`
become parts of the account's claims. `stream`, `origin`, `consumer` and `server` are configurations. `request` is what
the client's program contains. `subjects` are those that the client uses, the main one first.
"""

from __future__ import annotations

from random import Random
from typing import Any

from symphony_doctor.formats.nats import jwt_make

from .values import SECOND

Plan = dict[str, Any]

WORKLOADS = ("put", "get", "watch", "declare", "mirror", "object", "publish", "pull", "call", "call-many")
BATCH = 3
"""The number of messages in a pull, and of replies to `call-many`."""

_MIB = 2**20
_UNLIMITED = {"mem_storage": -1, "disk_storage": -1, "streams": -1, "consumer": -1}
_GENEROUS = {"mem_storage": 128 * _MIB, "disk_storage": 512 * _MIB, "streams": 20, "consumer": 500}
_HARMLESS_USER = {"subs": 200, "payload": _MIB // 2, "src": ["127.0.0.0/8"], "allowed_connection_types": ["STANDARD"]}
_HARMLESS_ACCOUNT = {"conn": 50, "subs": 1000, "payload": _MIB // 2, "imports": 10, "leaf": 0}
_HARMLESS_STREAM = {
    "description": "data of an extension",
    "max_age": 86400 * SECOND,
    "max_bytes": 16 * _MIB,
    "max_msg_size": _MIB // 4,
    "max_consumers": 400,
    "compression": "s2",
}
_HARMLESS_CONSUMER = {
    "ack_wait": 20 * SECOND,
    "max_deliver": 10,
    "max_ack_pending": 200,
    "max_batch": 50,
    "max_expires": 60 * SECOND,
    "max_waiting": 64,
}


def seeded(*parts: object) -> Random:
    return Random("/".join(map(str, parts)))  # noqa: S311 - repeatable on purpose


def baseline(workload: str, seed: int) -> Plan:
    """Return the plan of a workload, with the names and harmless settings that the seed draws."""
    random = seeded("baseline", workload, seed)
    plan = {
        "workload": workload,
        "replicas": random.choice((1, 3)),
        "has_second_user": random.random() < 0.5,
        "user": jwt_make.user_claims("@user", "@user-name"),
        "account": jwt_make.account_claims("@account", "@account-name"),
        "server": {},
        "request": {"options": {}},
    }
    if workload in {"call", "call-many"}:
        _add_service(plan, random)
    elif workload in {"publish", "pull"}:
        _add_stream(plan, random)
    elif workload == "object":
        _add_object_store(plan, random)
    else:
        _add_bucket(plan, random)
    _vary_account(plan, random)
    _vary_user(plan, random)
    return plan


def _some(settings: dict[str, Any], random: Random) -> dict[str, Any]:
    return {name: value for name, value in settings.items() if random.random() < 0.3}


def _stream(name: str, subjects: list[str], plan: Plan, random: Random) -> dict[str, Any]:
    storage = random.choice(("file", "file", "memory"))
    config = {"name": name, "subjects": subjects, "storage": storage, "num_replicas": plan["replicas"]}
    return config | _some(_HARMLESS_STREAM, random)


def _add_bucket(plan: Plan, random: Random) -> None:
    bucket = random.choice(("ext_state", "ext_tasks", "settings", "sessions"))
    key = random.choice(("job.17", "config.main", "lease.owner"))
    name = f"KV_{bucket}"
    plan["stream"] = _stream(name, [f"$KV.{bucket}.>"], plan, random) | {
        "max_msgs_per_subject": random.choice((1, 5)),
        "discard": "new",
        "allow_rollup_hdrs": True,
        "deny_delete": True,
        "allow_direct": random.random() < 0.7,
    }
    plan["subject"] = subject = f"$KV.{bucket}.{key}"
    request = plan["request"]
    request["names"] = {"bucket": bucket, "key": key}
    info = f"$JS.API.STREAM.INFO.{name}"
    read = (
        f"$JS.API.DIRECT.GET.{name}.{subject}" if plan["stream"]["allow_direct"] else f"$JS.API.STREAM.MSG.GET.{name}"
    )
    match plan["workload"]:
        case "put":
            plan["subjects"] = [subject, info]
            request["headers"] = {}
        case "get":
            plan["subjects"] = [read, info]
        case "mirror":
            plan["subjects"] = [subject, read, info]
            _add_origin(plan, random)
        case "watch":
            plan["subjects"] = [subject, info, "$JS.API.CONSUMER.>", "$JS.FC.>"]
            request["names"] = {"bucket": bucket}
            request["watch"] = _watch_config(bucket)
        case "declare":
            plan["subjects"] = [f"$JS.API.STREAM.CREATE.{name}"]
            request["names"] = {"bucket": bucket}
            request["declaration"] = dict(plan["stream"])
            is_first_start = random.random() < 0.4
            if is_first_start:
                del plan["stream"]


def _watch_config(bucket: str) -> dict[str, Any]:
    """Return what nats-py sends for a watch."""
    return {
        "deliver_policy": "last_per_subject",
        "ack_policy": "none",
        "ack_wait": 22 * 3600 * SECOND,
        "max_deliver": 1,
        "filter_subject": f"$KV.{bucket}.>",
        "replay_policy": "instant",
        "flow_control": True,
        "idle_heartbeat": 5 * SECOND,
        "inactive_threshold": 300 * SECOND,
        "num_replicas": 1,
        "mem_storage": True,
    }


def _add_origin(plan: Plan, random: Random) -> None:
    stream = plan["stream"]
    plan["origin"] = dict(stream)
    del stream["subjects"]
    source = {"name": stream["name"], "external": {"api": "origin.API", "deliver": "copies.tenant"}}
    stream |= {"mirror": source} if random.random() < 0.7 else {"sources": [source]}
    consumers = {"subject": "$JS.API.CONSUMER.>", "type": "service"}
    deliveries = {"subject": "copies.tenant.>", "type": "stream"}
    flow_control = {"subject": "$JS.FC.>", "type": "service"}
    exports = [consumers | {"response_type": "Stream"}, deliveries, flow_control]
    _share(plan, exports, [consumers | {"local_subject": "origin.API.CONSUMER.>"}, deliveries, flow_control], random)


def _add_object_store(plan: Plan, random: Random) -> None:
    bucket = random.choice(("reports", "artifacts"))
    subjects = [f"$O.{bucket}.C.>", f"$O.{bucket}.M.>"]
    store = {"discard": "new", "allow_rollup_hdrs": True, "allow_direct": True}
    plan["stream"] = _stream(f"OBJ_{bucket}", subjects, plan, random) | store
    plan["subjects"] = [*subjects, "$JS.API.STREAM.>", "$JS.API.DIRECT.>", "$JS.API.CONSUMER.>", "$JS.FC.>"]
    plan["request"] |= {"names": {"bucket": bucket, "object": random.choice(("daily.csv", "model.bin"))}, "headers": {}}


def _add_stream(plan: Plan, random: Random) -> None:
    topic = random.choice(("orders", "events", "audit"))
    name = topic.upper()
    plan["stream"] = _stream(name, [f"{topic}.>"], plan, random)
    plan["subject"] = subject = f"{topic}.eu.created"
    if plan["workload"] == "publish":
        plan["subjects"] = [subject]
        headers = _some({"Nats-Msg-Id": "@unique", "Nats-Expected-Stream": name}, random)
        plan["request"] |= {"names": {"subject": subject}, "headers": headers}
        if random.random() < 0.5:
            plan["request"]["names"]["stream"] = name
        return
    consumer = random.choice(("worker", "indexer"))
    plan["stream"] |= _some({"retention": "workqueue"}, random)
    harmless = _some(_HARMLESS_CONSUMER | {"filter_subject": f"{topic}.eu.*"}, random)
    plan["consumer"] = {"durable_name": consumer, "ack_policy": "explicit"} | harmless
    plan["subjects"] = [subject, f"$JS.API.CONSUMER.MSG.NEXT.{name}.{consumer}", "$JS.ACK.>"]
    pull = {"batch": BATCH, "expires": SECOND * 9 // 10}
    plan["request"] |= {"names": {"stream": name, "consumer": consumer}, "pull": pull}


def _add_service(plan: Plan, random: Random) -> None:
    service = random.choice(("billing", "catalog", "search"))
    plan["subject"] = subject = f"{service}.v1.query"
    export = {"subject": random.choice((subject, f"{service}.>")), "type": "service"}
    if plan["workload"] == "call-many":
        export["response_type"] = "Stream"
    entry = {"subject": subject, "type": "service"}
    if random.random() < 0.5:
        entry["local_subject"] = subject = f"partner.{service}.query"
    plan["subjects"] = [subject]
    if random.random() < 0.3:
        plan["mapping"] = {"mappings": f"api.{service}.query", "subject": subject, "weight": 100}
        subject = plan["mapping"]["mappings"]
        plan["subjects"].insert(0, subject)  # a server checks permissions after the mapping
    _share(plan, [export | _some({"response_threshold": 30 * SECOND}, random)], [entry], random)
    plan["request"] |= {"names": {"subject": subject}, "headers": {}}


def _share(plan: Plan, exports: list[dict[str, Any]], imports: list[dict[str, Any]], random: Random) -> None:
    imports = [entry | {"account": "@provider"} for entry in imports]
    is_private = random.random() < 0.4
    if is_private:
        exports = [entry | {"token_req": True} for entry in exports]
        imports = [entry | {"token": f"@token {entry['type']} {entry['subject']}"} for entry in imports]
    plan["provider"] = jwt_make.account_claims("@provider", "@provider-name", exports=exports)
    plan["provider"]["nats"]["limits"] |= _UNLIMITED
    plan["account"]["nats"]["imports"] = imports


def _vary_account(plan: Plan, random: Random) -> None:
    limits = plan["account"]["nats"]["limits"]
    limits |= _some(_HARMLESS_ACCOUNT, random)
    jetstream = _UNLIMITED | _some(_GENEROUS, random)
    if random.random() < 0.3:
        limits["tiered_limits"] = {"R1": dict(jetstream), "R3": dict(jetstream)}
        plan["tier"] = jetstream
    else:
        limits |= jetstream


def _vary_user(plan: Plan, random: Random) -> None:
    limits = {"subs": -1, "data": -1, "payload": -1} | _some(_HARMLESS_USER, random)
    if random.random() < 0.4:
        limits |= {"pub": {"allow": list(plan["subjects"])}, "sub": {"allow": ["_INBOX.>"]}}
    elif random.random() < 0.3:
        limits["pub"] = {"deny": ["admin.>"]}
    signer = random.choice(("account", "account", "signing key", "scoped key"))
    if signer == "scoped key":
        plan["scope"] = {"kind": "user_scope", "key": "@signer", "role": "extension", "template": limits}
        plan["user"] = jwt_make.user_claims("@user", "@user-name", scoped=True)
    else:
        plan["user"]["nats"] |= limits
    if signer == "signing key":
        plan["account"]["nats"]["signing_keys"] = ["@signer"]
    if signer != "account":
        plan["user"]["iss"] = "@signer"
        plan["user"]["nats"]["issuer_account"] = "@account"
