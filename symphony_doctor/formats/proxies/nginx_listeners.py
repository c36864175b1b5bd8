"""Where clients reach the servers of an nginx configuration: ports, TLS, names and paths."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, TypeAlias

from symphony_doctor.formats.proxies.listeners import bind_address, host_names, plain_path
from symphony_doctor.formats.proxies.nginx_tree import Directive
from symphony_doctor.model.load_balancer import ProxyListener

_Address: TypeAlias = tuple[str, int | None]
_PLAIN_PATTERN: Final = re.compile(r"\^(/[\w/-]*)(?:/\?)?(?:\(?\.\*\)?)?\$?")
"""A regular expression of a location that only spells out a path."""


class Servers:
    """The servers of ``http`` or ``stream``. Those on one address share its ``listen`` options, such as ``ssl``."""

    def __init__(self, block: Sequence[Directive], show: Callable[[str], str]) -> None:
        self.show = show
        self.certificates = _named(block, "ssl_certificate")
        self.options: dict[_Address, set[str]] = {}
        self.default: dict[_Address, Directive] = {}
        for server in _named(block, "server"):
            for address, options, _ in _listens(server):
                self.options.setdefault(address, set()).update(options)
                if address not in self.default or {"default_server", "default"} & set(options):
                    self.default[address] = server

    def listeners(self, server: Directive) -> tuple[ProxyListener, ...]:
        """Return the listeners of one of the servers."""
        inside = server.block or ()
        written = [name for each in _named(inside, "server_name") for name in each.arguments]
        # .example.com stands for the name and all below it
        names = [each for name in written for each in ((name[1:], f"*{name}") if name[:1] == "." else (name,))]
        has_patterns = any(name.startswith(("~", "$")) or name.endswith("*") for name in written)
        files = [each.arguments[0] for each in _named(inside, "ssl_certificate") or self.certificates if each.arguments]
        found = []
        for address, _, where in _listens(server):
            options = self.options.get(address, set())
            tls = "ssl" in options or any(each.arguments == ("on",) for each in _named(inside, "ssl"))
            found.append(
                ProxyListener(
                    where,
                    *address,
                    tls=tls,
                    names=host_names(names, self.show),
                    takes_other_names=has_patterns or self.default.get(address, server) is server,
                    certificate_files=tuple(self.show(each) for each in files if tls and not re.search(r"\$|:", each)),
                    expects_proxy_protocol="proxy_protocol" in options,
                )
            )
        return tuple(found)


def path_within(block: Directive, outer: str | None, show: Callable[[str], str]) -> str | None:
    """Return a path that leads into a ``location``, an ``if`` or a ``limit_except``; ``None`` if none is certain."""
    if block.name != "location":
        return outer if block.name == "if" and "$http_upgrade" in " ".join(block.arguments) else None
    *modifier, path = block.arguments or ("",)
    if modifier in (["~"], ["~*"]):
        match = _PLAIN_PATTERN.fullmatch(path)
        path = match[1] if match else ""
    return plain_path(path.removeprefix("="), show)


def _named(block: Iterable[Directive], name: str) -> list[Directive]:
    return [each for each in block if each.name == name]


def _listens(server: Directive) -> Iterator[tuple[_Address, tuple[str, ...], str]]:
    """Yield the TCP addresses of a server, each with its options and line."""
    lines = _named(server.block or (), "listen")
    if not lines and not _named(server.block or (), "include"):
        yield ("", 80), (), server.where
    for line in lines:
        address = bind_address(line.arguments[0], 80) if line.arguments else None
        if address is not None and not {"udp", "quic"} & set(line.arguments):
            yield address, line.arguments[1:], line.where
