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
from symphony_doctor.formats.position import FormatError, Position
from symphony_doctor.formats.proxies import nginx_inherited
from symphony_doctor.formats.proxies.nginx_handshake import Level, obstacles
from symphony_doctor.formats.proxies.nginx_listeners import Servers, path_within
from symphony_doctor.formats.proxies.nginx_tree import Directive, ReadInclude, parse_tree, place_of
from symphony_doctor.formats.proxies.nginx_variables import Maps, Values, is_of_the_client
from symphony_doctor.formats.proxies.timeouts import Timeouts
from symphony_doctor.formats.secrets.harmless import Unlisted
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import (
    Balancing,
    Forwarding,
    Layer,
    Obstacle,
    Pool,
    PoolServer,
    ProxyListener,
    TimeoutSetting,
    Wrapper,
)

_WITHIN_LOCATION: Final = frozenset({"location", "if", "limit_except"})
_OWN: Final = frozenset({"http", "stream", "server", "upstream", "location"})
_TARGET: Final = re.compile(r"(?:(https?|\$scheme|\$\{scheme\})://)([^/?#]+)")
_PATH: Final = re.compile(r"\$\{?(?:request_uri|uri|document_uri)\b.*")
"""Variables whose values begin with a slash. They belong to the path, and do not select the server."""

_IS_KEY: Final = re.compile(r"(?:\$\w+|\$\{\w+\}|[^\w$]{1,3})+")
"""The key of a ``hash`` that is made of variables alone."""

_PORTS: Final = {"http": 80, "https": 443}
_IDLE: Final = {Layer.HTTP: TimeoutSetting.PROXY_READ_TIMEOUT, Layer.TCP: TimeoutSetting.PROXY_TIMEOUT}
_NONE: Final = Missing.of(Reason.NO_AFFINITY, detail="no ip_hash, hash or sticky")
_NO_HANDSHAKE: Final[Seen[tuple[Obstacle, ...]]] = Seen((), "")

Show = Callable[[str], str]
"""Masks what is secret in a text that may be displayed."""
_unknown: Final = partial(Missing.of, Reason.UNDECIDED)


def parse(data: bytes, path: str, read_include: ReadInclude, show: Show) -> Balancing:
    """Read a configuration and all that it includes. Raises ``FormatError`` with file and line."""
    tree = parse_tree(data, path, read_include)
    if not any(directive.name in _OWN for directive in tree):
        raise FormatError(
            Position(path, 1, 1), "an nginx or HAProxy configuration", "no http, stream, server or upstream block"
        )
    return _Reader(tree, show).read()


_Wrappers: TypeAlias = tuple[tuple[Wrapper, str], ...]
_STREAM_WRAPPERS: Final = {"proxy_protocol": Wrapper.PROXY, "proxy_ssl": Wrapper.TLS}


def _wrappers(block: Iterable[Directive]) -> _Wrappers:
    """Return the protocols, TLS or PROXY, that a stream server adds. Later directives override earlier ones."""
    last = {each.name: each for each in block if each.name in _STREAM_WRAPPERS}
    return tuple((_STREAM_WRAPPERS[name], each.where) for name, each in last.items() if each.arguments == ("on",))


class _Scope(Struct, frozen=True):
    """The settings in effect in a block. ``level`` is ``None`` in the stream module."""

    level: Level | None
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

    def __init__(self, tree: tuple[Directive, ...], show: Show) -> None:
        self.show = show
        loose = [each for each in tree if each.name not in {"http", "stream"}]
        of_stream = [each for each in loose if each.name == "server" and _child(each, "proxy_pass")]
        shared = [each for each in loose if each.name == "upstream"]
        self.http = [*_inside(tree, "http"), *(each for each in loose if each not in of_stream)]
        self.stream = [*_inside(tree, "stream"), *of_stream, *shared]
        self.maps = Maps(each for each in (*self.stream, *self.http) if each.name in {"map", "geo", "split_clients"})
        self.servers = Servers(self.http, show)
        self.drafts: dict[tuple[Layer, str], Pool] = {}
        # a fragment's upstream can belong to either layer, so one directive must give one pool
        self.read_before: dict[int, Pool] = {}
        self.used_by: dict[int, list[Forwarding]] = {}
        self.undecided: list[Missing] = []

    def read(self) -> Balancing:
        for layer, block in ((Layer.HTTP, self.http), (Layer.TCP, self.stream)):
            for each in block:
                if each.name == "upstream":
                    self._upstream(each, layer)
        self._http(self.http, _Scope(Level(), {}))
        streams = Servers(self.stream, self.show)
        shared = nginx_inherited.timeouts_within(self.stream, _IDLE[Layer.TCP], None)
        for server in self.stream:
            inside = server.block or () if server.name == "server" else ()
            wrappers = _wrappers((*self.stream, *inside))
            timeouts = nginx_inherited.timeouts_within(inside, _IDLE[Layer.TCP], shared)
            scope = _Scope(
                None, self._set({}, inside), listeners=streams.listeners(server), wrappers=wrappers, timeouts=timeouts
            )
            for each in inside:
                if each.name == "proxy_pass":
                    self._forward(each, f"stream server {_listens(server)}", scope)
        pools = {id(draft): draft for draft in self.drafts.values()}
        done = (replace(pool, used_by=tuple(self.used_by.get(key, ()))) for key, pool in pools.items())
        return Balancing("nginx", tuple(done), tuple(self.undecided))

    def _upstream(self, upstream: Directive, layer: Layer) -> None:
        if len(upstream.arguments) != 1 or upstream.block is None:
            raise FormatError(place_of(upstream), "upstream NAME { ... }", f"{len(upstream.arguments)} names")
        key = (layer, upstream.arguments[0].lower())
        if id(upstream) in self.read_before:
            self.drafts[key] = self.read_before[id(upstream)]
            return
        servers: list[PoolServer] = []
        open_ended = ""
        for each in upstream.block:
            if each.name.startswith("balancer_by_lua"):
                open_ended = f"{each.where}: a Lua program chooses its servers"
                servers.clear()
                break
            if each.name == "include":
                open_ended = f"{each.where}: {self._not_included(each)}"
            elif each.name == "state":
                open_ended = f"{each.where}: its servers are in a state file of the running nginx"
            elif each.name == "server":
                if not each.arguments:
                    raise FormatError(place_of(each), "server ADDRESS", "no address")
                if "$" in each.arguments[0]:
                    open_ended = f"{each.where}: a server address contains a variable"
                else:
                    servers.append(self._server(each, layer))
        self.drafts[key] = self.read_before[id(upstream)] = Pool(
            title=f"upstream {self.show(upstream.arguments[0])}",
            where=upstream.where,
            named=True,
            servers=tuple(servers),
            affinity=self._affinity(upstream.block),
            used_by=(),
            open_ended=open_ended,
        )

    def _server(self, directive: Directive, layer: Layer) -> PoolServer:
        address, *options = directive.arguments
        split = host_port(address, 80 if layer is Layer.HTTP else None) if not address.startswith("unix:") else None
        return PoolServer(
            address=self.show(address),
            host=split[0] if split else None,
            port=split[1] if split else None,
            where=directive.where,
            backup="backup" in options,
            unused="marked down" if "down" in options else "",
        )

    def _affinity(self, block: Iterable[Directive]) -> Evidence[str]:
        undecided: Missing | None = None
        for each in block:
            if each.name == "ip_hash" or each.name.startswith("sticky"):
                # further arguments, and values after `=`, can be the signing key of a cookie
                method = (argument.partition("=")[0] for argument in each.arguments[:1])
                return Seen(self.show(" ".join((each.name, *method))), each.where)
            if each.name == "hash" and each.arguments:
                key = self.show(
                    each.arguments[0] if _IS_KEY.fullmatch(each.arguments[0]) else Unlisted(each.arguments[0])
                )
                of_client = is_of_the_client(each.arguments[0])
                if of_client:
                    return Seen(f"hash {key}", each.where)
                if of_client is None:
                    undecided = _unknown(each.where, f"hash {key}: whether the key stays the same for a client")
                else:
                    return Missing.of(
                        Reason.NO_AFFINITY, each.where, f"hash {key}, a different value for each connection"
                    )
        return undecided or _NONE

    def _not_included(self, include: Directive) -> str:
        written = include.arguments[0]
        if any(sign in written for sign in "*?["):
            return f"the files of include {self.show(written)} are missing. Copy their directory, too"
        return f"the included file {self.show(written)} is missing"

    def _set(self, outer: Values, block: Iterable[Directive]) -> Values:
        """Return the possible values of the variables in a block. A ``set`` inside an ``if`` adds an alternative."""
        values = dict(outer)
        for each in block:
            if each.name == "set" and len(each.arguments) == 2:  # noqa: PLR2004 - a name and a value
                name = each.arguments[0].removeprefix("$").lower()
                found = self.maps.possible(each.arguments[1], values)
                values = {**values, name: found} if found else {key: values[key] for key in values if key != name}
            elif each.name == "if":
                for name, inner in self._set({}, each.block or ()).items():
                    values[name] = tuple(dict.fromkeys((*values.get(name, ()), *inner)))
        return values

    def _http(self, block: Iterable[Directive], outer: _Scope) -> None:
        every = tuple(block)
        scope = replace(
            outer,
            level=(outer.level or Level()).within(every),
            values=self._set(outer.values, every),
            timeouts=nginx_inherited.timeouts_within(every, _IDLE[Layer.HTTP], outer.timeouts),
            header_lines=nginx_inherited.policy_lines(every, outer.header_lines),
        )
        for each in every:
            if each.name == "server" and each.block is not None:
                listeners = self.servers.listeners(each)
                self._http(each.block, replace(scope, server=_named(each), location="", listeners=listeners))
            elif each.name == "include":
                self.undecided.append(Missing.of(Reason.UNREADABLE, each.where, self._not_included(each)))
            elif each.name in _WITHIN_LOCATION and each.block is not None:
                title = scope.location
                if each.name == "location":
                    title = f"location {self.show(' '.join(each.arguments))}"
                self._http(each.block, replace(scope, location=title, path=path_within(each, scope.path, self.show)))
            elif each.name == "proxy_pass":
                server = f" of server {self.show(scope.server)}" if scope.server else ""
                self._forward(each, f"{scope.location or 'proxy_pass'}{server}", scope)

    def _forward(self, directive: Directive, title: str, scope: _Scope) -> None:
        if len(directive.arguments) != 1:
            raise FormatError(
                place_of(directive), "proxy_pass with one target", f"{len(directive.arguments)} arguments"
            )
        written = directive.arguments[0]
        targets = self.maps.possible(written, scope.values) or (written,)
        for target in targets:
            # with several targets, no path is certain to reach this one
            self._forward_to(target, directive, title, scope if len(targets) == 1 else replace(scope, path=None))

    def _forward_to(self, target: str, directive: Directive, title: str, scope: _Scope) -> None:
        level = scope.level
        wrappers = scope.wrappers
        layer = Layer.TCP if level is None else Layer.HTTP
        default = None
        if level is not None:
            match = _TARGET.match(target)
            scheme, target = (match[1], match[2]) if match else ("", target)
            default = _PORTS.get(scheme)
            wrappers = ((Wrapper.TLS, directive.where),) if scheme == "https" else ()
            target = _PATH.sub("", target).rpartition("@")[2]
        if "$" in target:
            self.undecided.append(_unknown(directive.where, f"proxy_pass to {self.show(target)}: its destination"))
            return
        handshake = obstacles(level, directive.where, self.maps, self.show) if level is not None else _NO_HANDSHAKE
        forwarding = Forwarding(
            title,
            directive.where,
            layer,
            handshake,
            wrappers=wrappers,
            listeners=scope.listeners,
            path=scope.path,
            timeouts=scope.timeouts or nginx_inherited.default_timeout(_IDLE[layer], directive.where),
            policies=nginx_inherited.policies(
                scope.header_lines, partial(self._expand, scope), directive.where, self.show
            ),
        )
        draft = self.drafts.get((layer, target.lower())) or self._single(target, default, layer, directive.where)
        self.used_by.setdefault(id(draft), []).append(forwarding)

    def _expand(self, scope: _Scope, text: str) -> str:
        """Replace the variables in the value of a header, if they can have only one value."""
        names = {name for each in scope.listeners for name in each.names}
        own = dict.fromkeys(("host", "server_name"), tuple(names)) if len(names) == 1 else {}
        found = self.maps.possible(text, {**own, **scope.values}) or ()
        return found[0] if len(found) == 1 else text

    def _single(self, target: str, default: int | None, layer: Layer, where: str) -> Pool:
        split = host_port(target, default) if not target.startswith("unix:") else None
        address = self.show(target)
        server = PoolServer(address, split[0] if split else None, split[1] if split else None, where)
        key = (layer, f"{server.host}:{server.port}" if split else target)
        only = Seen("one address", where)
        return self.drafts.setdefault(key, Pool(f"proxy_pass to {address}", where, False, (server,), only, ()))  # noqa: FBT003


def _inside(tree: Iterable[Directive], name: str) -> Iterator[Directive]:
    return chain.from_iterable(each.block or () for each in tree if each.name == name)


def _child(directive: Directive, name: str) -> Directive | None:
    return next((each for each in directive.block or () if each.name == name), None)


def _named(server: Directive) -> str:
    names = _child(server, "server_name")
    return names.arguments[0] if names and names.arguments and names.arguments[0] else _listens(server)


def _listens(server: Directive) -> str:
    listen = _child(server, "listen")
    return f"on {listen.arguments[0]}" if listen and listen.arguments else ""
