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
from symphony_doctor.formats.nats.config.option_kinds import duration, scalar
from symphony_doctor.formats.nats.config.tree import list_items, one_or_many
from symphony_doctor.formats.secrets.harmless import Rule, SettingGroup, Shape, is_key_name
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


def _without_byte_order_mark(config: Map) -> Map:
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
    """Convert the parsed nats.config at ``path`` to the model that the checks read.

    ``read_token`` decodes a JWT. ``read_operator_file`` does so for a value of ``operator`` that is a path. ``show``
    masks the values that may not be shown. ``problems`` are the results of the file's validation.
    """
    config = _without_byte_order_mark(config)
    options = without_variables(config)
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
        settings=tuple(_flatten(options, (), OPTIONS, show)),
        problems=problems,
        has_websocket_tls=websocket is not None and _is_known(websocket.get("tls")),
        certificate_files=tuple(_certificate_files(config)),
        pitfalls=tuple(_pitfalls(config)),
        unknown=tuple(_unknown_settings(options, ())),
        monitoring=_monitoring(config),
    )


def _pitfalls(config: Map) -> Iterator[ConfigPitfall]:
    for pitfall in pitfalls(config):
        key = ".".join(map(canonical_key, pitfall.path))
        yield ConfigPitfall(key, str(pitfall.position), pitfall.written, pitfall.read, pitfall.advice)


def _monitoring(config: Map) -> MonitoringListen | None:
    """Return where the monitoring endpoint listens; ``None`` if it is off.

    Without a host of its own, it listens on that of the client port (opts.go).
    """
    base_setting = _located(config, str, "http_base_path")
    base_path = base_setting.value if base_setting else ""
    client = _listen(config, DEFAULT_CLIENT_PORT)
    for name in ("http", "http_port", "monitor_port", "https", "https_port"):
        value = config.get(name)
        # the value is PORT or HOST:PORT; the first setting with a port counts
        address = str(value.value) if isinstance(value, Scalar) else ""
        written_host, _, written_port = address.rpartition(":")
        port = _port_number(written_port)
        if port:
            host = _specific_host(written_host.strip("[]")) if written_host or client is None else client.host
            return MonitoringListen(host, port, name.startswith("https"), base_path)
    return None


def _port_number(text: str) -> int | None:
    # Python refuses to read a number with thousands of digits
    return int(text) if text.isascii() and text.isdigit() and len(text) < _MAX_DIGITS else None


def _is_known(value: Value | None) -> bool:
    return value is not None and not isinstance(value, Unknown)


def _unknown_settings(value: Value, path: tuple[str, ...]) -> Iterator[UnknownSetting]:
    """Yield every setting that is unknown, and every block of which a part is in a file that could not be read."""
    if isinstance(value, Unknown):
        yield UnknownSetting(path, value.source, str(value.position))
    elif isinstance(value, Array):
        for item in value.items:
            yield from _unknown_settings(item, path)
    elif isinstance(value, Map):
        last_entries = {canonical_key(entry.key): entry for entry in value.entries}
        if value.unread is not None:
            yield UnknownSetting(path, value.unread.source, str(value.unread.position), tuple(sorted(last_entries)))
        for key, entry in last_entries.items():
            yield from _unknown_settings(entry.value, (*path, key if is_key_name(key) else "(a key)"))


def _certificate_files(config: Map) -> Iterator[CertificateFile]:
    """Yield the certificate of the client port, the route port and the WebSocket port, where they have one."""
    blocks = (
        (Port.CLIENT, config),
        (Port.ROUTE, _map(config, "cluster")),
        (Port.WEBSOCKET, _map(config, "websocket", "ws")),
    )
    for port, block in blocks:
        tls = _map(block, "tls") if block else None
        certificate = _located(tls, str, "cert_file") if tls else None
        if tls is not None and certificate is not None:
            yield _certificate_file(port, certificate, tls)


def _certificate_file(port: Port, certificate: Located[str], tls: Map) -> CertificateFile:
    """Describe a port's certificate, with the CA file and the key file of its ``tls`` block.

    The CA file is omitted if ``insecure`` is set. The key file is given only if the port asks for client certificates.
    """
    key_file = _located(tls, str, "key_file")
    contains_key = key_file is not None and key_file.value == certificate.value
    ca_file = _located(tls, str, "ca_file") if tls.get("insecure") is None else None
    verify = _located(tls, bool, "verify", "verify_and_map")
    asks_for_certificates = verify is not None and verify.value
    ca_path = ca_file.value if ca_file else ""
    key_path = key_file.value if key_file and asks_for_certificates else ""
    return CertificateFile(port, certificate.value, certificate.where, contains_key, ca_path, key_path)


def _map(config: Map, *names: str) -> Map | None:
    value = config.get(*names)
    return value if isinstance(value, Map) else None


def _located(config: Map, kind: type[T], *names: str) -> Located[T] | None:
    """Return the value of a setting with its position; ``None`` if it is not set, or is not of this type."""
    value = config.get(*names)
    if isinstance(value, Scalar) and isinstance(value.value, kind):
        return Located(value.value, str(value.position))
    return None


def _system_account(config: Map) -> Located[str] | None:
    """Return system_account, unless it is empty: the server then takes it from the operator JWT."""
    account = _located(config, str, "system_account", "system")
    return account if account is not None and account.value else None


def _listen(block: Map, default_port: int | None) -> Listen | None:
    """Return the address on which a block listens; ``None`` if it is unknown, or if there is no port.

    ``listen`` is a port or ``host:port``, and takes precedence over the settings ``host`` and ``port``.
    """
    listen = block.get("listen")
    if any(isinstance(value, Unknown) for value in (block.get("host", "net"), block.get("port"), listen)):
        return None
    host_setting = _located(block, str, "host", "net")
    port_setting = _located(block, int, "port")
    host = host_setting.value if host_setting else None
    port = port_setting.value if port_setting else None
    where = str(block.position)
    if isinstance(listen, Scalar):
        where = str(listen.position)
        if isinstance(listen.value, int):
            port = listen.value
        elif isinstance(listen.value, str):
            written_host, _, written_port = listen.value.rpartition(":")
            host = written_host.strip("[]")
            port = _port_number(written_port)
    if port is None:
        port = default_port
    return None if port is None else Listen(_specific_host(host), port, where)


def _specific_host(host: str | None) -> str | None:
    """Return the host, or ``None`` if it means all interfaces."""
    return None if host in {None, "", "0.0.0.0", "::", "*"} else host  # noqa: S104 - compared, not bound


def _cluster(config: Map) -> ClusterBlock | None:
    """Return the settings of the ``cluster`` block; ``None`` if there is none."""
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
    for route in list_items(cluster.get("routes")):
        if isinstance(route, Scalar) and isinstance(route.value, str):
            address = route_address(route.value)
            if address is not None:
                yield RouteAddress(*address, str(route.position))


def _jetstream(config: Map) -> JetStreamBlock | None:
    """Return the settings of JetStream; ``None`` if the option is missing or unknown.

    The option is a switch such as ``enabled``, or a block, which turns JetStream on unless it has ``enabled: false``.
    """
    jetstream = config.get("jetstream")
    top_level_store = _located(config, str, "store_dir", "storedir")
    if isinstance(jetstream, Scalar):
        is_enabled = jetstream.value is True or str(jetstream.value).lower() in {"enabled", "enable"}
        return JetStreamBlock(is_enabled, _unless_empty(top_level_store), None, None, str(jetstream.position))
    if not isinstance(jetstream, Map):
        return None
    switch = jetstream.get("enabled", "enable")
    is_disabled = isinstance(switch, Scalar) and switch.value is False
    store = _located(jetstream, str, "store_dir", "storedir", "store") or top_level_store
    return JetStreamBlock(
        enabled=not is_disabled,
        store_dir=_unless_empty(store),
        max_memory=_size(jetstream, "max_memory_store", "max_mem_store", "max_mem"),
        max_file=_size(jetstream, "max_file_store", "max_file"),
        where=str(jetstream.position),
    )


def _unless_empty(store_dir: Located[str] | None) -> Located[str] | None:
    """Return ``None`` for an empty store_dir. The server uses its temporary directory then, not the root directory."""
    return store_dir if store_dir is not None and store_dir.value else None


def _size(config: Map, *names: str) -> int | None:
    """Return the bytes of a size; ``None`` if it is not set or invalid. In a string, units are powers of 1024."""
    value = config.get(*names)
    if not isinstance(value, Scalar):
        return None
    if isinstance(value.value, int) and not isinstance(value.value, bool):
        return value.value
    match = _SIZE.fullmatch(str(value.value))
    if match is None:
        return None
    digits, unit = match.groups()
    power = ("", "K", "M", "G", "T").index(unit.upper())
    return int(digits) * int(1024**power)


def _resolver(config: Map) -> ResolverBlock | None:
    """Return the type, the directory and the interval of the account resolver; ``None`` if it is missing or unknown."""
    resolver = config.get("resolver", "account_resolver", "accounts_resolver")
    if isinstance(resolver, Scalar):
        # URL(...) or the word MEMORY: no directory
        kind = "url" if "(" in str(resolver.value) else str(resolver.value).lower()
        return ResolverBlock(kind, None, None, str(resolver.position))
    if not isinstance(resolver, Map):
        return None
    # inner keys of the resolver are matched in lower case only
    kind_value = resolver.get("type", fold_case=False)
    interval = scalar(resolver.get("interval", fold_case=False))
    directory = resolver.get("dir", fold_case=False)
    return ResolverBlock(
        kind=str(kind_value.value).lower() if isinstance(kind_value, Scalar) else "",
        directory=Located(str(directory.value), str(directory.position)) if isinstance(directory, Scalar) else None,
        interval=duration(interval) if isinstance(interval, str) else None,
        where=str(resolver.position),
    )


def _operators(config: Map, read_token: ReadToken, read_operator_file: ReadToken) -> Iterator[Located[Token | Flaw]]:
    value = config.get("operator", "operators", "root", "roots", "root_operator", "root_operators")
    for item in one_or_many(value):
        if isinstance(item, Scalar):
            text = str(item.value)
            token = read_token(text) if text.startswith("eyJ") else read_operator_file(text)
            yield Located(token, str(item.position))


def _preload(config: Map, read_token: ReadToken) -> Iterator[Preloaded]:
    """Yield the accounts in ``resolver_preload`` with their decoded JWTs. Skip those whose value is unknown."""
    preload = _map(config, "resolver_preload")
    entries = {entry.key: entry for entry in preload.entries} if preload else {}
    for key, entry in entries.items():
        if isinstance(entry.value, Unknown):
            continue
        text = str(entry.value.value) if isinstance(entry.value, Scalar) else ""
        yield Preloaded(key, read_token(text), str(entry.position))


def _flatten(value: Value, path: tuple[str, ...], rule: Rule, show: Show) -> Iterator[Setting]:
    """Yield each scalar in a value as a setting with its whole key path, so that nodes can be compared.

    Of a repeated key, the last value counts. ``rule`` is the allowlist for the value, and ``show`` masks the keys and
    values that it does not allow.

    The allowlist mirrors the structure of the file: a ``SettingGroup`` has a rule for each key in it, and ``None``
    allows nothing. ``show`` returns the text to show, and whether it is masked.
    """
    if isinstance(value, Map):
        last_entries = {canonical_key(entry.key): entry for entry in value.entries}
        for key, entry in sorted(last_entries.items()):
            inner_rule = rule.inside(entry.key) if isinstance(rule, SettingGroup) else None
            shown_key = key if _is_option_name(entry.key, rule) else _show_user_key(key, inner_rule, show)
            yield from _flatten(entry.value, (*path, shown_key), inner_rule, show)
    elif isinstance(value, Array):
        for index, item in enumerate(value.items):
            yield from _flatten(item, (*path, str(index)), rule, show)
    elif isinstance(value, Scalar):
        text = _normalized_text(path[-1], value.value)
        shown_text, is_masked = show(path, text, rule)
        yield Setting(path, shown_text, str(value.position), is_masked)


def _show_user_key(key: str, rule_of_value: Rule, show: Show) -> str:
    """Return a key that the user has chosen, such as an account name, masked unless the allowlist has a rule for it."""
    key_shape = None if rule_of_value is None else Shape.NAME
    shown_key, _ = show((), key, key_shape)
    return shown_key


def _is_option_name(key: str, rule: Rule) -> bool:
    """Tell whether a key is an option name. In an unknown block, it could be a user name or a password."""
    if not isinstance(rule, SettingGroup):
        return key.lower() in LOGIN
    return key.lower() in rule.known or (rule.each is None and is_key_name(key))


def _normalized_text(key: str, value: object) -> str:
    """Normalise a value, so that equal values have the same text."""
    if isinstance(value, bool):
        return str(value).lower()
    if key in _DURATIONS:
        seconds = duration(value) if isinstance(value, str) else value
        if isinstance(seconds, int | float):
            return f"{seconds:g}s"
    return str(value)


def canonical_key(key: str) -> str:
    """Return the one name for all spellings of an option."""
    return key if _KEY.fullmatch(key) else _ALIASES.get(key.lower(), key.lower())
