"""Load balancing in an HAProxy configuration: backends, and the frontends that forward to them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from symphony_doctor.formats.host_port import host_port
from symphony_doctor.formats.proxies import haproxy_settings
from symphony_doctor.formats.proxies.haproxy_listeners import FAMILY, entrance
from symphony_doctor.formats.proxies.haproxy_sections import Line, Section, parse_sections
from symphony_doctor.formats.proxies.nginx_handshake import header_value
from symphony_doctor.formats.secrets.harmless import Unlisted
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import Balancing, Forwarding, Layer, Obstacle, Pool, PoolServer, Wrapper
from symphony_doctor.model.lookup import by_key

Show = Callable[[str], str]

_OF_THE_CLIENT: Final = frozenset({"source", "rdp-cookie"})
_ROUND: Final = frozenset({"roundrobin", "static-rr", "leastconn", "first", "random"})
_BY_HEADER: Final = frozenset({"cookie", "x-forwarded-for", "x-real-ip", "authorization"})
_HOP_BY_HOP: Final = frozenset({"upgrade", "connection"})
_OF_REQUEST: Final = re.compile(
    r"[\w-]*%?\[(?:(?:req|ssl_fc|hdr|src|dst|path|url|var|base|lower|map)[\w.]*(?:\([\w./-]*\))?,?)+\][\w-]*"
)
_SEND_PROXY: Final = frozenset({"send-proxy", "send-proxy-v2", "send-proxy-v2-ssl", "send-proxy-v2-ssl-cn"})
_CONDITIONS: Final = frozenset({"if", "unless"})
_unknown: Final = partial(Missing.of, Reason.UNDECIDED)


def parse(data: bytes, path: str, show: Show) -> Balancing:
    """Read a configuration. Raises ``FormatError`` with file and line."""
    sections, conditions = parse_sections(data, path)
    return _Reader(sections, show).read(conditions)


class _Reader:
    """Reader that turns backends into pools and frontends into forwardings. A ``listen`` section is both."""

    def __init__(self, sections: tuple[Section, ...], show: Show) -> None:
        self.show = show
        self.sections = sections
        self.defaults = _defaults_of(sections)
        self.undecided: list[Missing] = []
        bases = (line.words[1:2] for each in sections for line in each.lines if line.starts("crt-base"))
        self.certificate_base = "".join(next(bases, ()))

    def read(self, conditions: Iterable[Line]) -> Balancing:
        self.undecided += [_unknown(line.where, f"{line.words[0]}: which lines apply") for line in conditions]
        listening = (each for each in self.sections if each.keyword in {"frontend", "listen"})
        fronts = by_key((name, each) for each in listening for name in self._targets(each))
        pools = []
        for section in self.sections:
            if section.keyword in {"backend", "listen"}:
                has_servers = any(line.words[0] in {"server", "server-template"} for line in section.lines)
                own = [section] if section.keyword == "listen" and has_servers else []
                pool = self._pool(section, [*own, *fronts.get(section.name, ())])
                if pool.servers or pool.open_ended:
                    pools.append(pool)
        return Balancing("HAProxy", tuple(pools), tuple(self.undecided))

    def _lines(self, section: Section) -> tuple[Line, ...]:
        """Return the lines that apply to a section: those of its defaults, then its own."""
        return (*self.defaults[section.where], *section.lines)

    def _targets(self, section: Section) -> Iterator[str]:
        default = None
        for line in self._lines(section):
            if line.starts("default_backend") and len(line.words) > 1:
                default = line.words[1]
            elif line.starts("use_backend") and len(line.words) > 1:
                if "%" in line.words[1] or "$" in line.words[1]:
                    self.undecided.append(
                        _unknown(line.where, f"use_backend {self.show(_expression(line.words[1]))}: its destination")
                    )
                else:
                    yield line.words[1]
        if default is not None:
            yield default

    def _layer(self, section: Section) -> Layer:
        modes = [line.words[1] for line in self._lines(section) if line.starts("mode") and len(line.words) > 1]
        return Layer.HTTP if modes and modes[-1] == "http" else Layer.TCP

    def _pool(self, section: Section, fronts: Iterable[Section]) -> Pool:
        servers: list[PoolServer] = []
        open_ended = ""
        for line in section.lines:
            if line.starts("server-template"):
                open_ended = f"{line.where}: HAProxy discovers its servers at run time"
            elif line.starts("server") and len(line.words) > 2:  # noqa: PLR2004 - server NAME ADDRESS
                if "$" in line.words[2]:
                    open_ended = f"{line.where}: a server address contains an environment variable"
                else:
                    servers.append(self._server(line))
        layer = self._layer(section)
        every = tuple(dict.fromkeys(front.where for front in fronts))
        by_place = {front.where: front for front in self.sections}
        return Pool(
            title=f"{section.keyword} {self.show(section.name)}",
            where=section.where,
            named=True,
            servers=tuple(servers),
            affinity=self._affinity(section, layer),
            used_by=tuple(self._forwarding(by_place[where], section, layer) for where in every),
            open_ended=open_ended,
        )

    def _server(self, line: Line) -> PoolServer:
        address = FAMILY.sub("", line.words[2])
        options = line.words[3:]
        split = host_port(address) if "@" not in address else None
        weight = options[options.index("weight") + 1] if "weight" in options[:-1] else ""
        return PoolServer(
            address=self.show(address),
            host=split[0] if split else None,
            port=split[1] if split else None,
            where=line.where,
            backup="backup" in options,
            unused="disabled" if "disabled" in options else "weight 0" if weight == "0" else "",
        )

    def _affinity(self, section: Section, layer: Layer) -> Evidence[str]:
        lines = self._lines(section)
        balance = next((line for line in reversed(lines) if line.starts("balance") and len(line.words) > 1), None)
        stick = next((line for verb in ("on", "match") for line in section.lines if line.starts("stick", verb)), None)
        if stick is not None:
            return Seen(self.show(" ".join(stick.words[:3])), stick.where)
        cookie = next((line for line in reversed(lines) if line.starts("cookie") and len(line.words) > 1), None)
        if cookie is not None and layer is Layer.HTTP:
            lacking = [each.where for each in section.lines if each.starts("server") and "cookie" not in each.words[3:]]
            if not lacking or "dynamic" in cookie.words:
                return Seen(self.show(" ".join(cookie.words[:2])), cookie.where)
            return Missing.of(
                Reason.NO_AFFINITY, cookie.where, f"a cookie, and servers without a cookie value at {lacking[0]}"
            )
        return self._balance(balance)

    def _balance(self, line: Line | None) -> Evidence[str]:
        if line is None:
            return Missing.of(Reason.NO_AFFINITY, detail="no balance source, cookie or stick on")
        words = f"balance {self.show(' '.join(line.words[1:3]))}"
        algorithm, _, argument = line.words[1].partition("(")
        is_by_header = algorithm == "hdr" and argument.rstrip(")").lower() in _BY_HEADER
        is_by_address = algorithm == "hash" and "".join(line.words[2:3]).split(",")[0] == "src"
        if algorithm in _OF_THE_CLIENT or is_by_header or is_by_address:
            return Seen(words, line.where)
        if algorithm in _ROUND:
            return Missing.of(Reason.NO_AFFINITY, line.where, words)
        return _unknown(line.where, f"{words}: whether the key stays the same for a client")

    def _forwarding(self, front: Section, back: Section, layer: Layer) -> Forwarding:
        title = f"{front.keyword} {self.show(front.name)}"
        lines = [*front.lines] if front is back else [*front.lines, *back.lines]
        responses = tuple(dict.fromkeys((*self._lines(back), *self._lines(front))))
        listeners, path = entrance(front, back.name, self.certificate_base, self.show)
        return Forwarding(
            title,
            front.where,
            layer,
            self._obstacles(lines, front.where),
            wrappers=tuple(self._wrappers(back)),
            listeners=listeners,
            path=path if layer is Layer.HTTP else None,
            timeouts=haproxy_settings.timeouts(self._lines(front), self._lines(back), back.where),
            policies=haproxy_settings.policies(responses, front.where, self.show),
        )

    def _wrappers(self, section: Section) -> Iterator[tuple[Wrapper, str]]:
        """Yield TLS and PROXY if the backend uses them toward a server, each with the first such server's line."""
        shared = [word for line in self._lines(section) if line.starts("default-server") for word in line.words[1:]]
        for wrapper, words, off in (
            (Wrapper.TLS, {"ssl"}, {"no-ssl"}),
            (Wrapper.PROXY, _SEND_PROXY, {f"no-{word}" for word in _SEND_PROXY}),
        ):
            for line in section.lines:
                options = {*shared, *line.words[3:]} if line.starts("server") else set()
                if words & options and not off & options:
                    yield wrapper, line.where
                    break

    def _obstacles(self, lines: Iterable[Line], where: str) -> Evidence[tuple[Obstacle, ...]]:
        """Return the header rules that break a WebSocket handshake, which HAProxy otherwise forwards."""
        found: list[Obstacle] = []
        undecided: Missing | None = None
        for line in lines:
            if not line.starts("http-request") or len(line.words) < 3 or line.words[2].lower() not in _HOP_BY_HOP:  # noqa: PLR2004
                continue
            action = line.words[1]
            header = line.words[2].lower()
            value = " ".join(line.words[3:4]).lower()
            # omit the rule's condition, which can contain a secret
            shown = " ".join((*line.words[:3], *(self.show(header_value(each)) for each in line.words[3:4])))
            if action == "set-header" and value == {"upgrade": "websocket", "connection": "upgrade"}[header]:
                continue
            if action in {"del-header", "set-header"} and not _CONDITIONS & set(line.words) and "%" not in value:
                found.append(Obstacle(line.where, f"the header {header.capitalize()} unchanged from the client", shown))
            elif action in {"del-header", "set-header", "replace-header", "replace-value"}:
                undecided = _unknown(line.where, f"{shown}: its effect on a handshake")
        return undecided if undecided is not None and not found else Seen(tuple(found), where)


def _defaults_of(sections: tuple[Section, ...]) -> dict[str, tuple[Line, ...]]:
    """Return the lines of the defaults that hold for each section: the ones it names, else the last before it."""
    named: dict[str, tuple[Line, ...]] = {}
    last: tuple[Line, ...] = ()
    found: dict[str, tuple[Line, ...]] = {}
    for section in sections:
        if section.keyword == "defaults":
            last = (*(named.get(section.base, ()) if section.base else ()), *section.lines)
            named[section.name] = last
        else:
            found[section.where] = named.get(section.base, ()) if section.base else last
    return found


def _expression(text: str) -> str:
    """Return an expression that selects a backend. Mark it for masking if it has constants, which may be secret."""
    return text if _OF_REQUEST.fullmatch(text) else Unlisted(text)
