"""Combinations of settings that stop nats-server from starting, although each setting is valid.

``nats-server -t`` accepts such a file, and the server then exits (server.go, ``validateOptions`` and what it calls). A
rule that needs an unknown value is skipped.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final
from urllib.parse import urlsplit

from msgspec import Struct

from symphony_doctor.formats.nats.config.option_kinds import (
    INSECURE_CIPHERS,
    duration,
    is_subject,
    scalar,
)
from symphony_doctor.formats.nats.config.options import Problem
from symphony_doctor.formats.nats.config.tree import Array, Entry, Map, Unknown, Value
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.nats.nkey import Kind, is_public
from symphony_doctor.model.server_versions import REFUSES_BARE_ORIGINS, REFUSES_INSECURE_CIPHERS

OPERATOR: Final = ("operator", "operators", "root", "roots", "root_operator", "root_operators")
_RESOLVER: Final = ("resolver", "account_resolver", "accounts_resolver")
_USER: Final = ("user", "username")
_LEAFNODES: Final = ("leafnodes", "leaf")
_GLOBAL = "$G"
_DEFAULT_SYSTEM = "$SYS"

_MAX_PAYLOAD = 1024**2
_MAX_PENDING = 64 * 1024**2
_LAME_DUCK = 120.0
_GRACE = 10.0
_MAX_THRESHOLDS: Final = 4
_COMPRESSION: Final = frozenset(
    {
        "on", "enabled", "true", "not supported", "not_supported", "disabled", "off", "false", "accept", "auto",
        "s2_auto", "fast", "s2_fast", "better", "s2_better", "best", "s2_best",
    }
)  # fmt: skip
_RESERVED_HEADERS: Final = frozenset({"host", "content-length", "connection", "upgrade", "nats-no-masking"})


def start_problems(config: Map, operators: Sequence[Jwt] | None) -> tuple[Problem, ...]:
    """Return why the server exits at its start, in the order of the file.

    ``operators`` are the JWTs that ``operator`` names; ``None`` where one of them is unknown.
    """
    setup = _Setup(config, operators)
    rules = (
        _limits, _operator_mode, _accounts, _users, _gateway, _cluster, _compressions, _jetstream, _websocket, _mqtt,
        _domains, _leafnodes, _certificates,
    )  # fmt: skip
    found = [problem for rule in rules for problem in rule(setup)]
    return tuple(sorted(found, key=lambda problem: (problem.position, problem.message)))


class _Block:
    """Access to the settings of a block. A missing block has no settings."""

    def __init__(self, block: Value | None) -> None:
        self.map = block if isinstance(block, Map) else None
        self.is_set = block is not None
        self.is_unknown = isinstance(block, Unknown)

    def get(self, *names: str) -> Value | None:
        return self.map.get(*names) if self.map is not None else None

    def lacks(self, *names: str) -> bool:
        """Tell whether a setting is certainly not set, or empty."""
        value = self.get(*names)
        return not self.is_unknown and (value is None or scalar(value) == "")

    def block(self, *names: str) -> _Block:
        return _Block(self.get(*names))

    def text(self, *names: str) -> str:
        found = scalar(self.get(*names))
        return found if isinstance(found, str) else ""

    def number(self, default: int, *names: str) -> int | None:
        """Return a number, its default where it is 0 or not set, ``None`` where it is unknown."""
        value = self.get(*names)
        found = scalar(value)
        if value is None:
            return default
        return (found or default) if isinstance(found, int) and not isinstance(found, bool) else None

    def seconds(self, default: float, *names: str) -> float | None:
        """Return a duration, its default where it is 0 or not set, ``None`` where it is unknown."""
        value = self.get(*names)
        found = scalar(value)
        if value is None:
            return default
        if isinstance(found, str):
            found = duration(found)
        return (float(found) or default) if isinstance(found, int | float) else None

    @property
    def listens(self) -> bool:
        """Tell whether a port is set, so that the server uses the block at all."""
        port = scalar(self.get("port"))
        listen = scalar(self.get("listen"))
        if isinstance(listen, str):
            listen = listen.rpartition(":")[2].lstrip("+-0")
        return bool(port) or bool(listen)


class _User(Struct, frozen=True):
    name: str
    value: Map


class _Setup(_Block):
    """The whole configuration, with the derived values that several rules need."""

    def __init__(self, config: Map, operators: Sequence[Jwt] | None) -> None:
        super().__init__(config)
        self.config = config
        self.operators = operators
        self.has_operators = operators is None or bool(operators)
        self.cluster = self.block("cluster")
        self.gateway = self.block("gateway")
        self.leafnodes = self.block(*_LEAFNODES)
        self.accounts = self.get("accounts")
        self.authorization = self.block("authorization")
        self.named_system = config.get("system_account", fold_case=False) or config.get("system", fold_case=False)
        self.is_whole = config.unread is None
        self.account_blocks = [each.value for each in self._account_entries() if isinstance(each.value, Map)]
        listed = [str(scalar(item)) for item in self.accounts.items] if isinstance(self.accounts, Array) else []
        self.account_names = frozenset((*listed, *(entry.key for entry in self._account_entries())))
        self.users = tuple(self._users())

    @property
    def system_account(self) -> str:
        """Return the system account as the server finds it: named in the file, or by the only operator."""
        if self.named_system is not None:
            text = scalar(self.named_system)
            return text if isinstance(text, str) else ""
        operators = self.operators or ()
        return (operators[0].system_account or "") if len(operators) == 1 else ""

    @property
    def has_jetstream(self) -> bool:
        value = self.get("jetstream")
        if isinstance(value, Map):
            return scalar(value.get("enable", "enabled")) is not False
        found = scalar(value)
        return found is True or (isinstance(found, str) and found.lower() in {"enabled", "enable"})

    def _account_entries(self) -> Iterator[Entry]:
        entries = self.accounts.entries if isinstance(self.accounts, Map) else ()
        yield from {entry.key: entry for entry in entries if not entry.referenced}.values()

    def _users(self) -> Iterator[_User]:
        for block in (self.authorization.map, *self.account_blocks):
            found = block.get("users") if isinstance(block, Map) else None
            for item in found.items if isinstance(found, Array) else ():
                if isinstance(item, Map):
                    name = scalar(item.get("nkey")) or scalar(item.get(*_USER))
                    yield _User(name if isinstance(name, str) else "", item)

    @property
    def has_all_users(self) -> bool:
        """Tell whether every user of the file is known."""
        blocks = [self.config, self.authorization.map, self.accounts]
        blocks += [entry.value for entry in self._account_entries()]
        lists = [block.get("users") for block in blocks[1:] if isinstance(block, Map)]
        values = [*blocks, *lists, *(user.value.get("nkey", *_USER) for user in self.users)]
        return not any(isinstance(each, Unknown) or (isinstance(each, Map) and each.unread) for each in values)


def _limits(setup: _Setup) -> Iterator[Problem]:
    payload = setup.number(_MAX_PAYLOAD, "max_payload")
    pending = setup.number(_MAX_PENDING, "max_pending")
    if payload is not None and pending is not None and payload > pending:
        place = setup.get("max_payload") or setup.get("max_pending")
        if place is not None:
            yield Problem(place.position, f"max_payload ({payload}) is larger than max_pending ({pending})")
    grace = setup.seconds(_GRACE, "lame_duck_grace_period")
    whole = setup.seconds(_LAME_DUCK, "lame_duck_duration")
    place = setup.get("lame_duck_grace_period") or setup.get("lame_duck_duration")
    if grace is not None and whole is not None and place is not None and 0 < whole <= grace:
        yield Problem(place.position, "lame_duck_grace_period must be shorter than lame_duck_duration")


def _operator_mode(setup: _Setup) -> Iterator[Problem]:
    operators = setup.operators
    if not setup.is_whole or operators is None:
        return
    if not operators:
        sentinel = setup.get("default_sentinel")
        if scalar(sentinel) and sentinel is not None:
            yield Problem(sentinel.position, "default_sentinel needs an operator")
        resolver = setup.get(*_RESOLVER)
        kind = scalar(resolver.get("type", fold_case=False)) if isinstance(resolver, Map) else None
        if resolver is not None and str(kind).upper() in {"FULL", "CACHE"} and setup.lacks("trusted", "trusted_keys"):
            yield Problem(resolver.position, "resolver: it needs an operator")
        return
    operator = setup.get(*OPERATOR)
    if operator is None:
        return
    resolver = setup.get(*_RESOLVER)
    if resolver is None and not (len(operators) == 1 and operators[0].account_server_url):
        yield Problem(operator.position, "operator: the server needs a resolver as well")
    yield from _sentinel(setup)
    yield from _not_with_operators(setup)
    yield from _system_account(setup, operators, operator, resolver)


def _sentinel(setup: _Setup) -> Iterator[Problem]:
    value = setup.get("default_sentinel")
    text = scalar(value)
    if value is None or not isinstance(text, str) or not text:
        return
    try:
        user = decode(text, kind="user")
    except JwtError:
        yield Problem(value.position, "default_sentinel: expected the JWT of a user")
        return
    if not user.bearer and (user.has_permissions or not user.issuer_account):
        yield Problem(value.position, "default_sentinel: expected the JWT of a bearer token")


def _not_with_operators(setup: _Setup) -> Iterator[Problem]:
    """Refuse accounts, users and keys in the file if an operator is set: its JWTs replace them."""
    beside = "an operator is set, so accounts and users come from JWTs"
    if setup.account_names and setup.accounts is not None:
        yield Problem(setup.accounts.position, f"accounts: {beside}")
    mappings = setup.get("mappings", "maps")
    if mappings is not None:
        yield Problem(mappings.position, f"mappings: {beside}")
    if setup.users and not setup.account_names:
        yield Problem(setup.users[0].value.position, f"users: {beside}")
    callout = setup.authorization.get("auth_callout", "auth_hook")
    if callout is not None:
        yield Problem(callout.position, f"auth_callout: {beside}")
    trusted = setup.get("trusted", "trusted_keys")
    if trusted is not None:
        yield Problem(trusted.position, "trusted_keys: the server accepts either these or an operator")
    pinned = setup.get("resolver_pinned_accounts")
    for item in pinned.items if isinstance(pinned, Array) else (pinned,):
        if isinstance(text := scalar(item), str) and item is not None and not is_public(text, Kind.ACCOUNT):
            yield Problem(item.position, "resolver_pinned_accounts: expected public keys of accounts")


def _system_account(
    setup: _Setup, operators: Sequence[Jwt], operator: Value, resolver: Value | None
) -> Iterator[Problem]:
    named = setup.named_system
    if isinstance(named, Unknown):
        return
    of_operators = {each.system_account for each in operators if each.system_account}
    text = scalar(named)
    kind = str(scalar(resolver.get("type", fold_case=False))).upper() if isinstance(resolver, Map) else ""
    if text and named is not None:
        if of_operators and text not in of_operators:
            reason = f"system_account: the JWT of the operator contains a different system account, {min(of_operators)}"
            yield Problem(named.position, reason, key="system_account")
            return
    elif not operators[0].system_account and kind in {"FULL", "CACHE"}:
        yield Problem(operator.position, "system_account: this resolver needs one, and the operator JWT contains none")
    memory = kind in {"MEM", "MEMORY"} or "MEM" in str(scalar(resolver)).upper()
    preload = setup.get("resolver_preload")
    account = setup.system_account
    if not (memory and account) or isinstance(preload, Unknown) or (isinstance(preload, Map) and preload.unread):
        return
    if not isinstance(preload, Map) or preload.get(account, fold_case=False) is None:
        place = named or operator
        yield Problem(place.position, "system_account: its JWT is missing in resolver_preload")


def _accounts(setup: _Setup) -> Iterator[Problem]:
    if _GLOBAL in setup.account_names and setup.accounts is not None:
        yield Problem(setup.accounts.position, "accounts: $G is reserved")
    yield from _imports(setup)
    if setup.has_operators or not setup.is_whole or isinstance(setup.accounts, Unknown):
        return
    name = setup.named_system
    text = scalar(name)
    if name is None or not isinstance(text, str) or not text:
        return
    if text not in {*setup.account_names, _GLOBAL}:
        reason = "system_account: accounts has no account of this name"
        if is_public(text, Kind.ACCOUNT):
            reason = "operator: it is not set, but system_account is the public key of an operator's account"
        yield Problem(name.position, reason)
    account = setup.accounts.get(text, fold_case=False) if isinstance(setup.accounts, Map) else None
    jetstream = account.get("jetstream") if isinstance(account, Map) else None
    if jetstream is not None and setup.has_jetstream and scalar(jetstream) not in {False, "disabled", "disable"}:
        yield Problem(jetstream.position, "accounts: the system account must not have JetStream")


def _imports(setup: _Setup) -> Iterator[Problem]:
    """Refuse imports from accounts that are not in the file. Whether the account exports it is not judged."""
    if isinstance(setup.accounts, Map) and setup.accounts.unread is not None:
        return
    for account in setup.account_blocks:
        exports = account.get("exports")
        for item in exports.items if isinstance(exports, Array) else ():
            if isinstance(item, Map) and item.get("stream") is not None and item.get("service") is not None:
                yield Problem(item.position, "exports: expected a stream or a service in each entry, not both")
        imports = account.get("imports")
        for item in imports.items if isinstance(imports, Array) else ():
            source = item.get("stream", "service") if isinstance(item, Map) else None
            value = source.get("account") if isinstance(source, Map) else None
            name = scalar(value)
            if value is not None and isinstance(name, str) and name not in setup.account_names:
                yield Problem(value.position, "imports: accounts has no account of this name")


def _users(setup: _Setup) -> Iterator[Problem]:
    authorization = setup.authorization
    has_name = bool(authorization.text(*_USER))
    has_token = bool(authorization.text("token"))
    if authorization.map is not None:
        place = authorization.map.position
        if (has_name or authorization.text("pass", "password")) and has_token:
            yield Problem(place, "authorization: the server accepts either a user and password or a token")
        if (isinstance(authorization.get("users"), Array) or setup.users) and (has_name or has_token):
            yield Problem(place, "authorization: the server accepts either users or a single login")
    seen: set[str] = set()
    for user in setup.users:
        if user.name and user.name in seen:
            yield Problem(user.value.position, "users: this user is in the file twice")
        seen.add(user.name)
        yield from _user(user.value)
    yield from _no_auth_user(setup, setup.get("no_auth_user"))


def _user(user: Map) -> Iterator[Problem]:
    key = user.get("nkey")
    name = user.get(*_USER)
    if isinstance(key, Unknown) or isinstance(name, Unknown) or user.unread is not None:
        return
    text = scalar(key)
    if not text and not scalar(name):
        yield Problem(user.position, "users: expected a user or an nkey in each entry")
    elif isinstance(text, str) and text:
        if not is_public(text, Kind.USER):
            yield Problem(user.position, "users: expected the public nkey of a user (U...)")
        elif scalar(name) or scalar(user.get("pass", "password")):
            yield Problem(user.position, "users: an nkey cannot have a user or a password")


def _no_auth_user(setup: _Setup, value: Value | None) -> Iterator[Problem]:
    text = scalar(value)
    if value is None or not isinstance(text, str) or not text:
        return
    if setup.operators:
        yield Problem(value.position, "no_auth_user: the server refuses it together with an operator")
    elif setup.operators is not None and setup.has_all_users and text not in {user.name for user in setup.users}:
        yield Problem(value.position, "no_auth_user: the file defines no such user")


def _gateway(setup: _Setup) -> Iterator[Problem]:
    gateway = setup.gateway
    if gateway.map is None or gateway.map.unread is not None:
        return
    place = gateway.map.position
    name = gateway.get("name")
    if gateway.lacks("name"):
        if gateway.listens:
            yield Problem(place, "gateway: expected a name")
        return
    if not gateway.listens and not any(isinstance(gateway.get(each), Unknown) for each in ("port", "listen")):
        yield Problem(place, "gateway: expected a port")
    remotes = gateway.get("gateways")
    for remote in remotes.items if isinstance(remotes, Array) else ():
        if not isinstance(remote, Map) or remote.unread is not None:
            continue
        if _Block(remote).lacks("name"):
            yield Problem(remote.position, "gateways: expected a name in each entry")
        urls = remote.get("urls")
        if remote.get("url") is None and (urls is None or (isinstance(urls, Array) and not urls.items)):
            yield Problem(remote.position, "gateways: expected a URL in each entry")
    own = scalar(name)
    of_cluster = setup.cluster.text("name")
    if isinstance(own, str) and own and of_cluster and own != of_cluster and name is not None:
        yield Problem(name.position, "gateway.name and cluster.name differ: the server needs the same name in both")


def _cluster(setup: _Setup) -> Iterator[Problem]:
    cluster = setup.cluster
    authorization = cluster.block("authorization")
    yield from _single_login(authorization, "cluster")
    yield from _single_login(setup.gateway.block("authorization"), "gateway")
    if cluster.map is None:
        return
    permissions = cluster.get("permissions")
    if isinstance(permissions, Map):
        responses = permissions.get("allow_responses", "publish_allow_responses")
        if scalar(responses) is True or isinstance(responses, Map):
            yield Problem(permissions.position, "cluster.permissions: responses cannot be allowed here")
    pinned = cluster.get("accounts")
    names = [scalar(item) for item in pinned.items] if isinstance(pinned, Array) else []
    if pinned is not None and len(set(names)) < len(names):
        yield Problem(pinned.position, "cluster.accounts: an account is in the list twice")
    size = cluster.number(3, "pool_size")
    if pinned is not None and size is not None and size < 0:
        yield Problem(pinned.position, "cluster.accounts: pool_size must not be negative")


def _single_login(authorization: _Block, block: str) -> Iterator[Problem]:
    for key, reason in (
        ("users", "routes have a single user"),
        ("token", "the server accepts a user and a password here"),
        ("auth_callout", "it is only for clients"),
        ("auth_hook", "it is only for clients"),
    ):
        value = authorization.get(key)
        if value is not None and not isinstance(value, Unknown) and scalar(value) != "":
            yield Problem(value.position, f"{block}.authorization.{key}: {reason}")


def _compressions(setup: _Setup) -> Iterator[Problem]:
    remotes = setup.leafnodes.get("remotes")
    blocks = [("cluster", setup.cluster), ("leafnodes", setup.leafnodes)]
    blocks += [("remotes", _Block(item)) for item in (remotes.items if isinstance(remotes, Array) else ())]
    for name, block in blocks:
        value = block.get("compression")
        mode = value.get("mode") if isinstance(value, Map) else value
        text = scalar(mode)
        if mode is None or not isinstance(text, str) or not text:
            continue
        if text.lower() not in _COMPRESSION:
            yield Problem(mode.position, f"{name}.compression: expected on, off, accept, s2_auto, s2_fast or the like")
        elif isinstance(value, Map) and text.lower() in {"auto", "s2_auto"}:
            yield from _thresholds(value, name)


def _thresholds(value: Map, name: str) -> Iterator[Problem]:
    found = value.get("rtt_thresholds", "thresholds", "rtts", "rtt")
    if not isinstance(found, Array) or not found.items:
        return
    texts = [scalar(item) for item in found.items]
    seconds = [max(0.0, duration(text) or 0.0) for text in texts if isinstance(text, str)]
    if len(seconds) < len(texts):
        return
    used = [each for each in seconds if each]
    last = max((index for index, each in enumerate(seconds) if each), default=-1)
    if used != sorted(used) or not used or last >= _MAX_THRESHOLDS:
        yield Problem(found.position, f"{name}.compression: expected 1 to 4 thresholds in ascending order")


def _jetstream(setup: _Setup) -> Iterator[Problem]:
    block = setup.block("jetstream")
    domain = block.get("domain")
    text = scalar(domain)
    if domain is not None and isinstance(text, str) and text and (set(text) & set(".*> \t") or not is_subject(text)):
        yield Problem(domain.position, "jetstream.domain: expected a name without spaces, '.', '*' and '>'")
    if not setup.has_jetstream or not setup.is_whole:
        return
    yield from _routes(setup)
    if not setup.cluster.listens or setup.cluster.map is None:
        return
    if setup.lacks("server_name"):
        yield Problem(setup.cluster.map.position, "server_name: a cluster with JetStream needs it", key="server_name")
    is_named = not setup.cluster.lacks("name") or not setup.gateway.lacks("name")
    if not is_named and setup.cluster.map.unread is None:
        yield Problem(setup.cluster.map.position, "cluster.name: a cluster with JetStream needs it", key="cluster.name")
    hint = block.get("extension_hint")
    if hint is not None and str(scalar(hint) or "").lower() not in {"", "no_extend", "will_extend"}:
        yield Problem(hint.position, "jetstream.extension_hint: expected no_extend or will_extend")
    catchup = block.number(0, "max_outstanding_catchup")
    if catchup is not None and catchup < 0:
        yield Problem(setup.cluster.map.position, "jetstream.max_outstanding_catchup: must not be negative")


def _routes(setup: _Setup) -> Iterator[Problem]:
    """Refuse a cluster with JetStream that cannot find another server."""
    place = setup.cluster.map if setup.cluster.listens else setup.gateway.map if setup.gateway.listens else None
    routes = setup.cluster.get("routes")
    if place is None or place.unread is not None or (isinstance(routes, Array) and routes.items):
        return
    if isinstance(routes, Unknown) or setup.cluster.is_unknown or setup.leafnodes.is_unknown:
        return
    if setup.leafnodes.get("remotes") is None:
        yield Problem(place.position, "cluster.routes: a cluster with JetStream needs routes to the other nodes")


def _domains(setup: _Setup) -> Iterator[Problem]:
    domains = setup.get("default_js_domain")
    if setup.operators is None or isinstance(setup.accounts, Unknown):
        return
    for entry in domains.entries if isinstance(domains, Map) else ():
        if setup.operators:
            if not is_public(entry.key, Kind.ACCOUNT):
                yield Problem(entry.position, "default_js_domain: expected public keys of accounts")
            continue
        account = setup.accounts.get(entry.key, fold_case=False) if isinstance(setup.accounts, Map) else None
        if entry.key not in {*setup.account_names, _GLOBAL}:
            yield Problem(entry.position, "default_js_domain: accounts has no account of this name")
        elif isinstance(account, Map) and account.get("jetstream") is not None and scalar(entry.value):
            yield Problem(entry.position, "default_js_domain: this account has JetStream itself")


def _websocket(setup: _Setup) -> Iterator[Problem]:
    websocket = setup.block("websocket", "ws")
    if websocket.map is None or not websocket.listens or websocket.map.unread is not None:
        return
    place = websocket.map.position
    no_tls = websocket.get("no_tls")
    if not websocket.block("tls").is_set and scalar(no_tls) is not True and not isinstance(no_tls, Unknown):
        yield Problem(place, "websocket: the server needs a tls block there, or no_tls: true")
    origins = websocket.get("allowed_origins", "allowed_origin", "allow_origins", "allow_origin", "origins", "origin")
    for item in origins.items if isinstance(origins, Array) else (origins,):
        if item is not None and isinstance(text := scalar(item), str) and not _is_origin(text):
            message = "websocket.allowed_origins: expected URLs such as https://host"
            yield Problem(item.position, message, since=REFUSES_BARE_ORIGINS.since[0])
    yield from _no_auth_user(setup, websocket.get("no_auth_user"))
    yield from _login_beside_users(setup, websocket, "websocket")
    cookie = websocket.get("jwt_cookie")
    if cookie is not None and scalar(cookie) and setup.operators == () and setup.lacks("trusted", "trusted_keys"):
        yield Problem(cookie.position, "websocket.jwt_cookie: it needs an operator")
    headers = websocket.get("headers")
    for entry in headers.entries if isinstance(headers, Map) else ():
        if entry.key.lower() in _RESERVED_HEADERS or entry.key.lower().startswith("sec-websocket-"):
            yield Problem(entry.position, "websocket.headers: the server sets this header itself")


def _is_origin(text: str) -> bool:
    try:
        parts = urlsplit(text)
        return parts.scheme in {"http", "https"} and bool(parts.hostname) and (parts.port is None or parts.port >= 0)
    except ValueError:
        return False


def _login_beside_users(setup: _Setup, block: _Block, name: str) -> Iterator[Problem]:
    login = block.block("authorization", "authentication")
    if setup.users and login.map is not None and (login.text(*_USER) or login.text("token")):
        yield Problem(login.map.position, f"{name}.authorization: the server refuses it together with users")


def _mqtt(setup: _Setup) -> Iterator[Problem]:
    mqtt = setup.block("mqtt")
    if mqtt.map is None or not mqtt.listens or not setup.is_whole:
        return
    place = mqtt.map.position
    clustered = setup.cluster.listens or setup.gateway.listens
    if setup.lacks("server_name") and clustered:
        yield Problem(place, "mqtt: the server needs a server_name")
    yield from _no_auth_user(setup, mqtt.get("no_auth_user"))
    yield from _login_beside_users(setup, mqtt, "mqtt")
    is_open = setup.cluster.is_unknown or setup.gateway.is_unknown or isinstance(setup.get("jetstream"), Unknown)
    if not (setup.has_jetstream or clustered or setup.leafnodes.is_set or is_open):
        yield Problem(place, "mqtt: the server needs JetStream")
    for names in (("ack_wait", "ackwait"), ("js_api_timeout", "api_timeout")):
        value = mqtt.get(*names)
        if value is not None and (mqtt.seconds(0, *names) or 0) < 0:
            yield Problem(value.position, f"mqtt.{names[0]}: must not be negative")
    pending = mqtt.get("max_ack_pending", "max_pending", "max_inflight")
    number = scalar(pending)
    if pending is not None and isinstance(number, int) and not 0 <= number < 2**16:
        yield Problem(pending.position, "mqtt.max_ack_pending: expected a number from 0 to 65535")


def _leafnodes(setup: _Setup) -> Iterator[Problem]:
    leafnodes = setup.leafnodes
    if leafnodes.map is None or not setup.is_whole:
        return
    authorization = leafnodes.block("authorization")
    found = authorization.get("users")
    users = found.items if isinstance(found, Array) else ()
    if users and (authorization.text(*_USER) or authorization.text("nkey")) and found is not None:
        yield Problem(found.position, "leafnodes.authorization: the server accepts either users or a single login")
    remotes = leafnodes.get("remotes")
    every = [each for each in (remotes.items if isinstance(remotes, Array) else ()) if isinstance(each, Map)]
    yield from _mixed_urls(every)
    if setup.operators:
        if users and found is not None:
            yield Problem(
                found.position, "leafnodes.authorization.users: the server refuses them together with an operator"
            )
        yield from _account_keys(every)
        account = authorization.get("account")
        name = authorization.text("account")
        if leafnodes.listens and account is not None and name and not is_public(name, Kind.ACCOUNT):
            yield Problem(account.position, "leafnodes.authorization.account: expected a public key")
    elif setup.operators is not None and not isinstance(setup.accounts, Unknown):
        yield from _local_accounts(setup, (authorization.map, *users, *every))


def _mixed_urls(remotes: Sequence[Map]) -> Iterator[Problem]:
    for remote in remotes:
        urls = remote.get("urls", "url")
        texts = [str(scalar(item)) for item in urls.items] if isinstance(urls, Array) else []
        if urls is not None and len({text.startswith(("ws://", "wss://")) for text in texts}) > 1:
            yield Problem(urls.position, "remotes: the server accepts either WebSocket URLs or others in one entry")


def _account_keys(remotes: Sequence[Map]) -> Iterator[Problem]:
    for remote in remotes:
        value = remote.get("account", "local")
        text = scalar(value)
        if not isinstance(value, Unknown) and not (isinstance(text, str) and is_public(text, Kind.ACCOUNT)):
            yield Problem(remote.position, "remotes: expected the public key of an account in each entry")


def _local_accounts(setup: _Setup, blocks: Sequence[Value | None]) -> Iterator[Problem]:
    known = {*setup.account_names, _GLOBAL, ""}
    if not setup.system_account and scalar(setup.get("no_system_account", "no_system", "no_sys_acc")) is not True:
        known.add(_DEFAULT_SYSTEM)
    for block in blocks:
        value = block.get("account", "local") if isinstance(block, Map) else None
        if value is not None and isinstance(text := scalar(value), str) and text not in known:
            yield Problem(value.position, "leafnodes: accounts has no account of this name")


def _certificates(setup: _Setup) -> Iterator[Problem]:
    for block in tls_blocks(setup.config):
        if block.unread is not None:
            continue
        certificate = block.get("cert_file")
        key = block.get("key_file")
        several = block.get("certs", "certificates")
        if scalar(certificate) and (key is None or scalar(key) == ""):
            yield Problem(block.position, "tls: expected a key_file for the cert_file")
        elif scalar(key) and (certificate is None or scalar(certificate) == ""):
            yield Problem(block.position, "tls: expected a cert_file for the key_file")
        pairs = several.items if isinstance(several, Array) else ()
        if scalar(certificate) and pairs:
            yield Problem(pairs[0].position, "tls: the server accepts either cert_file or certs")
        for pair in pairs:
            if isinstance(pair, Map) and (pair.get("cert_file") is None or pair.get("key_file") is None):
                yield Problem(pair.position, "certs: expected a cert_file and a key_file in each entry")
        suites = block.get("cipher_suites")
        insecure = isinstance(suites, Array) and any(scalar(item) in INSECURE_CIPHERS for item in suites.items)
        if insecure and suites is not None and block.get("allow_insecure_cipher_suites") is None:
            yield Problem(
                suites.position,
                "tls: insecure cipher suites need allow_insecure_cipher_suites: true",
                since=REFUSES_INSECURE_CIPHERS.since[0],
            )


def tls_blocks(config: Map) -> Iterator[Map]:
    """Yield every block with certificates that the server reads when it starts."""
    owners: list[Value | None] = [config, *(config.get(*names) for names in _WITH_TLS)]
    for owner, lists in ((config.get("gateway"), ("gateways",)), (config.get(*_LEAFNODES), ("remotes",))):
        found = owner.get(*lists) if isinstance(owner, Map) else None
        owners += found.items if isinstance(found, Array) else ()
    blocks = [owner.get("tls") for owner in owners if isinstance(owner, Map)]
    yield from (block for block in (*blocks, config.get("resolver_tls")) if isinstance(block, Map))


_WITH_TLS: Final = (("cluster",), ("websocket", "ws"), ("gateway",), _LEAFNODES, ("mqtt",))
