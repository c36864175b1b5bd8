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
from symphony_doctor.formats.nats.config.tree import (
    Array,
    Entry,
    Map,
    Unknown,
    Value,
    list_items,
    map_entries,
    one_or_many,
)
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.nats.nkey import NkeyKind, is_public
from symphony_doctor.model.server_versions import REFUSES_BARE_ORIGINS, REFUSES_INSECURE_CIPHERS

OPERATOR: Final = ("operator", "operators", "root", "roots", "root_operator", "root_operators")
_RESOLVER: Final = ("resolver", "account_resolver", "accounts_resolver")
_USER: Final = ("user", "username")
_LEAFNODES: Final = ("leafnodes", "leaf")
_GLOBAL_ACCOUNT = "$G"
_DEFAULT_SYSTEM_ACCOUNT = "$SYS"

_DEFAULT_MAX_PAYLOAD_BYTES = 1024**2
_DEFAULT_MAX_PENDING_BYTES = 64 * 1024**2
_DEFAULT_LAME_DUCK_SECONDS = 120.0
_DEFAULT_GRACE_SECONDS = 10.0
_DEFAULT_POOL_SIZE = 3

_MAX_THRESHOLDS: Final = 4
_COMPRESSION_MODES: Final = frozenset(
    {
        "on", "enabled", "true", "not supported", "not_supported", "disabled", "off", "false", "accept", "auto",
        "s2_auto", "fast", "s2_fast", "better", "s2_better", "best", "s2_best",
    }
)  # fmt: skip
_RESERVED_HEADERS: Final = frozenset({"host", "content-length", "connection", "upgrade", "nats-no-masking"})


def start_problems(config: Map, operators: Sequence[Jwt] | None) -> tuple[Problem, ...]:
    """Return the reasons why the server would exit at its start, in the order of the file.

    ``operators`` are the JWTs that the option ``operator`` names; ``None`` where one of them is unknown.
    """
    setup = _Setup(config, operators)
    rules = (
        _check_limits,
        _check_operator_mode,
        _check_accounts,
        _check_system_account_without_operator,
        _check_users,
        _check_gateway,
        _check_cluster,
        _check_compression,
        _check_jetstream_domain,
        _check_clustered_jetstream,
        _check_websocket,
        _check_mqtt,
        _check_default_domains,
        _check_leafnodes,
        _check_certificates,
    )
    problems: list[Problem] = []
    for rule in rules:
        problems += rule(setup)
    return tuple(sorted(problems, key=lambda problem: (problem.position, problem.message)))


def _text(value: Value | None) -> str:
    """Return the text of a string; empty for a missing or unknown value, and for any other kind."""
    content = scalar(value)
    return content if isinstance(content, str) else ""


def _get(block: Value | None, *names: str, fold_case: bool = True) -> Value | None:
    """Return a setting of a block; ``None`` if it is not set, or if ``block`` is not a map."""
    return block.get(*names, fold_case=fold_case) if isinstance(block, Map) else None


def _is_partly_unknown(block: Value | None) -> bool:
    """Tell whether a block is an unresolved variable, or includes a file that could not be read."""
    return isinstance(block, Unknown) or (isinstance(block, Map) and block.unread is not None)


def _resolver_type(resolver: Value | None) -> str:
    """Return the ``type`` of a resolver block in upper case; empty if it has none."""
    return _text(_get(resolver, "type", fold_case=False)).upper()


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
        return _text(self.get(*names))

    def number(self, default: int, *names: str) -> int | None:
        """Return a number, its default where it is 0 or not set, ``None`` where it is unknown."""
        value = self.get(*names)
        number = scalar(value)
        if value is None:
            return default
        return (number or default) if isinstance(number, int) and not isinstance(number, bool) else None

    def seconds(self, default: float, *names: str) -> float | None:
        """Return a duration, its default where it is 0 or not set, ``None`` where it is unknown."""
        value = self.get(*names)
        seconds = scalar(value)
        if value is None:
            return default
        if isinstance(seconds, str):
            seconds = duration(seconds)
        return (float(seconds) or default) if isinstance(seconds, int | float) else None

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
        """Look up the blocks, accounts and users of a configuration. ``operators`` is ``None`` if they are unknown."""
        super().__init__(config)
        self.config = config
        self.operators = operators
        self.may_have_operators = operators is None or bool(operators)
        self.cluster = self.block("cluster")
        self.gateway = self.block("gateway")
        self.leafnodes = self.block(*_LEAFNODES)
        self.accounts = self.get("accounts")
        self.authorization = self.block("authorization")
        # unlike other keys, these two spellings count only in lower case
        self.system_account_setting = config.get("system_account", fold_case=False) or config.get(
            "system", fold_case=False
        )
        # ``unread`` is a part of the file that the doctor could not read, and that may have further settings
        self.is_fully_read = config.unread is None
        self.account_blocks = [entry.value for entry in self._account_entries() if isinstance(entry.value, Map)]
        # accounts is either a list of names, or a map from names to blocks
        names_in_list = [str(scalar(item)) for item in list_items(self.accounts)]
        names_in_map = [entry.key for entry in self._account_entries()]
        self.account_names = frozenset((*names_in_list, *names_in_map))
        self.users = tuple(self._find_users())

    @property
    def system_account(self) -> str:
        """Return the system account as the server finds it: named in the file, or by the only operator."""
        if self.system_account_setting is not None:
            return _text(self.system_account_setting)
        operators = self.operators or ()
        return (operators[0].system_account or "") if len(operators) == 1 else ""

    @property
    def has_jetstream(self) -> bool:
        value = self.get("jetstream")
        if isinstance(value, Map):
            return scalar(value.get("enable", "enabled")) is not False
        switch = scalar(value)
        return switch is True or (isinstance(switch, str) and switch.lower() in {"enabled", "enable"})

    def _account_entries(self) -> Iterator[Entry]:
        entries = self.accounts.entries if isinstance(self.accounts, Map) else ()
        yield from {entry.key: entry for entry in entries if not entry.referenced}.values()

    def _find_users(self) -> Iterator[_User]:
        """Yield the users of ``authorization`` and of all accounts. A user's name is its nkey, if it has one."""
        for block in (self.authorization.map, *self.account_blocks):
            for user in list_items(_get(block, "users")):
                if isinstance(user, Map):
                    name = scalar(user.get("nkey")) or scalar(user.get(*_USER))
                    yield _User(name if isinstance(name, str) else "", user)

    @property
    def has_all_users(self) -> bool:
        """Tell whether every user of the file is known."""
        blocks = [self.authorization.map, self.accounts, *(entry.value for entry in self._account_entries())]
        user_lists = [_get(block, "users") for block in blocks]
        user_names = [user.value.get("nkey", *_USER) for user in self.users]
        return not any(map(_is_partly_unknown, (self.config, *blocks, *user_lists, *user_names)))


def _check_limits(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem for each pair of limits that contradict each other. A limit that is not set has its default."""
    yield from _check_payload_fits_pending(setup)
    yield from _check_lame_duck_times(setup)


def _check_payload_fits_pending(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem if max_payload is larger than max_pending. It is reported at the one that the file sets."""
    payload = setup.number(_DEFAULT_MAX_PAYLOAD_BYTES, "max_payload")
    pending = setup.number(_DEFAULT_MAX_PENDING_BYTES, "max_pending")
    size_setting = setup.get("max_payload") or setup.get("max_pending")
    is_payload_too_large = payload is not None and pending is not None and payload > pending
    if is_payload_too_large and size_setting is not None:
        yield Problem(size_setting.position, f"max_payload ({payload}) is larger than max_pending ({pending})")


def _check_lame_duck_times(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem unless the grace period of the lame duck mode is shorter than its duration."""
    grace = setup.seconds(_DEFAULT_GRACE_SECONDS, "lame_duck_grace_period")
    lame_duck = setup.seconds(_DEFAULT_LAME_DUCK_SECONDS, "lame_duck_duration")
    time_setting = setup.get("lame_duck_grace_period") or setup.get("lame_duck_duration")
    is_grace_too_long = grace is not None and lame_duck is not None and 0 < lame_duck <= grace
    if is_grace_too_long and time_setting is not None:
        yield Problem(time_setting.position, "lame_duck_grace_period must be shorter than lame_duck_duration")


def _check_operator_mode(setup: _Setup) -> Iterator[Problem]:
    """Yield the settings that need an operator if there is none, and otherwise those that do not fit the operator."""
    operators = setup.operators
    if not setup.is_fully_read or operators is None:
        return  # the operators are unknown
    if not operators:
        yield from _check_settings_that_need_operator(setup)
        return
    operator_setting = setup.get(*OPERATOR)
    if operator_setting is None:
        return
    resolver = setup.get(*_RESOLVER)
    operator_names_resolver = len(operators) == 1 and operators[0].account_server_url
    if resolver is None and not operator_names_resolver:
        yield Problem(operator_setting.position, "operator: the server needs a resolver as well", lacks="resolver.dir")
    yield from _check_sentinel(setup)
    yield from _check_conflicts_with_operator(setup)
    yield from _check_system_account(setup, operators, operator_setting, resolver)


def _check_settings_that_need_operator(setup: _Setup) -> Iterator[Problem]:
    """Yield the problems of a file without an operator: it has a default user JWT, or a resolver with a directory."""
    sentinel = setup.get("default_sentinel")
    if sentinel is not None and scalar(sentinel):
        yield Problem(sentinel.position, "default_sentinel needs an operator")
    resolver = setup.get(*_RESOLVER)
    stores_jwts = _resolver_type(resolver) in {"FULL", "CACHE"}
    if resolver is not None and stores_jwts and setup.lacks("trusted", "trusted_keys"):
        yield Problem(resolver.position, "resolver: it needs an operator", lacks="operator")


def _check_sentinel(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem unless ``default_sentinel``, the JWT for clients without credentials, can be a bearer token."""
    sentinel = setup.get("default_sentinel")
    text = _text(sentinel)
    if sentinel is None or not text:
        return
    try:
        user = decode(text, kind="user")
    except JwtError:
        yield Problem(sentinel.position, "default_sentinel: expected the JWT of a user")
        return
    # a scoped signing key sets the permissions of its users, and so can make them bearer tokens
    may_be_scoped = user.issuer_account and not user.has_permissions
    if not user.bearer and not may_be_scoped:
        yield Problem(sentinel.position, "default_sentinel: expected the JWT of a bearer token")


def _check_conflicts_with_operator(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem for each setting that the server refuses beside an operator, whose JWTs replace it.

    Also check that the pinned accounts are public keys, because that is how JWTs name accounts.
    """
    reason = "an operator is set, so accounts and users come from JWTs"
    if setup.account_names and setup.accounts is not None:
        yield Problem(setup.accounts.position, f"accounts: {reason}")
    mappings = setup.get("mappings", "maps")
    if mappings is not None:
        yield Problem(mappings.position, f"mappings: {reason}")
    # if there are accounts, their problem covers the users as well
    if setup.users and not setup.account_names:
        yield Problem(setup.users[0].value.position, f"users: {reason}")
    callout = setup.authorization.get("auth_callout", "auth_hook")
    if callout is not None:
        yield Problem(callout.position, f"auth_callout: {reason}")
    trusted = setup.get("trusted", "trusted_keys")
    if trusted is not None:
        yield Problem(trusted.position, "trusted_keys: the server accepts either these or an operator")
    yield from _check_pinned_account_keys(setup)


def _check_pinned_account_keys(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem for each entry of ``resolver_pinned_accounts`` that is not the public key of an account."""
    for account in one_or_many(setup.get("resolver_pinned_accounts")):
        key = scalar(account)
        if isinstance(key, str) and not is_public(key, NkeyKind.ACCOUNT):
            yield Problem(account.position, "resolver_pinned_accounts: expected public keys of accounts")


def _check_system_account(
    setup: _Setup, operators: Sequence[Jwt], operator_setting: Value, resolver: Value | None
) -> Iterator[Problem]:
    """Yield a problem if the system account differs from the operator's, is missing, or its JWT cannot be found.

    The account comes from ``system_account`` in the file, or else from the JWT of the first operator. A full or caching
    resolver needs one. ``operator_setting`` is the place to report if the file has no such setting.
    """
    setting = setup.system_account_setting
    if isinstance(setting, Unknown):
        return
    if setting is not None and scalar(setting):
        if mismatch := _mismatch_with_operators(setting, operators):
            yield mismatch
            return
    elif not operators[0].system_account and _resolver_type(resolver) in {"FULL", "CACHE"}:
        reason = "system_account: this resolver needs one, and the operator JWT contains none"
        yield Problem(operator_setting.position, reason, lacks="system_account")
    if _lacks_preloaded_system_account(setup, resolver):
        place = setting or operator_setting
        yield Problem(place.position, "system_account: its JWT is missing in resolver_preload")


def _mismatch_with_operators(setting: Value, operators: Sequence[Jwt]) -> Problem | None:
    """Return a problem if the operator JWTs name system accounts, and ``setting`` names another one."""
    operator_accounts = {operator.system_account for operator in operators if operator.system_account}
    if not operator_accounts or scalar(setting) in operator_accounts:
        return None
    expected = min(operator_accounts)
    reason = f"system_account: the JWT of the operator contains a different system account, {expected}"
    return Problem(setting.position, reason, key="system_account")


def _lacks_preloaded_system_account(setup: _Setup, resolver: Value | None) -> bool:
    """Tell whether a memory resolver, which knows only the preloaded JWTs, certainly lacks the system account."""
    is_in_memory = _resolver_type(resolver) in {"MEM", "MEMORY"} or "MEM" in _text(resolver).upper()
    preload = setup.get("resolver_preload")
    account = setup.system_account
    if not is_in_memory or not account or _is_partly_unknown(preload):
        return False
    return _get(preload, account, fold_case=False) is None


def _check_accounts(setup: _Setup) -> Iterator[Problem]:
    """Yield the problems of the accounts that the file defines: a reserved name, and invalid imports or exports."""
    if _GLOBAL_ACCOUNT in setup.account_names and setup.accounts is not None:
        yield Problem(setup.accounts.position, "accounts: $G is reserved")
    yield from _check_imports_and_exports(setup)


def _check_system_account_without_operator(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem if a file without an operator does not define its system account, or gives it JetStream."""
    are_accounts_known = setup.is_fully_read and not isinstance(setup.accounts, Unknown)
    if setup.may_have_operators or not are_accounts_known:
        return
    setting = setup.system_account_setting
    name = _text(setting)
    if setting is None or not name:
        return
    if name not in {*setup.account_names, _GLOBAL_ACCOUNT}:
        reason = "system_account: accounts has no account of this name"
        # a public key in place of a name suggests that the operator is what the file lacks
        if is_public(name, NkeyKind.ACCOUNT):
            reason = "operator: it is not set, but system_account is the public key of an operator's account"
        yield Problem(setting.position, reason)
    yield from _check_system_account_has_no_jetstream(setup, name)


def _check_system_account_has_no_jetstream(setup: _Setup, name: str) -> Iterator[Problem]:
    """Yield a problem if a server with JetStream also enables JetStream for its system account, which is ``name``."""
    account = _get(setup.accounts, name, fold_case=False)
    jetstream = _get(account, "jetstream")
    is_switched_off = scalar(jetstream) in {False, "disabled", "disable"}
    if jetstream is not None and not is_switched_off and setup.has_jetstream:
        yield Problem(jetstream.position, "accounts: the system account must not have JetStream")


def _check_imports_and_exports(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem for each export of two kinds at once, and each import from an account that is not in the file.

    Whether the other account exports the subject is not checked.
    """
    if isinstance(setup.accounts, Map) and setup.accounts.unread is not None:
        return  # a file that could not be read may define more accounts
    for account in setup.account_blocks:
        for export in list_items(account.get("exports")):
            if _get(export, "stream") is not None and _get(export, "service") is not None:
                yield Problem(export.position, "exports: expected a stream or a service in each entry, not both")
        for account_import in list_items(account.get("imports")):
            yield from _check_source_of_import(setup, account_import)


def _check_source_of_import(setup: _Setup, account_import: Value) -> Iterator[Problem]:
    """Yield a problem if a stream or a service is imported from an account that the file does not define."""
    source = _get(account_import, "stream", "service")
    source_account = _get(source, "account")
    name = scalar(source_account)
    if source_account is not None and isinstance(name, str) and name not in setup.account_names:
        yield Problem(source_account.position, "imports: accounts has no account of this name")


def _check_users(setup: _Setup) -> Iterator[Problem]:
    """Yield the problems of client logins: ways to log in that exclude each other, and duplicate or invalid users."""
    yield from _check_exclusive_logins(setup)
    earlier_names: set[str] = set()
    for user in setup.users:
        if user.name and user.name in earlier_names:
            yield Problem(user.value.position, "users: this user is in the file twice")
        earlier_names.add(user.name)
        yield from _check_user(user.value)
    yield from _check_no_auth_user(setup, setup.get("no_auth_user"))


def _check_exclusive_logins(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem if the ``authorization`` block mixes a single user, a token and a list of users."""
    authorization = setup.authorization
    if authorization.map is None:
        return
    position = authorization.map.position
    has_name = bool(authorization.text(*_USER))
    has_password = bool(authorization.text("pass", "password"))
    has_token = bool(authorization.text("token"))
    has_user_list = isinstance(authorization.get("users"), Array) or bool(setup.users)
    if (has_name or has_password) and has_token:
        yield Problem(position, "authorization: the server accepts either a user and password or a token")
    if has_user_list and (has_name or has_token):
        yield Problem(position, "authorization: the server accepts either users or a single login")


def _check_user(user: Map) -> Iterator[Problem]:
    """Yield a problem unless a user has either a name or a valid nkey. Skip a user with unknown settings."""
    key = user.get("nkey")
    name = user.get(*_USER)
    if isinstance(key, Unknown) or isinstance(name, Unknown) or user.unread is not None:
        return
    key_text = scalar(key)
    if not key_text and not scalar(name):
        yield Problem(user.position, "users: expected a user or an nkey in each entry")
    elif isinstance(key_text, str) and key_text:
        yield from _check_nkey_user(user, key_text)


def _check_nkey_user(user: Map, nkey: str) -> Iterator[Problem]:
    """Yield a problem if the nkey of a user is not a public user key, or if the user also has a name or a password."""
    if not is_public(nkey, NkeyKind.USER):
        yield Problem(user.position, "users: expected the public nkey of a user (U...)")
    elif scalar(user.get(*_USER)) or scalar(user.get("pass", "password")):
        yield Problem(user.position, "users: an nkey cannot have a user or a password")


def _check_no_auth_user(setup: _Setup, setting: Value | None) -> Iterator[Problem]:
    """Yield a problem if ``no_auth_user`` is set beside an operator, or names a user that the file does not define."""
    name = _text(setting)
    if setting is None or not name:
        return
    if setup.operators:
        yield Problem(setting.position, "no_auth_user: the server refuses it together with an operator")
    elif setup.operators is not None and setup.has_all_users and name not in {user.name for user in setup.users}:
        yield Problem(setting.position, "no_auth_user: the file defines no such user")


def _check_gateway(setup: _Setup) -> Iterator[Problem]:
    """Yield the problems of the ``gateway`` block: it needs a port, complete remotes, and the name of the cluster."""
    gateway = setup.gateway
    # there is no block, or a part of it could not be read and may have any setting
    if gateway.map is None or gateway.map.unread is not None:
        return
    position = gateway.map.position
    if gateway.lacks("name"):
        # without a name and a port, the server does not use the block
        if gateway.listens:
            yield Problem(position, "gateway: expected a name")
        return
    is_port_unknown = isinstance(gateway.get("port"), Unknown) or isinstance(gateway.get("listen"), Unknown)
    if not gateway.listens and not is_port_unknown:
        yield Problem(position, "gateway: expected a port")
    yield from _check_remote_gateways(gateway)
    yield from _check_gateway_has_cluster_name(setup)


def _check_remote_gateways(gateway: _Block) -> Iterator[Problem]:
    """Yield the problems of each entry in ``gateway.gateways`` that could be read in full."""
    for remote in list_items(gateway.get("gateways")):
        if isinstance(remote, Map) and remote.unread is None:
            yield from _check_remote_gateway(remote)


def _check_gateway_has_cluster_name(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem if gateway.name and cluster.name are both set, and differ."""
    name_setting = setup.gateway.get("name")
    gateway_name = _text(name_setting)
    cluster_name = setup.cluster.text("name")
    do_names_differ = gateway_name and cluster_name and gateway_name != cluster_name
    if name_setting is not None and do_names_differ:
        reason = "gateway.name and cluster.name differ: the server needs the same name in both"
        yield Problem(name_setting.position, reason)


def _check_remote_gateway(remote: Map) -> Iterator[Problem]:
    if _Block(remote).lacks("name"):
        yield Problem(remote.position, "gateways: expected a name in each entry")
    urls = remote.get("urls")
    lacks_urls = urls is None or (isinstance(urls, Array) and not urls.items)
    if remote.get("url") is None and lacks_urls:
        yield Problem(remote.position, "gateways: expected a URL in each entry")


def _check_cluster(setup: _Setup) -> Iterator[Problem]:
    """Yield the problems of connections between servers: their logins, their permissions and their accounts."""
    cluster = setup.cluster
    yield from _check_single_login(cluster.block("authorization"), "cluster")
    yield from _check_single_login(setup.gateway.block("authorization"), "gateway")
    # the server does not support response permissions on routes
    permissions = cluster.get("permissions")
    if isinstance(permissions, Map):
        responses = permissions.get("allow_responses", "publish_allow_responses")
        if scalar(responses) is True or isinstance(responses, Map):
            yield Problem(permissions.position, "cluster.permissions: responses cannot be allowed here")
    yield from _check_accounts_with_own_route(cluster)


def _check_accounts_with_own_route(cluster: _Block) -> Iterator[Problem]:
    """Yield a problem if ``cluster.accounts`` lists an account twice, or is set together with a negative pool_size.

    Each of these accounts gets a route connection of its own, and a negative pool_size turns such connections off.
    """
    accounts = cluster.get("accounts")
    if accounts is None:
        return
    names = [scalar(account) for account in list_items(accounts)]
    if len(set(names)) < len(names):
        yield Problem(accounts.position, "cluster.accounts: an account is in the list twice")
    pool_size = cluster.number(_DEFAULT_POOL_SIZE, "pool_size")
    if pool_size is not None and pool_size < 0:
        yield Problem(accounts.position, "cluster.accounts: pool_size must not be negative")


def _check_single_login(authorization: _Block, block: str) -> Iterator[Problem]:
    """Yield a problem for each way to log in that routes and gateways do not support: they have one user."""
    for key, reason in (
        ("users", "routes have a single user"),
        ("token", "the server accepts a user and a password here"),
        ("auth_callout", "it is only for clients"),
        ("auth_hook", "it is only for clients"),
    ):
        value = authorization.get(key)
        if value is not None and not isinstance(value, Unknown) and scalar(value) != "":
            yield Problem(value.position, f"{block}.authorization.{key}: {reason}")


def _check_compression(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem for each unknown compression mode of routes and leaf nodes, and for invalid thresholds."""
    yield from _check_compression_of_block(setup.cluster, "cluster")
    yield from _check_compression_of_block(setup.leafnodes, "leafnodes")
    for remote in list_items(setup.leafnodes.get("remotes")):
        yield from _check_compression_of_block(_Block(remote), "remotes")


def _check_compression_of_block(block: _Block, block_name: str) -> Iterator[Problem]:
    """Yield a problem if the ``compression`` of a block has an unknown mode, or the mode auto with bad thresholds."""
    # the setting is either the mode itself, or a map with the mode and thresholds
    compression = block.get("compression")
    setting = compression.get("mode") if isinstance(compression, Map) else compression
    mode = _text(setting).lower()
    if setting is None or not mode:
        return
    if mode not in _COMPRESSION_MODES:
        reason = f"{block_name}.compression: expected on, off, accept, s2_auto, s2_fast or the like"
        yield Problem(setting.position, reason)
    elif isinstance(compression, Map) and mode in {"auto", "s2_auto"}:
        yield from _check_thresholds(compression, block_name)


def _check_thresholds(compression: Map, name: str) -> Iterator[Problem]:
    """Yield a problem unless automatic compression has 1 to 4 rising round-trip times. A time of 0 skips a level."""
    thresholds = compression.get("rtt_thresholds", "thresholds", "rtts", "rtt")
    if not isinstance(thresholds, Array) or not thresholds.items:
        return
    texts = [scalar(item) for item in thresholds.items]
    times = [max(0.0, duration(text) or 0.0) for text in texts if isinstance(text, str)]
    if len(times) < len(texts):
        return  # a threshold is unknown, or is not a text
    used_times = [seconds for seconds in times if seconds]
    has_too_many = any(times[_MAX_THRESHOLDS:])
    if not used_times or used_times != sorted(used_times) or has_too_many:
        yield Problem(thresholds.position, f"{name}.compression: expected 1 to 4 thresholds in ascending order")


def _check_jetstream_domain(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem unless the JetStream domain can be one token of a subject."""
    setting = setup.block("jetstream").get("domain")
    domain = _text(setting)
    is_one_token = set(domain).isdisjoint(".*> \t") and is_subject(domain)
    if setting is not None and domain and not is_one_token:
        yield Problem(setting.position, "jetstream.domain: expected a name without spaces, '.', '*' and '>'")


def _check_clustered_jetstream(setup: _Setup) -> Iterator[Problem]:
    """Yield what JetStream lacks to run in a cluster: routes, the names of server and cluster, or valid options."""
    # a setting is certainly absent only if the whole file was read, with its includes
    if not setup.has_jetstream or not setup.is_fully_read:
        return
    yield from _check_routes(setup)
    if not setup.cluster.listens or setup.cluster.map is None:
        return  # the server is not in a cluster
    yield from _check_server_and_cluster_names(setup, setup.cluster.map)
    yield from _check_cluster_options_of_jetstream(setup.block("jetstream"), setup.cluster.map)


def _check_server_and_cluster_names(setup: _Setup, cluster: Map) -> Iterator[Problem]:
    """Yield a problem if the server or its cluster has no name. JetStream needs both to run in a cluster."""
    if setup.lacks("server_name"):
        message = "server_name: a cluster with JetStream needs it"
        yield Problem(cluster.position, message, key="server_name", lacks="server_name")
    # without cluster.name, the server uses the name of the gateway
    lacks_cluster_name = setup.cluster.lacks("name") and setup.gateway.lacks("name")
    # a part of the block that could not be read may contain the name
    if lacks_cluster_name and cluster.unread is None:
        message = "cluster.name: a cluster with JetStream needs it"
        yield Problem(cluster.position, message, key="cluster.name", lacks="cluster.name")


def _check_cluster_options_of_jetstream(jetstream: _Block, cluster: Map) -> Iterator[Problem]:
    """Yield a problem for an unknown extension_hint, and for a negative max_outstanding_catchup."""
    hint = jetstream.get("extension_hint")
    hint_text = str(scalar(hint) or "").lower()
    if hint is not None and hint_text not in {"", "no_extend", "will_extend"}:
        yield Problem(hint.position, "jetstream.extension_hint: expected no_extend or will_extend")
    catchup_bytes = jetstream.number(0, "max_outstanding_catchup")  # 0 if not set, None if unknown
    if catchup_bytes is not None and catchup_bytes < 0:
        yield Problem(cluster.position, "jetstream.max_outstanding_catchup: must not be negative")


def _check_routes(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem if a clustered server with JetStream has neither routes nor leaf node remotes to find others."""
    block = setup.cluster if setup.cluster.listens else setup.gateway
    if not block.listens or block.map is None:
        return  # the server is not in a cluster
    routes = setup.cluster.get("routes")
    are_routes_unknown = block.map.unread is not None or isinstance(routes, Unknown) or setup.cluster.is_unknown
    may_have_routes = are_routes_unknown or bool(list_items(routes))
    may_have_remotes = setup.leafnodes.is_unknown or setup.leafnodes.get("remotes") is not None
    if not may_have_routes and not may_have_remotes:
        message = "cluster.routes: a cluster with JetStream needs routes to the other nodes"
        yield Problem(block.map.position, message, lacks="cluster.routes")


def _check_default_domains(setup: _Setup) -> Iterator[Problem]:
    """Yield a problem for each account in ``default_js_domain`` that does not exist, or that has its own JetStream.

    With an operator, the accounts are not in the file, so only the form of their keys can be checked.
    """
    if setup.operators is None or isinstance(setup.accounts, Unknown):
        return  # the accounts are unknown
    for entry in map_entries(setup.get("default_js_domain")):
        if setup.operators:
            if not is_public(entry.key, NkeyKind.ACCOUNT):
                yield Problem(entry.position, "default_js_domain: expected public keys of accounts")
            continue
        # without an operator, the file must define the account, unless it is the global one
        account = _get(setup.accounts, entry.key, fold_case=False)
        domain = scalar(entry.value)
        if entry.key not in {*setup.account_names, _GLOBAL_ACCOUNT}:
            yield Problem(entry.position, "default_js_domain: accounts has no account of this name")
        elif domain and _get(account, "jetstream") is not None:
            yield Problem(entry.position, "default_js_domain: this account has JetStream itself")


def _check_websocket(setup: _Setup) -> Iterator[Problem]:
    """Yield the problems of a WebSocket port: with its TLS, its allowed origins, its logins and its headers."""
    websocket = setup.block("websocket", "ws")
    # there is no block or no port, or a part of the block could not be read and may have any setting
    if websocket.map is None or not websocket.listens or websocket.map.unread is not None:
        return
    no_tls = websocket.get("no_tls")
    may_waive_tls = scalar(no_tls) is True or isinstance(no_tls, Unknown)
    if not websocket.block("tls").is_set and not may_waive_tls:
        yield Problem(websocket.map.position, "websocket: the server needs a tls block there, or no_tls: true")
    yield from _check_origins(websocket)
    yield from _check_no_auth_user(setup, websocket.get("no_auth_user"))
    yield from _check_login_beside_users(setup, websocket, "websocket")
    yield from _check_jwt_cookie(setup, websocket)
    yield from _check_websocket_headers(websocket)


def _check_jwt_cookie(setup: _Setup, websocket: _Block) -> Iterator[Problem]:
    """Yield a problem if ``jwt_cookie`` is set, although there is neither an operator nor a key to verify JWTs with."""
    cookie = websocket.get("jwt_cookie")
    # an empty tuple means that there is certainly no operator; ``None`` would mean unknown
    cannot_verify_jwts = setup.operators == () and setup.lacks("trusted", "trusted_keys")
    if cookie is not None and scalar(cookie) and cannot_verify_jwts:
        yield Problem(cookie.position, "websocket.jwt_cookie: it needs an operator")


def _check_websocket_headers(websocket: _Block) -> Iterator[Problem]:
    """Yield a problem for each HTTP header in ``websocket.headers`` that the server sets itself."""
    for header in map_entries(websocket.get("headers")):
        name = header.key.lower()
        if name in _RESERVED_HEADERS or name.startswith("sec-websocket-"):
            yield Problem(header.position, "websocket.headers: the server sets this header itself")


def _check_origins(websocket: _Block) -> Iterator[Problem]:
    """Yield a problem for each allowed origin that is not an HTTP URL. Only newer servers refuse one."""
    origins = websocket.get("allowed_origins", "allowed_origin", "allow_origins", "allow_origin", "origins", "origin")
    for origin in one_or_many(origins):
        text = scalar(origin)
        if isinstance(text, str) and not _is_origin(text):
            message = "websocket.allowed_origins: expected URLs such as https://host"
            yield Problem(origin.position, message, since=REFUSES_BARE_ORIGINS.since[0])


def _is_origin(text: str) -> bool:
    try:
        parts = urlsplit(text)
        return parts.scheme in {"http", "https"} and bool(parts.hostname) and (parts.port is None or parts.port >= 0)
    except ValueError:
        return False


def _check_login_beside_users(setup: _Setup, block: _Block, name: str) -> Iterator[Problem]:
    login = block.block("authorization", "authentication")
    if setup.users and login.map is not None and (login.text(*_USER) or login.text("token")):
        yield Problem(login.map.position, f"{name}.authorization: the server refuses it together with users")


def _check_mqtt(setup: _Setup) -> Iterator[Problem]:
    """Yield the problems of an MQTT port: a missing server name, its logins, missing JetStream, and its limits."""
    mqtt = setup.block("mqtt")
    # there is no MQTT port, or a part of the file could not be read and may have any setting
    if mqtt.map is None or not mqtt.listens or not setup.is_fully_read:
        return
    position = mqtt.map.position
    is_clustered = setup.cluster.listens or setup.gateway.listens
    if is_clustered and setup.lacks("server_name"):
        yield Problem(position, "mqtt: the server needs a server_name")
    yield from _check_no_auth_user(setup, mqtt.get("no_auth_user"))
    yield from _check_login_beside_users(setup, mqtt, "mqtt")
    if not _may_reach_jetstream(setup):
        yield Problem(position, "mqtt: the server needs JetStream")
    yield from _check_mqtt_limits(mqtt)


def _may_reach_jetstream(setup: _Setup) -> bool:
    """Tell whether a server may have JetStream, or may be connected to another server whose JetStream it can use."""
    has_other_servers = setup.cluster.listens or setup.gateway.listens or setup.leafnodes.is_set
    is_unknown = setup.cluster.is_unknown or setup.gateway.is_unknown or isinstance(setup.get("jetstream"), Unknown)
    return setup.has_jetstream or has_other_servers or is_unknown


def _check_mqtt_limits(mqtt: _Block) -> Iterator[Problem]:
    """Yield a problem for each negative timeout of MQTT, and for a number of pending messages beyond 16 bits."""
    for name, alias in (("ack_wait", "ackwait"), ("js_api_timeout", "api_timeout")):
        timeout = mqtt.get(name, alias)
        seconds = mqtt.seconds(0, name, alias) or 0
        if timeout is not None and seconds < 0:
            yield Problem(timeout.position, f"mqtt.{name}: must not be negative")
    pending = mqtt.get("max_ack_pending", "max_pending", "max_inflight")
    number = scalar(pending)
    if pending is not None and isinstance(number, int) and not 0 <= number < 2**16:
        yield Problem(pending.position, "mqtt.max_ack_pending: expected a number from 0 to 65535")


def _check_leafnodes(setup: _Setup) -> Iterator[Problem]:
    """Yield the problems of the ``leafnodes`` block: with its logins, the URLs of its remotes, and their accounts.

    With an operator, accounts are named by their public keys. Without one, the file must define them.
    """
    leafnodes = setup.leafnodes
    if leafnodes.map is None or not setup.is_fully_read:
        return
    authorization = leafnodes.block("authorization")
    users = list_items(authorization.get("users"))
    yield from _check_exclusive_leafnode_logins(authorization)
    remotes = [remote for remote in list_items(leafnodes.get("remotes")) if isinstance(remote, Map)]
    yield from _check_mixed_urls(remotes)
    are_accounts_known = setup.operators is not None and not isinstance(setup.accounts, Unknown)
    if setup.operators:
        yield from _check_leafnode_login_with_operator(leafnodes)
        yield from _check_remote_account_keys(remotes)
    elif are_accounts_known:
        # each of these blocks can name an account
        yield from _check_local_accounts(setup, (authorization.map, *users, *remotes))


def _check_exclusive_leafnode_logins(authorization: _Block) -> Iterator[Problem]:
    """Yield a problem if ``leafnodes.authorization`` has both a list of users and a single user or nkey."""
    user_list = authorization.get("users")
    has_single_login = authorization.text(*_USER) or authorization.text("nkey")
    if user_list is not None and list_items(user_list) and has_single_login:
        yield Problem(user_list.position, "leafnodes.authorization: the server accepts either users or a single login")


def _check_leafnode_login_with_operator(leafnodes: _Block) -> Iterator[Problem]:
    """Yield a problem if the login of leaf nodes has users, or names its account otherwise than by a public key."""
    authorization = leafnodes.block("authorization")
    users = authorization.get("users")
    if users is not None and list_items(users):
        reason = "leafnodes.authorization.users: the server refuses them together with an operator"
        yield Problem(users.position, reason)
    account = authorization.get("account")
    name = _text(account)
    if leafnodes.listens and account is not None and name and not is_public(name, NkeyKind.ACCOUNT):
        yield Problem(account.position, "leafnodes.authorization.account: expected a public key")


def _check_mixed_urls(remotes: Sequence[Map]) -> Iterator[Problem]:
    for remote in remotes:
        urls = remote.get("urls", "url")
        texts = [str(scalar(item)) for item in urls.items] if isinstance(urls, Array) else []
        if urls is not None and len({text.startswith(("ws://", "wss://")) for text in texts}) > 1:
            yield Problem(urls.position, "remotes: the server accepts either WebSocket URLs or others in one entry")


def _check_remote_account_keys(remotes: Sequence[Map]) -> Iterator[Problem]:
    for remote in remotes:
        value = remote.get("account", "local")
        text = scalar(value)
        if not isinstance(value, Unknown) and not (isinstance(text, str) and is_public(text, NkeyKind.ACCOUNT)):
            yield Problem(remote.position, "remotes: expected the public key of an account in each entry")


def _check_local_accounts(setup: _Setup, blocks: Sequence[Value | None]) -> Iterator[Problem]:
    """Yield a problem for each login or remote of leaf nodes whose account the server will not have."""
    existing_accounts = {*setup.account_names, _GLOBAL_ACCOUNT, ""}
    is_system_account_disabled = scalar(setup.get("no_system_account", "no_system", "no_sys_acc")) is True
    if not setup.system_account and not is_system_account_disabled:
        existing_accounts.add(_DEFAULT_SYSTEM_ACCOUNT)
    for block in blocks:
        account = _get(block, "account", "local")
        if account is not None and _text(account) not in existing_accounts:
            yield Problem(account.position, "leafnodes: accounts has no account of this name")


def _check_certificates(setup: _Setup) -> Iterator[Problem]:
    """Yield the problems of all ``tls`` blocks that could be read completely."""
    for tls in tls_blocks(setup.config):
        if tls.unread is None:
            yield from _check_key_pairs(tls)
            yield from _check_cipher_suites(tls)


def _check_key_pairs(tls: Map) -> Iterator[Problem]:
    """Yield a problem if a certificate lacks its key or the reverse, or if ``cert_file`` and ``certs`` are both set."""
    has_certificate = bool(scalar(tls.get("cert_file")))
    has_key = bool(scalar(tls.get("key_file")))
    if has_certificate and _Block(tls).lacks("key_file"):
        yield Problem(tls.position, "tls: expected a key_file for the cert_file")
    elif has_key and _Block(tls).lacks("cert_file"):
        yield Problem(tls.position, "tls: expected a cert_file for the key_file")
    pairs = list_items(tls.get("certs", "certificates"))
    if has_certificate and pairs:
        yield Problem(pairs[0].position, "tls: the server accepts either cert_file or certs")
    yield from _check_entries_of_certs(pairs)


def _check_entries_of_certs(pairs: Sequence[Value]) -> Iterator[Problem]:
    """Yield a problem for each entry of the list ``certs`` that lacks its certificate or its key."""
    for pair in pairs:
        if isinstance(pair, Map) and (pair.get("cert_file") is None or pair.get("key_file") is None):
            yield Problem(pair.position, "certs: expected a cert_file and a key_file in each entry")


def _check_cipher_suites(tls: Map) -> Iterator[Problem]:
    """Yield a problem if insecure cipher suites are used without permission. Only newer servers refuse them."""
    suites = tls.get("cipher_suites")
    has_insecure_suite = any(scalar(suite) in INSECURE_CIPHERS for suite in list_items(suites))
    if suites is not None and has_insecure_suite and tls.get("allow_insecure_cipher_suites") is None:
        reason = "tls: insecure cipher suites need allow_insecure_cipher_suites: true"
        yield Problem(suites.position, reason, since=REFUSES_INSECURE_CIPHERS.since[0])


def tls_blocks(config: Map) -> Iterator[Map]:
    """Yield every block with certificates that the server reads when it starts."""
    parents: list[Value | None] = [config, *(config.get(*names) for names in _WITH_TLS)]
    parents += list_items(_get(config.get("gateway"), "gateways"))
    parents += list_items(_get(config.get(*_LEAFNODES), "remotes"))
    blocks = [_get(parent, "tls") for parent in parents]
    blocks.append(config.get("resolver_tls"))
    yield from (block for block in blocks if isinstance(block, Map))


_WITH_TLS: Final = (("cluster",), ("websocket", "ws"), ("gateway",), _LEAFNODES, ("mqtt",))
