"""Settings of a parsed nats.config: the values that checks compare, under the names the server knows.

Aliases, defaults and units are the server's (opts.go); a value of the wrong type reads as not set, since
``config.options`` reports it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import TypeVar

from msgspec.structs import replace

from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT, route_address
from symphony_doctor.formats.nats.config import Array, Map, Scalar, Unknown, Value, pitfalls, without_variables
from symphony_doctor.formats.nats.config.known_values import LOGIN, OPTIONS
from symphony_doctor.formats.nats.config.option_kinds import duration
from symphony_doctor.formats.secrets.harmless import Block, Rule, Shape, is_key_name
from symphony_doctor.model.certificate import CertificateFile, Port
from symphony_doctor.model.configuration import (
    ClusterBlock,
    ConfigPitfall,
    ConfigProblem,
    JetStreamBlock,
    Listen,
    MonitoringListen,
    NatsConfig,
    ResolverBlock,
    RouteAddress,
    Setting,
    UnknownSetting,
)
from symphony_doctor.model.identity import Flaw, Located, Preloaded, Token

T = TypeVar("T", str, int, bool)

ReadToken = Callable[[str], Token | Flaw]
Show = Callable[[tuple[str, ...], str, Rule], tuple[str, bool]]
"""Takes a key path, a value and its allowlist rule. Returns the text to display, and whether it is masked."""

_SIZE = re.compile(r"([0-9]{1,19})([KMGT]?)", re.IGNORECASE)
_MAX_DIGITS = 20
_KEY = re.compile(r"[A-Z2-7]{56}")

_ALIASES = {
    "net": "host", "ws": "websocket", "system": "system_account", "log_file": "logfile", "pidfile": "pid_file",
    "monitor_port": "http_port", "leaf": "leafnodes", "leafnode": "leafnodes", "root": "operator",
    "roots": "operator", "operators": "operator", "root_operator": "operator", "root_operators": "operator",
    "account_resolver": "resolver", "accounts_resolver": "resolver", "storedir": "store_dir", "store": "store_dir",
    "max_memory_store": "max_mem", "max_mem_store": "max_mem", "max_file_store": "max_file", "enable": "enabled",
    "ek": "key", "encryption_key": "key", "prev_ek": "prev_key", "prev_encryption_key": "prev_key",
}  # fmt: skip
"""Aliases of options with their canonical names, for comparing configurations."""

_DURATIONS = frozenset(
    {
        "interval", "timeout", "ttl", "ping_interval", "write_deadline", "sync", "sync_interval",
        "lame_duck_duration", "lame_duck_grace_period", "handshake_timeout",
    }
)  # fmt: skip
"""Keys whose value is a duration: a number of seconds, or a text such as ``2m``."""


def _without_mark(config: Map) -> Map:
    """Strip a byte order mark from the first key, so that the setting does not appear to be missing too."""
    if not config.entries or not config.entries[0].key.startswith("\ufeff"):
        return config
    first, *others = config.entries
    return replace(config, entries=(replace(first, key=first.key.removeprefix("\ufeff")), *others))


def nats_settings(
    config: Map,
    path: str,
    read_token: ReadToken,
    read_operator_file: ReadToken,
    show: Show,
    problems: tuple[ConfigProblem, ...] = (),
) -> NatsConfig:
    """Return what ``config`` sets.

    ``read_operator_file`` is given the value of ``operator`` where that is a path and no JWT.
    """
    config = _without_mark(config)
    websocket = _map(config, "websocket", "ws")
    return NatsConfig(
        path=path,
        server_name=_located(config, str, "server_name"),
        client=_listen(config, DEFAULT_CLIENT_PORT),
        websocket=_listen(websocket, None) if websocket else None,
        cluster=_cluster(config),
        jetstream=_jetstream(config),
        resolver=_resolver(config),
        operators=tuple(_operators(config, read_token, read_operator_file)),
        system_account=_system_account(config),
        preload=tuple(_preload(config, read_token)),
        has_client_tls=_is_known(config.get("tls")),
        log_file=_located(config, str, "log_file", "logfile"),
        settings=tuple(_flatten(without_variables(config), (), OPTIONS, show)),
        problems=problems,
        has_websocket_tls=websocket is not None and _is_known(websocket.get("tls")),
        certificate_files=tuple(_certificate_files(config)),
        pitfalls=tuple(
            ConfigPitfall(".".join(_path(each.path)), str(each.position), each.written, each.read, each.advice)
            for each in pitfalls(config)
        ),
        unknown=tuple(_unknown(without_variables(config), ())),
        monitoring=_monitoring(config),
    )


def _monitoring(config: Map) -> MonitoringListen | None:
    """Return the monitoring port. Without a host of its own, it listens on that of the client port (opts.go)."""
    base = _located(config, str, "http_base_path")
    client = _listen(config, DEFAULT_CLIENT_PORT)
    for name in ("http", "http_port", "monitor_port", "https", "https_port"):
        value = config.get(name)
        host, _, port = str(value.value if isinstance(value, Scalar) else "").rpartition(":")
        if port.isascii() and port.isdigit() and len(port) < _MAX_DIGITS and int(port):
            own = _specific(host.strip("[]")) if host or client is None else client.host
            return MonitoringListen(own, int(port), name.startswith("https"), base.value if base else "")
    return None


def _is_known(value: Value | None) -> bool:
    return value is not None and not isinstance(value, Unknown)


def _unknown(value: Value, path: tuple[str, ...]) -> Iterator[UnknownSetting]:
    """Yield every setting that is unknown, and every block of which a part is in a file that could not be read."""
    if isinstance(value, Unknown):
        yield UnknownSetting(path, value.source, str(value.position))
    elif isinstance(value, Array):
        for item in value.items:
            yield from _unknown(item, path)
    elif isinstance(value, Map):
        last = {canonical_key(entry.key): entry for entry in value.entries}
        if value.unread is not None:
            yield UnknownSetting(path, value.unread.source, str(value.unread.position), tuple(sorted(last)))
        for key, entry in last.items():
            yield from _unknown(entry.value, (*path, key if is_key_name(key) else "(a key)"))


def _certificate_files(config: Map) -> Iterator[CertificateFile]:
    blocks = (
        (Port.CLIENT, config),
        (Port.ROUTE, _map(config, "cluster")),
        (Port.WEBSOCKET, _map(config, "websocket", "ws")),
    )
    for port, block in blocks:
        tls = _map(block, "tls") if block else None
        certificate = _located(tls, str, "cert_file") if tls else None
        if tls is not None and certificate is not None:
            key = _located(tls, str, "key_file")
            holds_key = key is not None and key.value == certificate.value
            is_verified = tls.get("insecure") is None
            authorities = _located(tls, str, "ca_file") if is_verified else None
            verifies = _located(tls, bool, "verify", "verify_and_map")
            yield CertificateFile(
                port,
                certificate.value,
                certificate.where,
                holds_key,
                authorities.value if authorities else "",
                key.value if key and verifies and verifies.value else "",
            )


def _map(config: Map, *names: str) -> Map | None:
    value = config.get(*names)
    return value if isinstance(value, Map) else None


def _located(config: Map, kind: type[T], *names: str) -> Located[T] | None:
    value = config.get(*names)
    if isinstance(value, Scalar) and isinstance(value.value, kind):
        return Located(value.value, str(value.position))
    return None


def _system_account(config: Map) -> Located[str] | None:
    """Return system_account, unless it is empty: the server then takes it from the operator JWT."""
    account = _located(config, str, "system_account", "system")
    return account if account is not None and account.value else None


def _listen(config: Map, default_port: int | None) -> Listen | None:
    if any(isinstance(config.get(*names), Unknown) for names in (("host", "net"), ("port",), ("listen",))):
        return None
    host = _located(config, str, "host", "net")
    port = given.value if (given := _located(config, int, "port")) else None
    where = str(config.position)
    listen = config.get("listen")
    if isinstance(listen, Scalar):
        where = str(listen.position)
        if isinstance(listen.value, int):
            port = listen.value
        elif isinstance(listen.value, str):
            name, _, number = listen.value.rpartition(":")
            host = Located(name.strip("[]"), where)
            # Python refuses to read a number with thousands of digits
            port = int(number) if number.isascii() and number.isdigit() and len(number) < _MAX_DIGITS else None
    chosen = port if port is not None else default_port
    if chosen is None:
        return None
    return Listen(_specific(host.value if host else None), chosen, where)


def _specific(host: str | None) -> str | None:
    """Return the host, or ``None`` if it means all interfaces."""
    return None if host in {None, "", "0.0.0.0", "::", "*"} else host  # noqa: S104 - compared, not bound


def _cluster(config: Map) -> ClusterBlock | None:
    cluster = _map(config, "cluster")
    if cluster is None:
        return None
    return ClusterBlock(
        name=_located(cluster, str, "name"),
        listen=_listen(cluster, None),
        advertise=_located(cluster, str, "cluster_advertise", "advertise"),
        routes=tuple(_routes(cluster)),
        has_tls=_is_known(cluster.get("tls")),
        where=str(cluster.position),
    )


def _routes(cluster: Map) -> Iterator[RouteAddress]:
    routes = cluster.get("routes")
    for route in routes.items if isinstance(routes, Array) else ():
        if isinstance(route, Scalar) and isinstance(route.value, str):
            address = route_address(route.value)
            if address is not None:
                yield RouteAddress(*address, str(route.position))


def _jetstream(config: Map) -> JetStreamBlock | None:
    value = config.get("jetstream")
    if isinstance(value, Scalar):
        enabled = value.value is True or str(value.value).lower() in {"enabled", "enable"}
        store = _located(config, str, "store_dir", "storedir")
        return JetStreamBlock(enabled, _unless_empty(store), None, None, str(value.position))
    if not isinstance(value, Map):
        return None
    flag = value.get("enabled", "enable")
    store = _located(value, str, "store_dir", "storedir", "store") or _located(config, str, "store_dir", "storedir")
    return JetStreamBlock(
        enabled=not (isinstance(flag, Scalar) and flag.value is False),
        store_dir=_unless_empty(store),
        max_memory=_size(value, "max_memory_store", "max_mem_store", "max_mem"),
        max_file=_size(value, "max_file_store", "max_file"),
        where=str(value.position),
    )


def _unless_empty(store_dir: Located[str] | None) -> Located[str] | None:
    """Return ``None`` for an empty store_dir. The server uses its temporary directory then, not the root directory."""
    return store_dir if store_dir is not None and store_dir.value else None


def _size(config: Map, *names: str) -> int | None:
    value = config.get(*names)
    if not isinstance(value, Scalar):
        return None
    if isinstance(value.value, int) and not isinstance(value.value, bool):
        return value.value
    match = _SIZE.fullmatch(str(value.value))
    return int(match[1]) * 1024 ** " KMGT".index(match[2].upper() or " ") if match else None


def _resolver(config: Map) -> ResolverBlock | None:
    value = config.get("resolver", "account_resolver", "accounts_resolver")
    if isinstance(value, Scalar):
        # a URL or the word MEMORY: no directory
        kind = "url" if "(" in str(value.value) else str(value.value).lower()
        return ResolverBlock(kind, None, None, str(value.position))
    if not isinstance(value, Map):
        return None
    # inner keys of the resolver are matched in lower case only
    kind_value = value.get("type", fold_case=False)
    interval = value.get("interval", fold_case=False)
    directory = value.get("dir", fold_case=False)
    return ResolverBlock(
        kind=str(kind_value.value).lower() if isinstance(kind_value, Scalar) else "",
        directory=Located(str(directory.value), str(directory.position)) if isinstance(directory, Scalar) else None,
        interval=duration(interval.value) if isinstance(interval, Scalar) and isinstance(interval.value, str) else None,
        where=str(value.position),
    )


def _operators(config: Map, read_token: ReadToken, read_operator_file: ReadToken) -> Iterator[Located[Token | Flaw]]:
    value = config.get("operator", "operators", "root", "roots", "root_operator", "root_operators")
    for item in value.items if isinstance(value, Array) else (value,):
        if isinstance(item, Scalar):
            text = str(item.value)
            token = read_token(text) if text.startswith("eyJ") else read_operator_file(text)
            yield Located(token, str(item.position))


def _preload(config: Map, read_token: ReadToken) -> Iterator[Preloaded]:
    preload = _map(config, "resolver_preload")
    entries = {entry.key: entry for entry in preload.entries} if preload else {}
    for key, entry in entries.items():
        if isinstance(entry.value, Unknown):
            continue
        text = str(entry.value.value) if isinstance(entry.value, Scalar) else ""
        yield Preloaded(key, read_token(text), str(entry.position))


def _flatten(value: Value, path: tuple[str, ...], rule: Rule, show: Show) -> Iterator[Setting]:
    if isinstance(value, Map):
        last = {canonical_key(entry.key): entry for entry in value.entries}
        for key, entry in sorted(last.items()):
            inside = rule.inside(entry.key) if isinstance(rule, Block) else None
            name = key if _is_shown(entry.key, rule) else show((), key, Shape.NAME if inside is not None else None)[0]
            yield from _flatten(entry.value, (*path, name), inside, show)
    elif isinstance(value, Array):
        for index, item in enumerate(value.items):
            yield from _flatten(item, (*path, str(index)), rule, show)
    elif isinstance(value, Scalar):
        text = _spelled(path[-1], value.value)
        shown, secret = show(path, text, rule)
        yield Setting(path, shown, str(value.position), secret)


def _is_shown(key: str, rule: Rule) -> bool:
    """Tell whether a key is an option name. In an unknown block, it could be a user name or a password."""
    if not isinstance(rule, Block):
        return key.lower() in LOGIN
    return key.lower() in rule.known or (rule.each is None and is_key_name(key))


def _spelled(key: str, value: object) -> str:
    """Normalise a value, so that equal values have the same text."""
    if isinstance(value, bool):
        return str(value).lower()
    if key in _DURATIONS:
        seconds = duration(value) if isinstance(value, str) else value if isinstance(value, int | float) else None
        return f"{seconds:g}s" if seconds is not None else str(value)
    return str(value)


def _path(path: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(canonical_key(key) for key in path)


def canonical_key(key: str) -> str:
    """Return the one name for all spellings of an option."""
    return key if _KEY.fullmatch(key) else _ALIASES.get(key.lower(), key.lower())
