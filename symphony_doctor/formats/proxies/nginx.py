"""Load balancing in an nginx configuration: upstreams, and the directives that forward to them.

A file can be a fragment, as in conf.d or sites-enabled. Directives outside ``http`` and ``stream`` count as ``http``.
The exception is a ``server`` with a direct ``proxy_pass``, which only ``stream`` allows.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.host_port import host_port
from symphony_doctor.formats.position import FilePosition, FormatError
from symphony_doctor.formats.proxies import nginx_inherited
from symphony_doctor.formats.proxies.nginx_handshake import HandshakeSettings, handshake_blockers
from symphony_doctor.formats.proxies.nginx_listeners import NginxServers, path_within
from symphony_doctor.formats.proxies.nginx_tree import Directive, ReadInclude, parse_tree, place_of
from symphony_doctor.formats.proxies.nginx_variables import Maps, Values, is_of_the_client
from symphony_doctor.formats.proxies.timeouts import Timeouts
from symphony_doctor.formats.secrets.harmless import Unlisted
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import (
    Balancing,
    Forwarding,
    HandshakeBlocker,
    Layer,
    Pool,
    PoolServer,
    ProxyListener,
    TimeoutSetting,
    Wrapper,
)

_WITHIN_LOCATION: Final = frozenset({"location", "if", "limit_except"})
_NGINX_BLOCKS: Final = frozenset({"http", "stream", "server", "upstream", "location"})
_TARGET: Final = re.compile(r"(?:(https?|\$scheme|\$\{scheme\})://)([^/?#]+)")
_PATH_VARIABLES: Final = re.compile(r"\$\{?(?:request_uri|uri|document_uri)\b.*")
"""Variables whose values begin with a slash. They belong to the path, and do not select the server."""

_KEY_OF_VARIABLES: Final = re.compile(r"(?:\$\w+|\$\{\w+\}|[^\w$]{1,3})+")
"""The key of a ``hash`` that is made of variables alone."""

_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_IDLE_TIMEOUTS: Final = {Layer.HTTP: TimeoutSetting.PROXY_READ_TIMEOUT, Layer.TCP: TimeoutSetting.PROXY_TIMEOUT}
_NO_AFFINITY: Final = Missing.of(Reason.NO_AFFINITY, detail="no ip_hash, hash or sticky")
_NO_HANDSHAKE: Final[Seen[tuple[HandshakeBlocker, ...]]] = Seen((), "")

Redact = Callable[[str], str]
"""Masks what is secret in a text that may be displayed."""
_unknown: Final = partial(Missing.of, Reason.UNDECIDED)


def parse(data: bytes, path: str, read_include: ReadInclude, redact: Redact) -> Balancing:
    """Read a configuration and all that it includes. Raises ``FormatError`` with file and line."""
    tree = parse_tree(data, path, read_include)
    if not any(directive.name in _NGINX_BLOCKS for directive in tree):
        raise FormatError(
            FilePosition(path, 1, 1), "an nginx or HAProxy configuration", "no http, stream, server or upstream block"
        )
    return _Reader(tree, redact).read()


_Wrappers: TypeAlias = tuple[tuple[Wrapper, str], ...]
_STREAM_WRAPPERS: Final = {"proxy_protocol": Wrapper.PROXY, "proxy_ssl": Wrapper.TLS}


def _wrappers(block: Iterable[Directive]) -> _Wrappers:
    """Return the protocols, TLS or PROXY, that a stream server adds. Later directives override earlier ones."""
    last = {directive.name: directive for directive in block if directive.name in _STREAM_WRAPPERS}
    return tuple(
        (_STREAM_WRAPPERS[name], directive.where) for name, directive in last.items() if directive.arguments == ("on",)
    )


class _Scope(Struct, frozen=True):
    """The settings in effect in a block. ``level`` is ``None`` in the stream module."""

    level: HandshakeSettings | None
    values: Values
    server: str = ""
    location: str = ""
    listeners: tuple[ProxyListener, ...] = ()
    path: str | None = None
    wrappers: _Wrappers = ()
    timeouts: Timeouts | None = None
    header_lines: tuple[Directive, ...] = ()


class _Reader:
    """Walks the tree once; pools are found by layer and name, single addresses by layer and address."""

    def __init__(self, tree: tuple[Directive, ...], redact: Redact) -> None:
        """Prepare to read the top-level directives of an nginx configuration. ``redact`` masks secrets in texts."""
        self.redact = redact
        self.http, self.stream = _split_into_http_and_stream(tree)
        self.maps = Maps(block for block in (*self.stream, *self.http) if block.name in {"map", "geo", "split_clients"})
        self.servers = NginxServers(self.http, redact)
        # the pools without their forwardings, by layer and by name or address
        self.pools: dict[tuple[Layer, str], Pool] = {}
        # an upstream that is read for both layers must give one pool
        self.pool_by_directive_id: dict[int, Pool] = {}
        self.forwardings_by_pool_id: dict[int, list[Forwarding]] = {}
        self.undecided: list[Missing] = []

    def read(self) -> Balancing:
        """Return all pools (groups of servers that nginx balances between), each with the places that forward to it."""
        # an upstream can be defined after its use, so read all upstreams first
        for layer, block in ((Layer.HTTP, self.http), (Layer.TCP, self.stream)):
            for directive in block:
                if directive.name == "upstream":
                    self._read_upstream(directive, layer)
        # these two record the forwardings, and add a pool for each target that is a plain address
        self._read_http(self.http, _Scope(level=HandshakeSettings(), values={}))
        self._read_stream_servers()
        # an upstream outside the http and stream blocks is registered for both layers, but is one pool
        distinct_pools = {id(pool): pool for pool in self.pools.values()}
        complete_pools = []
        for pool_id, pool in distinct_pools.items():
            forwardings = self.forwardings_by_pool_id.get(pool_id, ())
            complete_pools.append(replace(pool, used_by=tuple(forwardings)))
        return Balancing("nginx", tuple(complete_pools), tuple(self.undecided))

    def _read_stream_servers(self) -> None:
        """Record the ``proxy_pass`` of each server of the stream module, which forwards TCP.

        Each is recorded with the settings in effect in its server: the server's own, or those of the stream block.
        """
        servers = NginxServers(self.stream, self.redact)
        timeout_directive = _IDLE_TIMEOUTS[Layer.TCP]
        outer_timeouts = nginx_inherited.timeouts_within(self.stream, timeout_directive, None)
        for server in self.stream:
            if server.name != "server":
                continue
            block = server.block or ()
            scope = _Scope(
                level=None,  # TCP has no HTTP settings
                values=self._variables_within({}, block),
                listeners=servers.listeners(server),
                wrappers=_wrappers((*self.stream, *block)),
                timeouts=nginx_inherited.timeouts_within(block, timeout_directive, outer_timeouts),
            )
            for directive in block:
                if directive.name == "proxy_pass":
                    self._read_proxy_pass(directive, f"stream server {_listen_title(server)}", scope)

    def _read_upstream(self, upstream: Directive, layer: Layer) -> None:
        """Record the pool of an ``upstream`` block under its layer and name. Raises ``FormatError``."""
        if len(upstream.arguments) != 1 or upstream.block is None:
            raise FormatError(place_of(upstream), "upstream NAME { ... }", f"{len(upstream.arguments)} names")
        (name,) = upstream.arguments
        # an upstream outside the http and stream blocks is read for both layers, and must stay one pool
        if id(upstream) not in self.pool_by_directive_id:
            servers, open_ended = self._upstream_servers(upstream.block, layer)
            self.pool_by_directive_id[id(upstream)] = Pool(
                title=f"upstream {self.redact(name)}",
                where=upstream.where,
                named=True,
                servers=servers,
                affinity=self._affinity(upstream.block),
                used_by=(),
                open_ended=open_ended,
            )
        self.pools[layer, name.lower()] = self.pool_by_directive_id[id(upstream)]

    def _upstream_servers(self, block: Iterable[Directive], layer: Layer) -> tuple[tuple[PoolServer, ...], str]:
        """Return the servers of an upstream, and why it may have others; that text is empty if the list is complete."""
        servers: list[PoolServer] = []
        open_ended = ""
        for directive in block:
            if directive.name.startswith("balancer_by_lua"):
                return (), f"{directive.where}: a Lua program chooses its servers"
            if directive.name == "include":  # only the include of a missing file remains in the tree
                open_ended = f"{directive.where}: {self._missing_include_message(directive)}"
            elif directive.name == "state":
                open_ended = f"{directive.where}: its servers are in a state file of the running nginx"
            elif directive.name == "server":
                if not directive.arguments:
                    raise FormatError(place_of(directive), "server ADDRESS", "no address")
                if "$" in directive.arguments[0]:
                    open_ended = f"{directive.where}: a server address contains a variable"
                else:
                    servers.append(self._server(directive, layer))
        return tuple(servers), open_ended

    def _server(self, directive: Directive, layer: Layer) -> PoolServer:
        """Convert ``server ADDRESS [OPTION...]`` of an upstream. Only HTTP has a default port."""
        address, *options = directive.arguments
        host, port = _host_and_port(address, default_port=80 if layer is Layer.HTTP else None)
        return PoolServer(
            address=self.redact(address),
            host=host,
            port=port,
            where=directive.where,
            backup="backup" in options,
            unused="marked down" if "down" in options else "",
        )

    def _affinity(self, block: Iterable[Directive]) -> Evidence[str]:
        """Return the directive that keeps a client on one server of an upstream, or why there is none.

        ``ip_hash`` and ``sticky`` always do that. ``hash`` does if its key is the same for all connections of a client.
        """
        unknown: Missing | None = None
        for directive in block:
            if directive.name == "ip_hash" or directive.name.startswith("sticky"):
                return Seen(self._show_sticky(directive), directive.where)
            if directive.name == "hash" and directive.arguments:
                shown = self._show_hash(directive)
                is_same_for_client = is_of_the_client(directive.arguments[0])  # None if that is unknown
                if is_same_for_client is None:
                    unknown = _unknown(directive.where, f"{shown}: whether the key stays the same for a client")
                elif is_same_for_client:
                    return Seen(shown, directive.where)
                else:
                    why = f"{shown}, a different value for each connection"
                    return Missing.of(Reason.NO_AFFINITY, directive.where, why)
        return unknown or _NO_AFFINITY

    def _show_sticky(self, directive: Directive) -> str:
        """Return ``ip_hash``, or ``sticky`` with only its method: the rest can be the signing key of a cookie."""
        method = [argument.partition("=")[0] for argument in directive.arguments[:1]]
        return self.redact(" ".join((directive.name, *method)))

    def _show_hash(self, directive: Directive) -> str:
        """Return ``hash`` with its key. A key with more than variables is masked, because a constant may be secret."""
        key = directive.arguments[0]
        shown_key = self.redact(key if _KEY_OF_VARIABLES.fullmatch(key) else Unlisted(key))
        return f"hash {shown_key}"

    def _missing_include_message(self, include: Directive) -> str:
        written = include.arguments[0]
        if any(sign in written for sign in "*?["):
            return f"the files of include {self.redact(written)} are missing. Copy their directory, too"
        return f"the included file {self.redact(written)} is missing"

    def _variables_within(self, outer: Values, block: Iterable[Directive]) -> Values:
        """Return the possible values of the variables in a block. A ``set`` inside an ``if`` adds an alternative."""
        values = dict(outer)
        for directive in block:
            if directive.name == "set" and len(directive.arguments) == 2:  # noqa: PLR2004 - a name and a value
                variable, expression = directive.arguments
                name = variable.removeprefix("$").lower()
                if possible_values := self.maps.possible(expression, values):
                    values[name] = possible_values
                else:
                    values.pop(name, None)  # from here on, its value is unknown
            elif directive.name == "if":
                for name, conditional_values in self._variables_within({}, directive.block or ()).items():
                    alternatives = (*values.get(name, ()), *conditional_values)
                    values[name] = tuple(dict.fromkeys(alternatives))
        return values

    def _read_http(self, block: Iterable[Directive], outer: _Scope) -> None:
        """Record each ``proxy_pass`` of an HTTP block and of its nested blocks, with the settings in effect there."""
        directives = tuple(block)
        scope = self._inherit_settings(outer, directives)
        for directive in directives:
            if directive.name == "server" and directive.block is not None:
                listeners = self.servers.listeners(directive)
                server_scope = replace(scope, server=_server_title(directive), location="", listeners=listeners)
                self._read_http(directive.block, server_scope)
            elif directive.name == "include":  # only the include of a missing file remains in the tree
                why = self._missing_include_message(directive)
                self.undecided.append(Missing.of(Reason.UNREADABLE, directive.where, why))
            elif directive.name in _WITHIN_LOCATION and directive.block is not None:
                self._read_http(directive.block, self._enter_location(directive, scope))
            elif directive.name == "proxy_pass":
                self._read_proxy_pass(directive, self._proxy_pass_title(scope), scope)

    def _inherit_settings(self, outer: _Scope, directives: tuple[Directive, ...]) -> _Scope:
        """Return the settings in effect in a block: its own ``directives``, and the rest from the ``outer`` block.

        ``level`` has the settings for a WebSocket handshake, and ``values`` the possible values of the variables.
        """
        return replace(
            outer,
            level=(outer.level or HandshakeSettings()).within(directives),
            values=self._variables_within(outer.values, directives),
            timeouts=nginx_inherited.timeouts_within(directives, _IDLE_TIMEOUTS[Layer.HTTP], outer.timeouts),
            header_lines=nginx_inherited.policy_lines(directives, outer.header_lines),
        )

    def _enter_location(self, directive: Directive, scope: _Scope) -> _Scope:
        """Return the scope inside a ``location``, or inside a block within one, with its title and its URL path."""
        location = scope.location
        if directive.name == "location":
            location = f"location {self.redact(' '.join(directive.arguments))}"
        return replace(scope, location=location, path=path_within(directive, scope.path, self.redact))

    def _proxy_pass_title(self, scope: _Scope) -> str:
        """Return how a report names a ``proxy_pass``: by its location, and by its server if it is in one."""
        title = scope.location or "proxy_pass"
        if scope.server:
            title += f" of server {self.redact(scope.server)}"
        return title

    def _read_proxy_pass(self, directive: Directive, title: str, scope: _Scope) -> None:
        """Record a forwarding for each target that a ``proxy_pass`` can have, as a variable can have several values."""
        if len(directive.arguments) != 1:
            raise FormatError(
                place_of(directive), "proxy_pass with one target", f"{len(directive.arguments)} arguments"
            )
        (written,) = directive.arguments
        targets = self.maps.possible(written, scope.values) or (written,)
        if len(targets) > 1:
            scope = replace(scope, path=None)  # no path is certain to reach a particular target
        for target in targets:
            self._record_forwarding(target, directive.where, title, scope)

    def _record_forwarding(self, target: str, where: str, title: str, scope: _Scope) -> None:
        """Add a forwarding to the pool that a target of ``proxy_pass`` names: an upstream, or else a single address.

        A target that still has a variable is recorded as undecided instead.
        """
        # `wrappers` are the protocols, such as TLS, that nginx puts around the connection to the node
        if scope.level is None:  # only HTTP blocks have a `level`: the settings that a WebSocket handshake needs
            layer = Layer.TCP
            scheme = ""
            wrappers = scope.wrappers
        else:
            layer = Layer.HTTP
            scheme, target = _scheme_and_address(target)
            wrappers = ((Wrapper.TLS, where),) if scheme == "https" else ()
        if "$" in target:
            self.undecided.append(_unknown(where, f"proxy_pass to {self.redact(target)}: its destination"))
            return
        # the directives that keep a WebSocket handshake from reaching the node
        blockers = (
            _NO_HANDSHAKE if scope.level is None else handshake_blockers(scope.level, where, self.maps, self.redact)
        )
        expand_variables = partial(self._expand, scope)
        forwarding = Forwarding(
            title,
            where,
            layer,
            blockers,
            wrappers=wrappers,
            listeners=scope.listeners,
            path=scope.path,
            timeouts=scope.timeouts or nginx_inherited.default_timeout(_IDLE_TIMEOUTS[layer], where),
            policies=nginx_inherited.policies(scope.header_lines, expand_variables, where, self.redact),
        )
        upstream = self.pools.get((layer, target.lower()))
        pool = upstream or self._pool_of_address(target, _DEFAULT_PORTS.get(scheme), layer, where)
        self.forwardings_by_pool_id.setdefault(id(pool), []).append(forwarding)

    def _expand(self, scope: _Scope, text: str) -> str:
        """Replace the variables in the value of a header, if they can have only one value."""
        server_names: set[str] = set()
        for listener in scope.listeners:
            server_names.update(listener.names)
        # $host and $server_name are known only in a server with one name
        name_variables = dict.fromkeys(("host", "server_name"), tuple(server_names)) if len(server_names) == 1 else {}
        expansions = self.maps.possible(text, {**name_variables, **scope.values}) or ()
        return expansions[0] if len(expansions) == 1 else text

    def _pool_of_address(self, target: str, default_port: int | None, layer: Layer, where: str) -> Pool:
        """Return the pool of a target that is not an upstream. All forwardings to one host and port share a pool."""
        host, port = _host_and_port(target, default_port)
        address = self.redact(target)
        server = PoolServer(address, host, port, where)
        affinity = Seen("one address", where)
        pool = Pool(f"proxy_pass to {address}", where, named=False, servers=(server,), affinity=affinity, used_by=())
        name = target if host is None else f"{host}:{port}"
        return self.pools.setdefault((layer, name), pool)


def _split_into_http_and_stream(tree: tuple[Directive, ...]) -> tuple[list[Directive], list[Directive]]:
    """Return the top-level directives of HTTP, and those of the stream module.

    A fragment (a file that is meant to be included in another) has directives outside both blocks. They count as
    HTTP, except a ``server`` with a direct ``proxy_pass``, which only ``stream`` allows. An ``upstream`` of a
    fragment can belong to either, so it is in both lists.
    """
    outside = [directive for directive in tree if directive.name not in {"http", "stream"}]
    stream_servers = [server for server in outside if server.name == "server" and _child(server, "proxy_pass")]
    upstreams = [directive for directive in outside if directive.name == "upstream"]
    http_directives = [directive for directive in outside if directive not in stream_servers]
    http = [*_children_of_all(tree, "http"), *http_directives]
    stream = [*_children_of_all(tree, "stream"), *stream_servers, *upstreams]
    return http, stream


def _host_and_port(address: str, default_port: int | None) -> tuple[str | None, int | None]:
    """Split the address of a server. A socket file or an invalid address has neither a host nor a port."""
    split = None if address.startswith("unix:") else host_port(address, default_port)
    return split or (None, None)


def _scheme_and_address(target: str) -> tuple[str, str]:
    """Split the URL of an HTTP ``proxy_pass``, and drop its login and its path. The scheme is empty if it has none."""
    match = _TARGET.match(target)
    scheme, authority = match.groups() if match else ("", target)
    _, _, address = _PATH_VARIABLES.sub("", authority).rpartition("@")
    return scheme, address


def _children_of_all(tree: Iterable[Directive], name: str) -> Iterator[Directive]:
    return chain.from_iterable(directive.block or () for directive in tree if directive.name == name)


def _child(directive: Directive, name: str) -> Directive | None:
    return next((child for child in directive.block or () if child.name == name), None)


def _server_title(server: Directive) -> str:
    names = _child(server, "server_name")
    return names.arguments[0] if names and names.arguments and names.arguments[0] else _listen_title(server)


def _listen_title(server: Directive) -> str:
    listen = _child(server, "listen")
    return f"on {listen.arguments[0]}" if listen and listen.arguments else ""
