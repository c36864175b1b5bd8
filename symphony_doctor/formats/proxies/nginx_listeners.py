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


class NginxServers:
    """The servers of ``http`` or ``stream``. Those on one address share its ``listen`` options, such as ``ssl``."""

    def __init__(self, block: Sequence[Directive], redact: Callable[[str], str]) -> None:
        """Collect the options of each address, and its default server: the one marked so, or else the first."""
        self.redact = redact
        self.certificates = _named(block, "ssl_certificate")
        self.options: dict[_Address, set[str]] = {}
        self.default: dict[_Address, Directive] = {}
        for server in _named(block, "server"):
            for address, options, _ in _listens(server):
                self.options.setdefault(address, set()).update(options)
                if address not in self.default or {"default_server", "default"} & set(options):
                    self.default[address] = server

    def listeners(self, server: Directive) -> tuple[ProxyListener, ...]:
        """Return a listener for each TCP address of a ``server`` block."""
        block = server.block or ()
        written_names = _server_names(block)
        has_name_patterns = any(map(_is_name_pattern, written_names))
        has_ssl_directive = any(line.arguments == ("on",) for line in _named(block, "ssl"))
        files = self._certificate_files(block)
        listeners = []
        for address, _, where in _listens(server):
            options = self.options.get(address, set())  # all servers on one address share its `listen` options
            tls = "ssl" in options or has_ssl_directive
            is_default_server = self.default.get(address, server) is server
            listener = ProxyListener(
                where,
                *address,
                tls=tls,
                names=host_names(_with_wildcards(written_names), self.redact),
                takes_other_names=has_name_patterns or is_default_server,
                certificate_files=tuple(map(self.redact, files)) if tls else (),
                expects_proxy_protocol="proxy_protocol" in options,
            )
            listeners.append(listener)
        return tuple(listeners)

    def _certificate_files(self, block: Iterable[Directive]) -> list[str]:
        """Return the certificate files of a server, or else of the outer block. Omit variables and ``data:``."""
        lines = _named(block, "ssl_certificate") or self.certificates
        values = [line.arguments[0] for line in lines if line.arguments]
        return [value for value in values if not re.search(r"\$|:", value)]


def _server_names(block: Sequence[Directive]) -> list[str]:
    """Return the names in all ``server_name`` lines of a server block, as they are written."""
    names: list[str] = []
    for line in _named(block, "server_name"):
        names += line.arguments
    return names


def _is_name_pattern(name: str) -> bool:
    """Tell whether a server name is a regular expression or a variable, or ends with a wildcard."""
    return name.startswith(("~", "$")) or name.endswith("*")


def _with_wildcards(names: Iterable[str]) -> Iterator[str]:
    """Yield the names of a server. ``.example.com`` stands for example.com and ``*.example.com``."""
    for name in names:
        if name.startswith("."):
            yield name[1:]
            yield f"*{name}"
        else:
            yield name


def path_within(block: Directive, outer: str | None, redact: Callable[[str], str]) -> str | None:
    """Return a path that leads into a ``location``, an ``if`` or a ``limit_except``; ``None`` if none is certain."""
    if block.name != "location":
        return outer if block.name == "if" and "$http_upgrade" in " ".join(block.arguments) else None
    *modifier, path = block.arguments or ("",)
    if modifier in (["~"], ["~*"]):
        match = _PLAIN_PATTERN.fullmatch(path)
        path = match[1] if match else ""
    return plain_path(path.removeprefix("="), redact)


def _named(block: Iterable[Directive], name: str) -> list[Directive]:
    return [directive for directive in block if directive.name == name]


def _listens(server: Directive) -> Iterator[tuple[_Address, tuple[str, ...], str]]:
    """Yield the TCP addresses of a server, each with its options and line."""
    lines = _named(server.block or (), "listen")
    if not lines and not _named(server.block or (), "include"):
        yield ("", 80), (), server.where
    for line in lines:
        address = bind_address(line.arguments[0], 80) if line.arguments else None
        if address is not None and not {"udp", "quic"} & set(line.arguments):
            yield address, line.arguments[1:], line.where
