"""Sound configurations for nats-server, each changed in a few settings: the same seed makes the same file."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass
from functools import cache
from random import Random
from typing import Any, Final

import trustme

from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab.identity import LabIdentity, create_identity

PORT: Final = -1
"""The server takes a free port."""
Settings = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Material:
    """What every file may name: an identity, public keys, and files beside it."""

    identity: LabIdentity
    account: str
    user: str
    files: Mapping[str, bytes]


@cache
def material() -> Material:
    """Make it once a run: only the choice of settings depends on the seed."""
    authority = trustme.CA()
    certificate = authority.issue_cert("127.0.0.1")
    other = authority.issue_cert("127.0.0.1")
    identity = create_identity()
    return Material(
        identity,
        public_of_seed(create_seed(NkeyKind.ACCOUNT)),
        public_of_seed(create_seed(NkeyKind.USER)),
        {
            "cert.pem": certificate.cert_chain_pems[0].bytes(),
            "key.pem": certificate.private_key_pem.bytes(),
            "other-key.pem": other.private_key_pem.bytes(),
            "ca.pem": authority.cert_pem.bytes(),
            "operator.jwt": identity.operator_jwt.encode(),
            "text.txt": b"no certificate\n",
        },
    )


_CLUSTER: Final = {"name": "c", "listen": "127.0.0.1:-1", "routes": ["nats://127.0.0.1:1"]}
_TLS: Final = {"cert_file": "cert.pem", "key_file": "key.pem"}


def _base(random: Random) -> Settings:
    """Make what starts: with an operator, with accounts in the file, or with neither; alone or in a cluster."""
    known = material()
    made: Settings = {"server_name": "node1", "listen": "127.0.0.1:-1"}
    if random.random() < 0.8:
        made["jetstream"] = {"store_dir": "storage", "max_mem": "64MB", "max_file": "64MB"}
    if random.random() < 0.7:
        made["cluster"] = dict(_CLUSTER)
    if random.random() < 0.4:
        made["websocket"] = {"listen": "127.0.0.1:-1", "no_tls": True}
    kind = random.random()
    if kind < 0.5:
        system = known.identity.system
        made |= {
            "operator": known.identity.operator_jwt,
            "system_account": system.key,
            "resolver": {"type": "full", "dir": "accounts"},
            "resolver_preload": {system.key: system.jwt, known.identity.symphony.key: known.identity.symphony.jwt},
        }
    elif kind < 0.8:
        made["accounts"] = {
            "A": {"users": [{"user": "a", "password": "a"}], "jetstream": "enabled"},
            "SYS": {"users": [{"user": "s", "password": "s"}]},
        }
        made["system_account"] = "SYS"
    return made


def _tls(random: Random) -> Settings:
    return random.choice(
        (
            _TLS, {**_TLS, "ca_file": "ca.pem", "verify": True}, {"cert_file": "cert.pem"}, {"key_file": "key.pem"},
            {**_TLS, "key_file": "other-key.pem"}, {**_TLS, "key_file": "cert.pem"},
            {**_TLS, "key_file": "missing.pem"},
            {**_TLS, "cert_file": "missing.pem"}, {**_TLS, "cert_file": "text.txt"}, {**_TLS, "ca_file": "missing.pem"},
            {**_TLS, "ca_file": "text.txt"}, {**_TLS, "min_version": "1.1"}, {**_TLS, "min_version": "1.2"},
            {**_TLS, "min_version": "1.3"}, {**_TLS, "min_version": 1.2}, {**_TLS, "min_version": "TLS1.2"},
            {**_TLS, "cipher_suites": ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]}, {**_TLS, "cipher_suites": []},
            {**_TLS, "cipher_suites": ["TLS_RSA_AES"]}, {**_TLS, "curve_preferences": ["CurveP256", "X25519"]},
            {**_TLS, "cipher_suites": ["TLS_RSA_WITH_AES_128_CBC_SHA"]}, {**_TLS, "curve_preferences": ["P256"]},
            {**_TLS, "timeout": 2}, {**_TLS, "timeout": 0.5}, {**_TLS, "timeout": "2s"}, {**_TLS, "timeout": "two"},
            {**_TLS, "verify": "yes"}, {**_TLS, "pinned_certs": ["ab"]}, {**_TLS, "pinned_certs": ["ab" * 32]},
            {**_TLS, "handshake_first": "auto"}, {**_TLS, "handshake_first": "maybe"}, {**_TLS, "insecure": True},
            {**_TLS, "unknown": 1}, {}, {"certs": [dict(_TLS)]}, {"certs": [{"cert_file": "cert.pem"}]},
            {**_TLS, "certs": [dict(_TLS)]}, {"certs": [{**_TLS, "key_file": "other-key.pem"}]},
            {**_TLS, "verify_and_map": True}, {"ca_file": "ca.pem"}, {**_TLS, "verify_cert_and_check_known_urls": True},
        )
    )  # fmt: skip


def _authorization(random: Random) -> Settings:
    user = material().user
    return random.choice(
        (
            {"user": "x", "password": "y"}, {"token": "abc"}, {"user": "x", "password": "y", "token": "abc"},
            {"user": "x", "pwd": "y"}, {"users": [{"user": "x", "password": "y"}]}, {"timeout": 2}, {"timeout": "2s"},
            {"timeout": "two"}, {"users": []}, {"users": [{"password": "y"}]}, {"users": [{"nkey": user}]},
            {"users": [{"nkey": "UABC"}]}, {"users": [{"nkey": user, "user": "x"}]}, {"users": "x"}, {},
            {"users": [{"user": "x"}, {"user": "x"}]}, {"user": "x", "users": [{"user": "z"}]}, {"user": 12},
            {"users": [{"user": "a", "password": "b"}]}, {"user": "x", "permissions": {"publish": "a.b"}},
            {"users": [{"user": "x", "permissions": {"publish": "a..b"}}]}, {"permissions": {"pub": ["a", "b.>"]}},
            {"users": [{"user": "x", "permissions": {"publish": {"allow": "a", "deny": ["b"]}, "sub": "a q"}}]},
            {"users": [{"user": "x", "permissions": {"publish": "a q"}}]}, {"permissions": {"write": "a"}},
            {"users": [{"user": "x", "permissions": {"allow_responses": True}}]}, {"default_permissions": {"sub": "a"}},
            {"users": [{"user": "x", "permissions": {"allow_responses": {"max": 5, "expires": "1m"}}}]},
            {"users": [{"user": "x", "allowed_connection_types": ["STANDARD", "websocket"]}]},
            {"users": [{"user": "x", "allowed_connection_types": ["TCP"]}]}, {"users": [{"user": "x", "role": "y"}]},
            {"users": [{"user": "x", "permissions": {"allow_responses": {"max": "5"}}}]},
            {"users": [{"user": "x", "permissions": {"publish": {"permit": "a"}}}]},
        )
    )  # fmt: skip


def _remote(random: Random) -> Settings:
    account = material().account
    return random.choice(
        (
            {"url": "nats://127.0.0.1:1"}, {"url": "nats://127.0.0.1:1", "account": account}, {"account": "A"},
            {"urls": ["nats://127.0.0.1:1", "nats://127.0.0.1:2"], "account": "A"}, {"url": 5}, {"user": "x"},
            {"url": "nats://127.0.0.1:1", "account": "NONE"}, {"url": "nats://127.0.0.1:1", "compression": "zip"},
            {"urls": ["nats://127.0.0.1:1", "ws://127.0.0.1:2"]}, {"url": "nats://127.0.0.1:1", "hub": "yes"},
            {"url": "nats://127.0.0.1:1", "deny_imports": "a..b"}, {"url": "nats://127.0.0.1:1", "tls": _tls(random)},
        )
    )  # fmt: skip


_COMPRESSION: Final[tuple[object, ...]] = (
    "zip", "s2_fast", "S2_AUTO", "on", True, False, 123, "accept", "gzip", "", "off", "not supported",
    {"mode": "s2_auto"},
    {"mode": "s2_auto", "rtt_thresholds": ["10ms", "50ms", "100ms"]}, {"mode": "auto", "rtts": ["50ms", "10ms"]},
    {"mode": "s2_auto", "rtt_thresholds": ["0s"]}, {"mode": "fast", "rtt_thresholds": [10]}, {"mode": "lz4"},
    {"mode": "s2_auto", "rtt_thresholds": ["1ms", "2ms", "3ms", "4ms", "5ms"]}, {"mod": "s2_fast"}, {},
    {"mode": "s2_auto", "rtt_thresholds": ["0ms", "0ms", "100ms"]},
)  # fmt: skip


def _changes() -> Mapping[str, tuple[object, ...]]:
    """Name settings and values for them; ``None`` removes one, a function draws a value."""
    known = material()
    return {
        "server_name": (None, "a b", "", "x", 12),
        "cluster.name": (None, "", "a b", "other", "c"),
        "cluster": (None, _CLUSTER, {"name": "c"}, {}, "c"),
        "cluster.listen": (None, "127.0.0.1:-1", "127.0.0.1", -1, "x"),
        "cluster.port": (-1, 0, "6222"),
        "cluster.authorization": (_authorization,),
        "cluster.tls": (_tls, {**_TLS, "ca_file": "ca.pem"}),
        "cluster.compression": _COMPRESSION,
        "cluster.write_timeout": ("never", "close", "retry", "default", 5),
        "cluster.pool_size": (-1, 0, 5, "3"),
        "cluster.accounts": (["A"], ["A", "A"], "A", []),
        "cluster.permissions": ({"import": "a", "export": ["b"]}, {"import": {"allow": "a..b"}}, {"other": "a"},
                                {"import": "a", "allow_responses": True}),
        "cluster.routes": (None, ["nats://127.0.0.1:1"], [], "nats://127.0.0.1:1", ["nats://127.0.0.1:x"]),
        "cluster.ping_interval": ("30s", 30, "x"),
        "websocket": (None, {"listen": "127.0.0.1:-1"}, {"listen": "127.0.0.1:-1", "no_tls": True}, {},
                      {"no_tls": True}),
        "websocket.no_tls": (None, False, True, "true"),
        "websocket.tls": (_tls,),
        "websocket.no_auth_user": ("a", "nobody"),
        "websocket.allowed_origins": (["https://a.example"], "http://a.example:80", "a.example", "*", ["ftp://a"]),
        "websocket.authorization": (_authorization,),
        "websocket.jwt_cookie": ("jwt", ""),
        "websocket.headers": ({"X-Own": "a"}, {"Host": "a"}, {"Sec-WebSocket-Key": "a"}, {"X-Own": 5}),
        "websocket.compression": (True, "yes"),
        "tls": (_tls, _tls, _tls),
        "authorization": (_authorization, _authorization, _authorization),
        "accounts": (None, {}, {"B": {}}, {"B": {"users": [{"user": "b", "password": "b"}]}}, ["B", "C"], {"$G": {}},
                     "A", {"B": 5}, {"B": {"user": "x"}}, {"B": {"users": [{"user": "b"}, {"user": "b"}]}}),
        "accounts.A.jetstream": (True, "disabled", "yes", {"max_mem": "1MB"}, {"max_streams": 5}, 5),
        "accounts.A.limits": ({"max_connections": 5}, {"connections": 5}),
        "accounts.A.exports": ([{"stream": "a.>"}], [{"service": "a"}], "a", [{"stream": "a", "service": "b"}]),
        "accounts.A.imports": ([{"stream": {"account": "NONE", "subject": "a"}}], "a"),
        "accounts.A.nkey": (known.account, "ABC"),
        "no_auth_user": ("a", "nobody", ""),
        "operator": (None, "operator.jwt", "missing.jwt", "text.txt", [known.identity.operator_jwt]),
        "system_account": (None, known.identity.symphony.key, known.account, "SYS", "NONE", "A"),
        "resolver": (None, "MEMORY", {"type": "full", "dir": "accounts"}, {"type": "cache", "dir": "accounts"},
                     {"type": "memory"}, {"type": "full", "dir": "text.txt"}, {"type": "full"}),
        "resolver_preload": (None, {known.identity.system.key: known.identity.system.jwt}, {}),
        "trusted_keys": ([known.identity.symphony.key],),
        "resolver_pinned_accounts": ([known.account], "A"),
        "jetstream": (None, True, False, "enabled", {"store_dir": "storage"}, {"enabled": False}),
        "jetstream.domain": ("hub", "a.b", "a b", "*", ""),
        "jetstream.store_dir": ("text.txt", "deep/storage", None),
        "jetstream.max_file": ("10G", "1GB", "x", -1, 0),
        "jetstream.cipher": ("aes", "des"),
        "jetstream.extension_hint": ("no_extend", "extend"),
        "jetstream.limits": ({"max_ack_pending": 5}, {"max_pending": 5}, {"duplicate_window": "2m"}),
        "jetstream.unique_tag": ("az", 5),
        "max_payload": ("1MB", "100MB", "8MB", 1000),
        "max_pending": ("512K", "64MB", "100MB"),
        "lame_duck_duration": ("30s", "5s", "10s", "2m"),
        "lame_duck_grace_period": ("10s", "3m", "1s"),
        "gateway": ({"name": "c", "listen": "127.0.0.1:-1"}, {"name": "g", "listen": "127.0.0.1:-1"}, {"name": "c"},
                    {"listen": "127.0.0.1:-1"}, {"name": "c", "listen": "127.0.0.1:-1", "gateways": [{"name": "d"}]},
                    {"name": "c", "listen": "127.0.0.1:-1", "gateways": [{"name": "d", "url": "nats://127.0.0.1:1"}]},
                    {"name": "c", "listen": "127.0.0.1:-1", "gateways": [{"url": "nats://127.0.0.1:1"}]}, {}),
        "gateway.authorization": (_authorization,),
        "mqtt": ({"listen": "127.0.0.1:-1"}, {"listen": "127.0.0.1:-1", "ack_wait": "-1s"},
                 {"listen": "127.0.0.1:-1", "no_auth_user": "a"}, {"listen": "127.0.0.1:-1", "max_ack_pending": 70000},
                 {"listen": "127.0.0.1:-1", "authorization": {"user": "a"}},
                 {"listen": "127.0.0.1:-1", "tls": dict(_TLS)}),
        "leafnodes": ({"listen": "127.0.0.1:-1"}, {"listen": "127.0.0.1:-1", "authorization": {"account": "A"}},
                      {"listen": "127.0.0.1:-1", "authorization": {"users": [{"user": "l", "account": "A"}]}},
                      {"listen": "127.0.0.1:-1", "authorization": {"account": "NONE"}}, {"compression": "zip"},
                      {"min_version": "2.7.0"}, {"min_version": "2.8.0"}),
        "leafnodes.remotes": (lambda random: [_remote(random)], lambda random: [_remote(random)], "x"),
        "log_file": ("nats.log", "missing/nats.log", "/nonexistent/nats.log"),
        "pid_file": ("nats.pid", "missing/nats.pid"),
        "write_deadline": ("10s", 10, "x"),
        "ping_interval": ("2m", 20),
        "max_connections": ("64K", 100, "x"),
        "server_tags": ("a:b", ["a", "b"], 5),
        "http": ("127.0.0.1:-1", "x"),
        "unknown_key": (1,),
        "default_js_domain": ({"A": "hub"}, {"NONE": "hub"}),
        "default_sentinel": ("x",),
        "no_system_account": (True,),
        "mappings": ({"a": "b"}, {"a..b": "c"}),
    }  # fmt: skip


def make(seed: int) -> str:
    """Make the text of one file."""
    random = Random(seed)
    made = deepcopy(_base(random))
    changes = _changes()
    for key in random.choices(tuple(changes), k=random.choice((0, 1, 1, 1, 1, 2, 2, 3))):
        value = random.choice(changes[key])
        _set(made, key.split("."), value(random) if callable(value) else value)
    return "".join(_lines(made, 0))


def _set(made: Settings, path: list[str], value: object) -> None:
    for name in path[:-1]:
        inner = made.setdefault(name, {})
        if not isinstance(inner, dict):
            return
        made = inner
    if value is None:
        made.pop(path[-1], None)
    else:
        made[path[-1]] = deepcopy(value)


def _lines(made: Settings, depth: int) -> Iterator[str]:
    for key, value in made.items():
        yield f"{'  ' * depth}{key}: {_written(value, depth)}\n"


def _written(value: object, depth: int) -> str:
    if isinstance(value, dict):
        return "{\n" + "".join(_lines(value, depth + 1)) + "  " * depth + "}"
    if isinstance(value, list):
        return "[" + ", ".join(_written(item, depth) for item in value) + "]"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, str) and not (value[:1].isdigit() and value[-1:] in "KMGB"):
        return f'"{value}"'
    return str(value)
