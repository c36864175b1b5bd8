"""The keys of each block of a nats.config, and what kind of value each of them takes (nats-server, opts.go).

A kind is a function that validates a value. It returns ``None`` for a valid one, and otherwise describes what the
server expects.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from itertools import chain
from typing import Final, TypeAlias

from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.config.tree import Array, Map, Scalar, Unknown, Value, one_or_many
from symphony_doctor.formats.nats.jwt import (
    ED25519_ALGORITHMS,
    POST_QUANTUM_ALGORITHMS,
    JwtError,
    decode,
    is_post_quantum,
)
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.server_versions import ACCEPTS_ML_DSA, ACCEPTS_OPTIONAL_CERTIFICATES, Versions

Expectation: TypeAlias = str | None
"""A description of the expected value; ``None`` if the value is valid."""
Kind: TypeAlias = Callable[[Value], Expectation]

_DURATION: Final = lazy_pattern(r"[-+]?(?:0|(?:(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:ns|us|µs|μs|ms|s|m|h))+)")
_PART: Final = lazy_pattern(r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h)")
_SECONDS: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_SIZE: Final = lazy_pattern(r"[-+]?[0-9]+[KMGT]")
_CONNECTION_TYPES: Final = frozenset(
    {"STANDARD", "WEBSOCKET", "LEAFNODE", "LEAFNODE_WS", "MQTT", "MQTT_WS", "IN_PROCESS"}
)
INSECURE_CIPHERS: Final = frozenset(
    {
        "TLS_RSA_WITH_RC4_128_SHA", "TLS_RSA_WITH_3DES_EDE_CBC_SHA", "TLS_RSA_WITH_AES_128_CBC_SHA",
        "TLS_RSA_WITH_AES_256_CBC_SHA", "TLS_RSA_WITH_AES_128_CBC_SHA256", "TLS_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_RSA_WITH_AES_256_GCM_SHA384", "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA", "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
        "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA", "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
        "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    }
)  # fmt: skip
"""Cipher suites that need ``allow_insecure_cipher_suites``."""
_CIPHERS: Final = INSECURE_CIPHERS | {
    "TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
}  # fmt: skip
_CURVES: Final = frozenset(
    {"X25519", "CurveP256", "CurveP384", "CurveP521", "X25519MLKEM768", "SecP256r1MLKEM768", "SecP384r1MLKEM1024"}
)


def duration(text: str) -> float | None:
    """Return the seconds of a Go duration such as ``1m30s``; ``None`` for any other text."""
    if not _DURATION.fullmatch(text):
        return None
    seconds = sum(float(part[1]) * _SECONDS[part[2]] for part in _PART.finditer(text))
    return -seconds if text.startswith("-") else seconds


def scalar(value: Value | None) -> object:
    """Return the Python value of a scalar; ``None`` for a missing or unknown value, a list or a map."""
    return value.value if isinstance(value, Scalar) else None


def _text(value: Value) -> Expectation:
    return None if isinstance(scalar(value), str) else "a string, with quotes if it could be a number"


def _number(value: Value) -> Expectation:
    content = scalar(value)
    return None if isinstance(content, int) and not isinstance(content, bool) else "a whole number without quotes"


def _flag(value: Value) -> Expectation:
    return None if isinstance(scalar(value), bool) else "true or false without quotes"


def _duration(value: Value) -> Expectation:
    content = scalar(value)
    if isinstance(content, str):
        return None if _DURATION.fullmatch(content) else 'a duration such as "2m" or "1.9s"'
    return _number(value) and 'a duration such as "2m"'


def _quoted_duration(value: Value) -> Expectation:
    content = scalar(value)
    is_valid = isinstance(content, str) and _DURATION.fullmatch(content)
    return None if is_valid else 'a duration in quotes such as "2m": without quotes 2m is the number 2000000'


def _size(value: Value) -> Expectation:
    content = scalar(value)
    if isinstance(content, str):
        return None if not content or _SIZE.fullmatch(content) else "a size such as 10G, or in quotes with K, M, G or T"
    return _number(value) and "a size such as 10G"


def _map(value: Value) -> Expectation:
    return None if isinstance(value, Map) else "a map { ... }"


def _texts(value: Value) -> Expectation:
    if isinstance(value, Array):
        return None if all(isinstance(scalar(item), str) for item in value.items) else "only strings in the list"
    return "a list [ ... ] of strings"


def _text_or_texts(value: Value) -> Expectation:
    return _texts(value) if isinstance(value, Array) else _text(value) and "a string or a list of strings"


def _anything(_value: Value) -> Expectation:
    return None


def _listen(value: Value) -> Expectation:
    address = scalar(value)
    is_port = isinstance(address, int) and not isinstance(address, bool)
    is_host_and_port = isinstance(address, str) and re.fullmatch(
        r"(?:\[[^\[\]]*\]|[^:\[\]]*):[-+]?[0-9]{1,18}", address
    )
    return None if is_port or is_host_and_port else "a port, or host:port"


def peer_name(value: Value) -> Expectation:
    """Expect the name of a server, a cluster or a gateway. Only newer servers refuse a space in it."""
    return _text(value)


def routes(value: Value) -> Expectation:
    """Expect the list of a cluster's routes."""
    if not isinstance(value, Array):
        return "a list [ ... ] of routes"
    for item in value.items:
        url = scalar(item)
        if not isinstance(url, str) or not _is_url(url):
            return "routes such as nats-route://host:6222"
    return None


def _is_url(text: str) -> bool:
    """Tell whether Go's url.Parse accepts a text. The server notices a missing scheme or host only when it dials."""
    text = text.strip()
    has_control_or_bad_escape = re.search(r"[\x00-\x1f\x7f]|%(?![0-9A-Fa-f]{2})", text)
    if has_control_or_bad_escape:
        return False
    has_scheme = re.match(r"[A-Za-z][A-Za-z0-9+.-]*:", text)
    if not has_scheme:
        first_segment, _, _ = text.partition("/")
        return ":" not in first_segment
    host = re.match(r"[A-Za-z][A-Za-z0-9+.-]*://(?:[^/?#]*@)?([^/?#]*)", text)
    return host is None or bool(re.fullmatch(r"(?:\[[^\[\]]*\]|[^\[\]: <>\"{}|\\^`]*)(?::[0-9]*)?", host[1]))


def _jetstream(value: Value) -> Expectation:
    content = scalar(value)
    if isinstance(content, bool) or isinstance(value, Map):
        return None
    is_switch_word = isinstance(content, str) and content.lower() in {"enabled", "enable", "disabled", "disable"}
    return None if is_switch_word else "enabled, disabled, true, false or a map { ... }"


def _sync(value: Value) -> Expectation:
    return None if str(scalar(value)).lower() == "always" else _duration(value)


def _resolver(value: Value) -> Expectation:
    text = scalar(value)
    if isinstance(text, str):
        is_memory = re.search(r"mem", text, re.IGNORECASE)
        is_url = re.search(r"url\(\s*\"?[a-z]+://", text, re.IGNORECASE)
        return None if is_memory or is_url else 'MEMORY, URL("...") or a map with type and dir'
    return _map(value) and "MEMORY, URL(...) or a map with type and dir"


def _operator(value: Value) -> Expectation:
    for item in one_or_many(value):
        text = scalar(item)
        # anything else is the path of a file, which this parser does not read
        if isinstance(text, str) and text.startswith("eyJ") and (flaw := _jwt(text, "operator")):
            return flaw
    return _text_or_texts(value)


def account_jwt(value: Value) -> Expectation:
    """Expect the JWT of an account, as resolver_preload holds it."""
    text = scalar(value)
    return _jwt(text if isinstance(text, str) else "", "account")


def _jwt(text: str, kind: str) -> Expectation:
    try:
        jwt = decode(text, kind=kind)
    except JwtError as error:
        return None if is_post_quantum(text) else f"a JWT of kind {kind} ({error.detail})"
    return None if jwt.signature_valid else f"a JWT of kind {kind} with a valid signature"


def _maps(value: Value) -> Expectation:
    if isinstance(value, Array) and all(isinstance(item, Map | Unknown) for item in value.items):
        return None
    return "a list [ ... ] of maps { ... }"


def _one_of(*words: str) -> Kind:
    """Expect one of the given words, case-sensitively."""

    def judge(value: Value) -> Expectation:
        return None if scalar(value) in words else f"{', '.join(words[:-1])} or {words[-1]}"

    return judge


def _each_of(valid_names: frozenset[str], description: str) -> Kind:
    """Expect a list of names that the server knows."""

    def judge(value: Value) -> Expectation:
        if not isinstance(value, Array) or not value.items:
            return f"a list [ ... ] of {description}"
        unknown = [item for item in value.items if not isinstance(item, Unknown) and scalar(item) not in valid_names]
        return f"{description} that the server knows" if unknown else None

    return judge


def _timeout(value: Value) -> Expectation:
    """Expect a number of seconds or a valid duration. Old servers read any string as 1 second."""
    content = scalar(value)
    if isinstance(content, int | float) and not isinstance(content, bool):
        return None
    return None if isinstance(content, str) and _DURATION.fullmatch(content) else 'a number of seconds, or "2s"'


def _handshake_first(value: Value) -> Expectation:
    content = scalar(value)
    if isinstance(content, bool):
        return None
    words = {"true", "on", "false", "off", "auto", "auto_fallback"}
    is_valid_text = isinstance(content, str) and (content.lower() in words or _DURATION.fullmatch(content))
    return None if is_valid_text else "true, false, auto or a duration in quotes"


def _is_optional(value: Value) -> bool:
    return str(scalar(value)).lower() == "optional"


def _verify(value: Value) -> Expectation:
    return None if _is_optional(value) else _flag(value)


def _algorithms(value: Value) -> Expectation:
    names = [str(scalar(item)) for item in one_or_many(value)]
    are_known = all(name in POST_QUANTUM_ALGORITHMS or name.lower() in ED25519_ALGORITHMS for name in names)
    return None if names and are_known else "algorithms such as ed25519-nkey or ML-DSA-44"


def _min_version(value: Value) -> Expectation:
    return None if scalar(value) in {"1.2", "1.3"} else '"1.2" or "1.3" in quotes'


def _compression(value: Value) -> Expectation:
    """Expect a string, a boolean or a map. The server validates the mode only when it starts."""
    if isinstance(value, Map):
        return None
    return None if isinstance(scalar(value), str | bool) else "a mode such as s2_fast, true, false or a map { ... }"


def _durations(value: Value) -> Expectation:
    if isinstance(value, Array):
        texts = [scalar(item) for item in value.items if not isinstance(item, Unknown)]
        if all(isinstance(text, str) and _DURATION.fullmatch(text) for text in texts):
            return None
    return 'a list [ ... ] of durations in quotes such as "10ms"'


def _certificate_digests(value: Value) -> Expectation:
    digests = [scalar(item) for item in value.items] if isinstance(value, Array) else [None]
    if all(isinstance(digest, str) and re.fullmatch("[A-Fa-f0-9]{64}", digest) for digest in digests):
        return None
    return "a list [ ... ] of SHA-256 digests in hexadecimal"


def _cipher(value: Value) -> Expectation:
    return None if str(scalar(value)).lower() in {"aes", "chacha", "chachapoly"} else "aes or chachapoly"


def _is_single_subject(text: object) -> bool:
    parts = text.split(".") if isinstance(text, str) else [""]
    return all(part and not re.search(r"[ \t\n\r\f]", part) for part in parts) and ">" not in parts[:-1]


def is_subject(text: object, *, queue: bool = False) -> bool:
    """Tell whether the server accepts a subject, with a queue group behind it where that is allowed."""
    if _is_single_subject(text):
        return True
    fields = text.split() if queue and isinstance(text, str) else []
    return len(fields) == 2 and all(map(_is_single_subject, fields))  # noqa: PLR2004 - a subject and its queue


def _subjects(value: Value, *, queue: bool, or_map: bool = False) -> Expectation:
    if or_map and isinstance(value, Map):
        return None
    items = value.items if isinstance(value, Array) else (value,)
    if all(isinstance(item, Unknown) or is_subject(scalar(item), queue=queue) for item in items):
        return None
    return "a valid subject, or a list of them"


_publish_subjects: Final = partial(_subjects, queue=False)
_subscribe_subjects: Final = partial(_subjects, queue=True)
_publish_permission: Final = partial(_publish_subjects, or_map=True)
_subscribe_permission: Final = partial(_subscribe_subjects, or_map=True)


def _connection_types(value: Value) -> Expectation:
    if expected := _text_or_texts(value):
        return expected
    names = [str(scalar(item)).upper() for item in one_or_many(value) if not isinstance(item, Unknown)]
    if _CONNECTION_TYPES.issuperset(names):
        return None
    return "STANDARD, WEBSOCKET, LEAFNODE, MQTT or another type of connection"


def _public_key(kind: nkey.NkeyKind) -> Kind:
    """Expect the public key of an nkey."""

    def judge(value: Value) -> Expectation:
        key = scalar(value)
        return None if isinstance(key, str) and nkey.is_public(key, kind) else f"a public nkey ({kind.letter}...)"

    return judge


def _flag_or_map(value: Value) -> Expectation:
    return None if isinstance(value, Map) else _flag(value) and "true, false or a map { ... }"


def _text_or_map(value: Value) -> Expectation:
    return None if isinstance(value, Map) else _text(value) and "a string or a map { ... }"


def _mappings(value: Value) -> Expectation:
    if isinstance(value, Map) and all(entry.referenced or is_subject(entry.key) for entry in value.entries):
        return None
    return "a map { ... } from valid subjects"


def _operator_keys(value: Value) -> Expectation:
    items = value.items if isinstance(value, Array) else (value,)
    keys = [scalar(item) for item in items if not isinstance(item, Unknown)]
    are_valid = all(isinstance(key, str) and nkey.is_public(key, nkey.NkeyKind.OPERATOR) for key in keys)
    return None if are_valid else "public keys of operators"


def _leaf_version(value: Value) -> Expectation:
    match = re.fullmatch(r"v?([0-9]{1,9})\.([0-9]{1,9})\.([0-9]{1,9})(?:-.*)?", str(scalar(value)))
    return None if match and tuple(map(int, match.groups())) >= (2, 8, 0) else "a version from 2.8.0 on"


def _urls(value: Value) -> Expectation:
    urls = map(scalar, one_or_many(value))
    are_valid = all(isinstance(url, str) and _is_url(url) for url in urls)
    return None if are_valid else "a URL such as nats://host:7422, or a list of them"


def _accounts(value: Value) -> Expectation:
    # the server ignores a single string
    return None if isinstance(value, Map) or isinstance(scalar(value), str) else _texts(value) and "a map of accounts"


def _texts_by_name(value: Value) -> Expectation:
    if isinstance(value, Map) and all(isinstance(scalar(entry.value), str) for entry in value.entries):
        return None
    return "a map { ... } of strings"


_WRITE_TIMEOUT: Final = _one_of("default", "close", "retry")

_TLS: Final[Mapping[str, Kind]] = {
    "cert_file": _text, "key_file": _text, "ca_file": _text, "insecure": _flag, "verify": _verify,
    "verify_and_map": _flag, "verify_cert_and_check_known_urls": _flag, "allow_insecure_cipher_suites": _flag,
    "cipher_suites": _each_of(_CIPHERS, "cipher suites"), "curve_preferences": _each_of(_CURVES, "curves"),
    "timeout": _timeout, "connection_rate_limit": _number,
    "pinned_certs": _certificate_digests, "cert_store": _text, "cert_match_by": _text, "cert_match": _text,
    "ca_certs_match": _text_or_texts, "handshake_first": _handshake_first, "first": _handshake_first,
    "immediate": _handshake_first, "cert_match_skip_invalid": _flag, "ocsp_peer": _flag_or_map, "certs": _maps,
    "certificates": _maps, "min_version": _min_version,
}  # fmt: skip

_CLUSTER: Final[Mapping[str, Kind]] = {
    "name": peer_name, "listen": _listen, "port": _number, "host": _text, "net": _text,
    "authorization": _map, "routes": routes, "tls": _map, "cluster_advertise": _text, "advertise": _text,
    "no_advertise": _flag, "connect_retries": _number, "connect_backoff": _flag, "permissions": _map,
    "pool_size": _number, "accounts": _text_or_texts, "compression": _compression, "ping_interval": _duration,
    "ping_max": _number, "write_deadline": _duration, "write_timeout": _WRITE_TIMEOUT,
}  # fmt: skip

_JETSTREAM: Final[Mapping[str, Kind]] = {
    "strict": _flag, "store": _text, "store_dir": _text, "storedir": _text, "sync": _sync, "sync_interval": _sync,
    "max_memory_store": _size, "max_mem_store": _size, "max_mem": _size, "max_file_store": _size,
    "max_file": _size, "domain": _text, "enable": _flag, "enabled": _flag, "key": _text, "ek": _text,
    "encryption_key": _text, "prev_key": _text, "prev_ek": _text, "prev_encryption_key": _text, "cipher": _cipher,
    "extension_hint": _text, "limits": _map, "tpm": _map, "unique_tag": _text, "max_outstanding_catchup": _size,
    "max_buffered_size": _size, "max_buffered_msgs": _number, "request_queue_limit": _number,
    "info_queue_limit": _number, "meta_compact": _number, "meta_compact_size": _size, "meta_compact_sync": _flag,
    "max_concurrent_io": _number,
}  # fmt: skip

_WEBSOCKET: Final[Mapping[str, Kind]] = {
    "listen": _listen, "port": _number, "host": _text, "net": _text, "advertise": _text, "no_tls": _flag,
    "tls": _map, "same_origin": _flag, "allowed_origins": _text_or_texts, "allowed_origin": _text_or_texts,
    "allow_origins": _text_or_texts, "allow_origin": _text_or_texts, "origins": _text_or_texts,
    "origin": _text_or_texts, "handshake_timeout": _duration, "compress": _flag, "compression": _flag,
    "authorization": _map, "authentication": _map, "jwt_cookie": _text, "user_cookie": _text,
    "pass_cookie": _text, "token_cookie": _text, "no_auth_user": _text, "headers": _texts_by_name,
    "ping_interval": _duration,
}  # fmt: skip

# the resolver's inner keys are matched as they are written, and unknown ones are ignored
RESOLVER: Final[Mapping[str, Kind]] = {
    "dir": _text, "type": _text, "allow_delete": _flag, "hard_delete": _flag, "limit": _number,
    "ttl": _quoted_duration, "interval": _quoted_duration, "timeout": _quoted_duration,
}  # fmt: skip

TOP: Final[Mapping[str, Kind]] = {
    "listen": _listen, "client_advertise": _text, "port": _number, "server_name": peer_name,
    "host": _text, "net": _text, "debug": _flag, "trace": _flag, "trace_verbose": _flag, "trace_headers": _flag,
    "logtime": _flag, "logtime_utc": _flag, "mappings": _mappings, "maps": _mappings, "disable_sublist_cache": _flag,
    "no_sublist_cache": _flag, "accounts": _accounts, "default_sentinel": _text, "authorization": _map,
    "http": _listen, "https": _listen, "http_port": _number, "monitor_port": _number, "https_port": _number,
    "http_base_path": _text, "cluster": _map, "gateway": _map, "leaf": _map, "leafnodes": _map,
    "store_dir": _text, "storedir": _text, "jetstream": _jetstream, "logfile": _text, "log_file": _text,
    "logfile_size_limit": _number, "log_size_limit": _number, "logfile_max_num": _number,
    "log_max_num": _number, "syslog": _flag, "remote_syslog": _text, "pidfile": _text, "pid_file": _text,
    "ports_file_dir": _text, "prof_port": _number, "prof_block_rate": _number, "max_control_line": _number,
    "max_payload": _number, "max_pending": _number, "proxy_protocol": _flag, "max_connections": _number,
    "max_conn": _number, "max_traced_msg_len": _number, "max_subscriptions": _number, "max_subs": _number,
    "max_sub_tokens": _number, "max_subscription_tokens": _number, "ping_interval": _duration,
    "ping_max": _number, "tls": _map, "ocsp": _anything, "allow_non_tls": _flag, "write_deadline": _duration,
    "write_timeout": _WRITE_TIMEOUT, "lame_duck_duration": _duration, "lame_duck_grace_period": _duration,
    "operator": _operator, "operators": _operator, "roots": _operator, "root": _operator,
    "root_operators": _operator, "root_operator": _operator, "resolver": _resolver,
    "account_resolver": _resolver, "accounts_resolver": _resolver, "resolver_tls": _map,
    "resolver_preload": _map, "resolver_pinned_accounts": _text_or_texts, "no_auth_user": _text,
    "system_account": _text, "system": _text, "no_system_account": _flag, "no_system": _flag,
    "no_sys_acc": _flag, "no_header_support": _flag, "trusted": _operator_keys, "trusted_keys": _operator_keys,
    "connect_error_reports": _number, "reconnect_error_reports": _number, "websocket": _map, "ws": _map,
    "mqtt": _map, "server_tags": _text_or_texts, "server_metadata": _texts_by_name, "feature_flags": _map,
    "default_js_domain": _map, "ocsp_cache": _anything, "no_fast_producer_stall": _flag,
    "max_closed_clients": _number, "proxies": _map, "max_connect_line": _number, "allowed_algorithms": _algorithms,
}  # fmt: skip

_PERMISSIONS: Final[Mapping[str, Kind]] = {
    "pub": _publish_permission, "publish": _publish_permission, "import": _publish_permission,
    "sub": _subscribe_permission, "subscribe": _subscribe_permission, "export": _subscribe_permission,
    "publish_allow_responses": _flag_or_map, "allow_responses": _flag_or_map,
}  # fmt: skip

_AUTHORIZATION: Final[Mapping[str, Kind]] = {
    "user": _text, "username": _text, "pass": _text, "password": _text, "token": _text, "timeout": _timeout,
    "users": _maps, "default_permission": _map, "default_permissions": _map, "permissions": _map,
    "auth_callout": _map, "auth_hook": _map, "proxy_required": _flag,
}  # fmt: skip

_LOGIN: Final[Mapping[str, Kind]] = {
    "user": _text, "username": _text, "pass": _text, "password": _text, "token": _text, "timeout": _anything,
}  # fmt: skip

_LEAF_AUTHORIZATION: Final[Mapping[str, Kind]] = {
    "user": _text, "username": _text, "pass": _text, "password": _text, "nkey": _public_key(nkey.NkeyKind.USER),
    "timeout": _timeout, "users": _maps, "account": _text, "proxy_required": _flag,
}  # fmt: skip

_USER: Final[Mapping[str, Kind]] = {
    "nkey": _text, "user": _text, "username": _text, "pass": _text, "password": _text, "permission": _map,
    "permissions": _map, "authorization": _map, "allowed_connection_types": _connection_types,
    "connection_types": _connection_types, "clients": _connection_types, "proxy_required": _flag,
}  # fmt: skip

_GATEWAY: Final[Mapping[str, Kind]] = {
    "name": peer_name, "listen": _listen, "port": _number, "host": _text, "net": _text,
    "authorization": _map, "tls": _map, "advertise": _text, "connect_retries": _number, "connect_backoff": _flag,
    "gateways": _maps, "reject_unknown": _flag, "reject_unknown_cluster": _flag, "write_deadline": _duration,
    "write_timeout": _WRITE_TIMEOUT, "ping_interval": _duration, "ping_max": _number,
}  # fmt: skip

_LEAFNODES: Final[Mapping[str, Kind]] = {
    "listen": _listen, "port": _number, "host": _text, "net": _text, "authorization": _map, "remotes": _maps,
    "reconnect": _duration, "reconnect_delay": _duration, "reconnect_interval": _duration, "dial_timeout": _duration,
    "tls": _map, "leafnode_advertise": _text, "advertise": _text, "no_advertise": _flag, "min_version": _leaf_version,
    "minimum_version": _leaf_version, "compression": _compression, "isolate_leafnode_interest": _flag, "isolate": _flag,
    "write_deadline": _duration, "write_timeout": _WRITE_TIMEOUT, "ping_interval": _duration, "ping_max": _number,
}  # fmt: skip

_REMOTE: Final[Mapping[str, Kind]] = {
    "no_randomize": _flag, "dont_randomize": _flag, "url": _urls, "urls": _urls, "account": _text, "local": _text,
    "creds": _text, "credentials": _text, "nkey": _text, "seed": _text, "tls": _map, "hub": _flag,
    "deny_imports": _publish_subjects, "deny_import": _publish_subjects, "deny_exports": _publish_subjects,
    "deny_export": _publish_subjects, "ws_compress": _flag, "ws_compression": _flag, "websocket_compress": _flag,
    "websocket_compression": _flag, "ws_no_masking": _flag, "websocket_no_masking": _flag,
    "jetstream_cluster_migrate": _flag_or_map, "js_cluster_migrate": _flag_or_map, "isolate_leafnode_interest": _flag,
    "isolate": _flag, "request_isolation": _flag, "compression": _compression, "first_info_timeout": _duration,
    "dial_timeout": _duration, "disabled": _flag, "proxy": _map, "ignore_discovered_servers": _flag,
}  # fmt: skip

_MQTT: Final[Mapping[str, Kind]] = {
    "listen": _listen, "port": _number, "host": _text, "net": _text, "tls": _map, "authorization": _map,
    "authentication": _map, "no_auth_user": _text, "ack_wait": _duration, "ackwait": _duration,
    "js_api_timeout": _duration, "api_timeout": _duration, "max_ack_pending": _number, "max_pending": _number,
    "max_inflight": _number, "js_domain": _text, "stream_replicas": _number, "consumer_replicas": _number,
    "consumer_memory_storage": _flag, "consumer_inactive_threshold": _duration, "consumer_auto_cleanup": _duration,
    "reject_qos2_publish": _flag, "downgrade_qos2_subscribe": _flag,
}  # fmt: skip

ACCOUNT: Final[Mapping[str, Kind]] = {
    "nkey": _public_key(nkey.NkeyKind.ACCOUNT), "imports": _maps, "exports": _maps, "jetstream": _jetstream,
    "users": _maps,
    "default_permissions": _map, "mappings": _mappings, "maps": _mappings, "limits": _map, "msg_trace": _text_or_map,
    "trace_dest": _text_or_map,
}  # fmt: skip

BLOCKS: Final[Mapping[str, Mapping[str, Kind]]] = {
    "cluster": _CLUSTER, "jetstream": _JETSTREAM, "websocket": _WEBSOCKET, "ws": _WEBSOCKET, "tls": _TLS,
    "gateway": _GATEWAY, "leaf": _LEAFNODES, "leafnodes": _LEAFNODES, "mqtt": _MQTT, "authorization": _AUTHORIZATION,
    "resolver_tls": _TLS,
}  # fmt: skip
"""Blocks at the top level, by name."""

_SUBJECTS: Final[Mapping[str, Kind]] = {"allow": _publish_subjects, "deny": _publish_subjects}
_SUBJECTS_AND_QUEUES: Final[Mapping[str, Kind]] = {"allow": _subscribe_subjects, "deny": _subscribe_subjects}
_RESPONSES: Final[Mapping[str, Kind]] = {
    "max": _number, "max_msgs": _number, "max_messages": _number, "max_responses": _number,
    "expires": _quoted_duration, "expiration": _quoted_duration, "ttl": _quoted_duration,
}  # fmt: skip

_LIMITS: Final[Mapping[str, Kind]] = {
    "max_ack_pending": _number, "max_ha_assets": _number, "max_request_batch": _number,
    "duplicate_window": _quoted_duration, "batch": _map, "default_max_consumers": _number,
}  # fmt: skip

_ACCOUNT_LIMITS: Final[Mapping[str, Kind]] = {
    "max_connections": _number, "max_conn": _number, "max_subscriptions": _number, "max_subs": _number,
    "max_payload": _number, "max_pay": _number, "max_leafnodes": _number, "max_leafs": _number,
}  # fmt: skip

_COMPRESSION: Final[Mapping[str, Kind]] = {
    "mode": _text, "rtt_thresholds": _durations, "thresholds": _durations, "rtts": _durations, "rtt": _durations,
}  # fmt: skip

_INNER: Final[tuple[tuple[Mapping[str, Kind], Mapping[str, Mapping[str, Kind]]], ...]] = (
    (_CLUSTER, {"tls": _TLS, "authorization": _AUTHORIZATION, "permissions": _PERMISSIONS,
                   "compression": _COMPRESSION}),
    (_GATEWAY, {"tls": _TLS, "authorization": _AUTHORIZATION,
                   "gateways": {"name": _text, "tls": _map, "url": _urls, "urls": _urls}}),
    (_LEAFNODES, {"tls": _TLS, "authorization": _LEAF_AUTHORIZATION, "remotes": _REMOTE}),
    (_REMOTE, {"tls": _TLS}),
    (_WEBSOCKET, {"tls": _TLS, "authorization": _LOGIN, "authentication": _LOGIN}),
    (_MQTT, {"tls": _TLS, "authorization": _LOGIN, "authentication": _LOGIN}),
    (_AUTHORIZATION, {"users": _USER, "permissions": _PERMISSIONS, "default_permission": _PERMISSIONS,
                         "default_permissions": _PERMISSIONS}),
    (_USER, {"permission": _PERMISSIONS, "permissions": _PERMISSIONS, "authorization": _PERMISSIONS}),
    (_PERMISSIONS, {**dict.fromkeys(("pub", "publish", "import"), _SUBJECTS),
                       **dict.fromkeys(("sub", "subscribe", "export"), _SUBJECTS_AND_QUEUES),
                       **dict.fromkeys(("publish_allow_responses", "allow_responses"), _RESPONSES)}),
    (_JETSTREAM, {"limits": _LIMITS}),
    (ACCOUNT, {"limits": _ACCOUNT_LIMITS, "users": _USER, "default_permissions": _PERMISSIONS}),
    (_TLS, {"certs": {"cert_file": _text, "key_file": _text}, "certificates": {"cert_file": _text, "key_file": _text}}),
)  # fmt: skip
"""Blocks inside others, by the table of the outer one: ``authorization`` is not the same everywhere."""


def block_of(outer: Mapping[str, Kind], name: str) -> Mapping[str, Kind] | None:
    """Return the known keys of a block, or of each map in a list; ``None`` if they are not validated."""
    if outer is TOP:
        return BLOCKS.get(name)
    for table, inner_blocks in _INNER:
        if table is outer:
            return inner_blocks.get(name)
    return None


def accepting_versions(block: Mapping[str, Kind], name: str, value: Value) -> Versions | None:
    """Return the versions that accept a valid setting of a block, if only the latest releases do."""
    if block is TOP and name in {"max_connect_line", "allowed_algorithms"}:
        return ACCEPTS_ML_DSA
    is_ping_of_link = (block is _GATEWAY or block is _LEAFNODES) and name in {"ping_interval", "ping_max"}
    is_optional_certificate = block is _TLS and name == "verify" and _is_optional(value)
    return ACCEPTS_OPTIONAL_CERTIFICATES if is_ping_of_link or is_optional_certificate else None


RESOLVERS: Final = frozenset({"resolver", "account_resolver", "accounts_resolver"})
DURATIONS: Final = frozenset({_duration, _sync})
_OPTIONS_AND_KINDS: Final = tuple(chain.from_iterable(block.items() for block in (TOP, *BLOCKS.values())))
DURATION_KEYS: Final = frozenset(key for key, kind in _OPTIONS_AND_KINDS if kind in DURATIONS)
