"""Load balancing in an HAProxy configuration: backends, and the frontends that forward to them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from functools import partial
from typing import Final

from symphony_doctor.formats.host_port import host_port
from symphony_doctor.formats.proxies import haproxy_settings
from symphony_doctor.formats.proxies.haproxy_listeners import FAMILY, listeners_and_path
from symphony_doctor.formats.proxies.haproxy_sections import HaproxyLine, Section, parse_sections
from symphony_doctor.formats.proxies.nginx_handshake import header_value
from symphony_doctor.formats.secrets.harmless import Unlisted
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import (
    Balancing,
    Forwarding,
    HandshakeBlocker,
    Layer,
    Pool,
    PoolServer,
    Wrapper,
)
from symphony_doctor.model.lookup import by_key

Redact = Callable[[str], str]

_ALGORITHMS_BY_CLIENT: Final = frozenset({"source", "rdp-cookie"})
_ALGORITHMS_WITHOUT_AFFINITY: Final = frozenset({"roundrobin", "static-rr", "leastconn", "first", "random"})
_HEADERS_OF_CLIENT: Final = frozenset({"cookie", "x-forwarded-for", "x-real-ip", "authorization"})
_HANDSHAKE_HEADERS: Final = {"upgrade": "websocket", "connection": "upgrade"}
"""The headers of a WebSocket handshake with their values, in lower case."""
_OF_REQUEST: Final = re.compile(
    r"[\w-]*%?\[(?:(?:req|ssl_fc|hdr|src|dst|path|url|var|base|lower|map)[\w.]*(?:\([\w./-]*\))?,?)+\][\w-]*"
)
_SEND_PROXY: Final = frozenset({"send-proxy", "send-proxy-v2", "send-proxy-v2-ssl", "send-proxy-v2-ssl-cn"})
_CONDITIONS: Final = frozenset({"if", "unless"})
_unknown: Final = partial(Missing.of, Reason.UNDECIDED)


def parse(data: bytes, path: str, redact: Redact) -> Balancing:
    """Read a configuration. Raises ``FormatError`` with file and line."""
    sections, conditions = parse_sections(data, path)
    return _Reader(sections, redact).read(conditions)


def _is_rule_for_handshake_header(line: HaproxyLine) -> bool:
    """Tell whether a line is ``http-request ACTION HEADER [VALUE] [CONDITION]`` for a WebSocket handshake header."""
    return line.starts("http-request") and line.word(2).lower() in _HANDSHAKE_HEADERS


def _may_change_header(rule: HaproxyLine) -> bool:
    """Tell whether a rule for a handshake header can delete or alter that header.

    A rule is harmless if it sets the value that the header has in a handshake anyway.
    """
    action = rule.word(1)
    header = rule.word(2).lower()
    if action == "set-header" and rule.word(3).lower() == _HANDSHAKE_HEADERS[header]:
        return False
    return action in {"del-header", "set-header", "replace-header", "replace-value"}


def _always_changes_header(rule: HaproxyLine) -> bool:
    """Tell whether a rule deletes a header or sets it to a fixed value, in every request.

    "if" or "unless" make a rule conditional, and "%" in its value begins a variable.
    """
    is_certain = _CONDITIONS.isdisjoint(rule.words) and "%" not in rule.word(3)
    return rule.word(1) in {"del-header", "set-header"} and is_certain


class _Reader:
    """Reader that turns backends into pools and frontends into forwardings. A ``listen`` section is both."""

    def __init__(self, sections: tuple[Section, ...], redact: Redact) -> None:
        self.redact = redact
        self.sections = sections
        self.defaults = _defaults_of(sections)
        self.undecided: list[Missing] = []
        self.certificate_base = _certificate_base(sections)

    def read(self, conditions: Iterable[HaproxyLine]) -> Balancing:
        """Return a pool for each backend that has servers. ``conditions`` are lines such as ``.if``, left undecided.

        The doctor does not evaluate them. So the result lists each as a reason why it is unknown which lines apply.
        """
        self.undecided += [_unknown(line.where, f"{line.words[0]}: which lines apply") for line in conditions]
        frontends_by_backend = by_key(self._backend_references())
        pools = []
        for section in self.sections:
            if section.keyword not in {"backend", "listen"}:
                continue
            frontends = [*frontends_by_backend.get(section.name, ())]
            has_servers = any(line.words[0] in {"server", "server-template"} for line in section.lines)
            if section.keyword == "listen" and has_servers:
                frontends.insert(0, section)  # it is its own frontend
            pool = self._pool(section, frontends)
            # an open-ended pool has servers that the file does not list, such as those of a server-template
            if pool.servers or pool.open_ended:
                pools.append(pool)
        return Balancing("HAProxy", tuple(pools), tuple(self.undecided))

    def _backend_references(self) -> Iterator[tuple[str, Section]]:
        """Yield the name of a backend with a frontend, for each rule by which that frontend forwards to it."""
        for section in self.sections:
            if section.keyword in {"frontend", "listen"}:
                for name in self._backend_names(section):
                    yield name, section

    def _lines(self, section: Section) -> tuple[HaproxyLine, ...]:
        """Return the lines that apply to a section: those of its defaults, then its own."""
        return (*self.defaults[section.where], *section.lines)

    def _backend_names(self, frontend: Section) -> Iterator[str]:
        """Yield the backends of a frontend's rules, then its default. Record a name with a variable as undecided."""
        default = None
        for line in self._lines(frontend):
            match line.words:
                case ("default_backend", name, *_):
                    default = name
                case ("use_backend", name, *_) if "%" in name or "$" in name:
                    shown = self.redact(_expression(name))
                    self.undecided.append(_unknown(line.where, f"use_backend {shown}: its destination"))
                case ("use_backend", name, *_):
                    yield name
        if default is not None:
            yield default

    def _layer(self, section: Section) -> Layer:
        modes = [line.words[1] for line in self._lines(section) if line.starts("mode") and len(line.words) > 1]
        return Layer.HTTP if modes and modes[-1] == "http" else Layer.TCP

    def _pool(self, backend: Section, frontends: Iterable[Section]) -> Pool:
        """Convert a backend to a pool, with one forwarding for each distinct frontend.

        A forwarding describes how one frontend passes traffic to the pool. ``open_ended`` in the result is the reason
        why the file may not list all servers; empty if it does.
        """
        servers: list[PoolServer] = []
        open_ended = ""
        for line in backend.lines:
            match line.words:
                case ("server-template", *_):
                    open_ended = f"{line.where}: HAProxy discovers its servers at run time"
                case ("server", _name, address, *_) if "$" in address:
                    open_ended = f"{line.where}: a server address contains an environment variable"
                case ("server", _name, _address, *_):
                    servers.append(self._server(line))
        layer = self._layer(backend)
        distinct_frontends = {frontend.where: frontend for frontend in frontends}.values()
        return Pool(
            title=f"{backend.keyword} {self.redact(backend.name)}",
            where=backend.where,
            named=True,
            servers=tuple(servers),
            affinity=self._affinity(backend, layer),
            used_by=tuple(self._forwarding(frontend, backend, layer) for frontend in distinct_frontends),
            open_ended=open_ended,
        )

    def _server(self, line: HaproxyLine) -> PoolServer:
        """Convert a line ``server NAME ADDRESS [OPTION...]`` to a server of a pool."""
        _, _, written, *options = line.words
        # drop a prefix for the address family, such as ipv4@ or tcp6@
        address = FAMILY.sub("", written)
        # a remaining prefix, such as unix@, is not that of a TCP address
        split = None if "@" in address else host_port(address)
        host, port = split or (None, None)
        weight = options[options.index("weight") + 1] if "weight" in options[:-1] else ""
        why_unused = ""
        if "disabled" in options:
            why_unused = "disabled"
        elif weight == "0":
            why_unused = "weight 0"
        return PoolServer(self.redact(address), host, port, line.where, backup="backup" in options, unused=why_unused)

    def _affinity(self, backend: Section, layer: Layer) -> Evidence[str]:
        """Return the setting that keeps a client on one server of a backend, or why there is none.

        A stick rule decides first, then a cookie, which works only with HTTP, then the ``balance`` algorithm.
        """
        for verb in ("on", "match"):
            for line in backend.lines:
                if line.starts("stick", verb):
                    return Seen(self.redact(" ".join(line.words[:3])), line.where)
        cookie = self._last_setting(backend, "cookie")
        if cookie is None or layer is not Layer.HTTP:
            return self._affinity_of_balance(self._last_setting(backend, "balance"))
        return self._affinity_of_cookie(backend, cookie)

    def _affinity_of_cookie(self, backend: Section, cookie: HaproxyLine) -> Evidence[str]:
        """Return the ``cookie`` setting of a backend, or why it does not keep a client on one server.

        Each server needs its own value of the cookie, unless HAProxy generates the values (``dynamic``).
        """
        without_value = [
            line.where for line in backend.lines if line.starts("server") and "cookie" not in line.words[3:]
        ]
        if without_value and "dynamic" not in cookie.words:
            why = f"a cookie, and servers without a cookie value at {without_value[0]}"
            return Missing.of(Reason.NO_AFFINITY, cookie.where, why)
        return Seen(self.redact(" ".join(cookie.words[:2])), cookie.where)

    def _last_setting(self, section: Section, keyword: str) -> HaproxyLine | None:
        """Return the last line with a keyword and a value that applies to a section, its defaults included."""
        latest_first = reversed(self._lines(section))
        return next((line for line in latest_first if line.starts(keyword) and len(line.words) > 1), None)

    def _affinity_of_balance(self, line: HaproxyLine | None) -> Evidence[str]:
        """Return a ``balance`` line if its algorithm keeps a client on one server, else the reason or the doubt."""
        if line is None:
            return Missing.of(Reason.NO_AFFINITY, detail="no balance source, cookie or stick on")
        setting = f"balance {self.redact(' '.join(line.words[1:3]))}"
        algorithm, _, argument = line.word(1).partition("(")
        hash_key, _, _ = line.word(2).partition(",")
        is_by_header = algorithm == "hdr" and argument.rstrip(")").lower() in _HEADERS_OF_CLIENT
        is_by_address = algorithm == "hash" and hash_key == "src"
        if algorithm in _ALGORITHMS_BY_CLIENT or is_by_header or is_by_address:
            return Seen(setting, line.where)
        if algorithm in _ALGORITHMS_WITHOUT_AFFINITY:
            return Missing.of(Reason.NO_AFFINITY, line.where, setting)
        return _unknown(line.where, f"{setting}: whether the key stays the same for a client")

    def _forwarding(self, front: Section, back: Section, layer: Layer) -> Forwarding:
        """Describe the way from a frontend to a backend. For a ``listen`` section, both are the same.

        A request passes the rules of the frontend first, and a response those of the backend.
        """
        title = f"{front.keyword} {self.redact(front.name)}"
        request_lines = [*front.lines] if front is back else [*front.lines, *back.lines]
        # with the lines of `defaults`, which both sections may share, so each line is taken once
        response_lines = tuple(dict.fromkeys((*self._lines(back), *self._lines(front))))
        # the ports of the frontend, and a URL path that leads from them to this backend
        listeners, path = listeners_and_path(front, back.name, self.certificate_base, self.redact)
        return Forwarding(
            title,
            front.where,
            layer,
            self._handshake_blockers(request_lines, front.where),
            wrappers=tuple(self._wrappers(back)),
            listeners=listeners,
            path=path if layer is Layer.HTTP else None,
            timeouts=haproxy_settings.timeouts(self._lines(front), self._lines(back), back.where),
            policies=haproxy_settings.policies(response_lines, front.where, self.redact),
        )

    def _wrappers(self, section: Section) -> Iterator[tuple[Wrapper, str]]:
        """Yield TLS and PROXY if the backend uses them toward a server, each with the first such server's line."""
        default_options = self._default_server_options(section)
        servers = [line for line in section.lines if line.starts("server")]
        for wrapper, enabling in ((Wrapper.TLS, {"ssl"}), (Wrapper.PROXY, _SEND_PROXY)):
            for server in servers:
                if _is_enabled(enabling, options={*default_options, *server.words[3:]}):
                    yield wrapper, server.where
                    break

    def _default_server_options(self, section: Section) -> list[str]:
        """Return the words of all ``default-server`` lines that apply to a section."""
        options: list[str] = []
        for line in self._lines(section):
            if line.starts("default-server"):
                options += line.words[1:]
        return options

    def _handshake_blockers(self, lines: Iterable[HaproxyLine], where: str) -> Evidence[tuple[HandshakeBlocker, ...]]:
        """Return the header rules that break a WebSocket handshake, which HAProxy otherwise forwards.

        The result is unknown if no rule breaks it for certain, but one may: by a condition, a variable or a pattern.
        """
        blockers: list[HandshakeBlocker] = []
        undecided: Missing | None = None
        for line in filter(_is_rule_for_handshake_header, lines):
            header = line.word(2).lower()
            shown = self._rule_without_condition(line)
            if not _may_change_header(line):
                continue
            if _always_changes_header(line):
                expected = f"the header {header.capitalize()} unchanged from the client"
                blockers.append(HandshakeBlocker(line.where, expected, shown))
            else:
                undecided = _unknown(line.where, f"{shown}: its effect on a handshake")
        if undecided is not None and not blockers:
            return undecided
        return Seen(tuple(blockers), where)

    def _rule_without_condition(self, rule: HaproxyLine) -> str:
        """Return a header rule for display, up to its value. Its condition can contain a secret."""
        shown = list(rule.words[:3])
        shown += [self.redact(header_value(value)) for value in rule.words[3:4]]
        return " ".join(shown)


def _is_enabled(enabling: AbstractSet[str], options: set[str]) -> bool:
    """Tell whether a server's options have an ``enabling`` one, such as ssl, and no negation of any, such as no-ssl."""
    disabling = {f"no-{option}" for option in enabling}
    return bool(enabling & options) and not disabling & options


def _certificate_base(sections: tuple[Section, ...]) -> str:
    """Return the directory of the first ``crt-base``; empty without one."""
    for section in sections:
        for line in section.lines:
            if line.starts("crt-base"):
                return line.word(1)
    return ""


def _defaults_of(sections: tuple[Section, ...]) -> dict[str, tuple[HaproxyLine, ...]]:
    """Return the lines of ``defaults`` that apply to each other section, by the position of that section.

    A section takes the defaults that it names with ``from``, or else the last ones before it.
    """
    defaults_by_name: dict[str, tuple[HaproxyLine, ...]] = {}
    latest_defaults: tuple[HaproxyLine, ...] = ()
    defaults_by_section: dict[str, tuple[HaproxyLine, ...]] = {}
    for section in sections:
        named_defaults = defaults_by_name.get(section.base, ()) if section.base else ()
        if section.keyword == "defaults":
            latest_defaults = (*named_defaults, *section.lines)
            defaults_by_name[section.name] = latest_defaults
        else:
            defaults_by_section[section.where] = named_defaults if section.base else latest_defaults
    return defaults_by_section


def _expression(text: str) -> str:
    """Return an expression that selects a backend. Mark it for masking if it has constants, which may be secret."""
    return text if _OF_REQUEST.fullmatch(text) else Unlisted(text)
