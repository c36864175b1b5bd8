"""Load balancing in a Caddyfile: each ``reverse_proxy``, and each ``proxy`` of the layer4 plugin.

Caddy passes WebSocket handshakes on by itself. Snippets are read where they are imported, or else where they are
defined. Other files that ``import`` names are not read.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.host_port import host_port
from symphony_doctor.formats.proxies import caddy_listeners, caddy_settings
from symphony_doctor.formats.proxies.caddy_tree import CaddyLine, parse_tree, with_snippets
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import Balancing, Forwarding, Layer, Pool, PoolServer, ProxyListener

PROGRAM: Final = "Caddy"
_PROXY: Final = re.compile(rb"^[ \t]*reverse_proxy\b", re.MULTILINE)
_SCHEME: Final = re.compile(r"(?:(https?|h2c|tcp)(?:://|/))?(.+)")
_DEFAULT_PORTS: Final = {"https": 443}
_POLICIES_WITH_AFFINITY: Final = frozenset({"ip_hash", "client_ip_hash", "cookie", "header", "first"})


class _Scope(Struct, frozen=True):
    """The context of a block: its site, and the listeners and the path that lead to it."""

    title: str
    site: CaddyLine
    listeners: tuple[ProxyListener, ...]
    path: str | None = "/"
    layer: Layer = Layer.HTTP
    blocks: tuple[CaddyLine, ...] = ()


def is_caddyfile(data: bytes) -> bool:
    """Tell a Caddyfile from a configuration of nginx, which has no such directive."""
    return _PROXY.search(data) is not None


def parse(data: bytes, path: str, redact: Callable[[str], str]) -> Balancing:
    """Return a pool for each proxy in a Caddyfile. Raises ``FormatError`` with file and line.

    A pool is the list of servers to which one proxy forwards. ``redact`` masks the secrets in a text.
    """
    # the top-level lines with their nested blocks; each import of a snippet is replaced by its content
    tree = with_snippets(parse_tree(data, path), path)
    # the block of global options is the one without an address
    global_options = next((line for line in tree if not line.words), CaddyLine((), 1))

    def listeners_of(site: CaddyLine) -> tuple[ProxyListener, ...]:
        return tuple(caddy_listeners.of_site(site, global_options, path, redact))

    # a file with a single site may omit its braces, so that the site's directives are top-level lines
    only_site = _site_without_braces(tree)
    only_site_listeners = listeners_of(only_site) if only_site else ()
    pools: list[Pool] = []
    for line in tree:
        # a scope is the site that a line belongs to, with the addresses on which that site listens
        title = " ".join(line.words)
        if only_site is not None and _is_of_site(line):
            scope = _Scope(title, only_site, only_site_listeners)
        else:
            scope = _Scope(title, line, listeners_of(line))
        pools += _pools(line, scope, path, redact)
    return Balancing(PROGRAM, tuple(pools))


def _site_without_braces(tree: tuple[CaddyLine, ...]) -> CaddyLine | None:
    """Return the site of a file that omits its braces, as the only site of a file may; else ``None``."""
    lines = list(filter(_is_of_site, tree))
    if not lines or lines[0].block is not None:
        return None
    address, *directives = lines
    return CaddyLine(address.words, address.number, tuple(directives))


def _is_of_site(line: CaddyLine) -> bool:
    """Tell whether a top-level line belongs to a site, and not to the global options, an import or a snippet."""
    return bool(line.words) and line.name != "import" and not line.name.startswith("(")


def _pools(line: CaddyLine, scope: _Scope, file: str, redact: Callable[[str], str]) -> Iterator[Pool]:
    """Yield a pool for each proxy in a line or in its nested blocks. ``scope`` is the context around the line.

    The scope passes down the site, the enclosing blocks, the URL path that leads here, and the listeners. An HTTP proxy
    is ``reverse_proxy``; within a ``layer4`` block, ``proxy`` forwards TCP.
    """
    scope = _scope_inside(line, scope, redact)
    is_proxy = line.name == "reverse_proxy" or (line.name == "proxy" and scope.layer is Layer.TCP)
    if is_proxy:
        yield _pool(line, scope, file, redact)
        return
    for child in line.block or ():
        if line.name == "layer4":
            # each child of this block is a TCP server with its own addresses
            listeners = tuple(caddy_listeners.of_layer4(child, file))
            scope = replace(scope, layer=Layer.TCP, listeners=listeners, path=None)
        yield from _pools(child, scope, file, redact)


def _scope_inside(line: CaddyLine, outer: _Scope, redact: Callable[[str], str]) -> _Scope:
    """Return the context inside a line: the line joins the enclosing blocks, and can narrow the URL path."""
    if line is outer.site:
        return replace(outer, blocks=(line,))
    # a site without braces was never entered as a line, so it is not among the blocks yet
    outer_blocks = outer.blocks or (outer.site,)
    url_path = caddy_listeners.path_within(line, outer.site, outer.path, redact)
    return replace(outer, blocks=(*outer_blocks, line), path=url_path)


def _pool(proxy: CaddyLine, scope: _Scope, file: str, redact: Callable[[str], str]) -> Pool:
    """Convert a proxy directive to a pool, whose only forwarding is that directive itself.

    A pool is the list of servers behind a proxy, and a forwarding is a place that leads to it. If the file may not list
    all servers, ``open_ended`` has the reason.
    """
    where = f"{file}:{proxy.number}"
    affinity = _affinity(proxy, file, redact)
    servers = []
    open_ended = ""
    for dynamic in proxy.named("dynamic"):
        open_ended = f"{file}:{dynamic.number}: Caddy discovers its servers at run time"
    for address, line_number in _addresses(proxy):
        if "{" in address:
            open_ended = f"{where}: a server address contains a variable"
        else:
            servers.append(_server(address, f"{file}:{line_number}", redact))
    title = f"reverse_proxy of {redact(scope.title)}" if scope.title else "reverse_proxy"
    forwarding = Forwarding(
        title,
        where,
        scope.layer,
        obstacles=Seen((), where),  # Caddy passes WebSocket handshakes on by itself
        wrappers=caddy_settings.wrappers(proxy, file),
        listeners=scope.listeners,
        path=scope.path,
        timeouts=caddy_settings.timeouts(proxy, file),
        policies=caddy_settings.policies(scope.blocks, file, redact),
    )
    return Pool(
        title,
        where,
        named=True,
        servers=tuple(servers),
        affinity=affinity,
        used_by=(forwarding,),
        open_ended=open_ended,
    )


def _addresses(proxy: CaddyLine) -> Iterator[tuple[str, int]]:
    """Yield each server address of a proxy with its line number: from its own line, ``to``, ``upstream``, ``dial``."""
    for word in proxy.words[1:]:
        is_matcher = word.startswith(("/", "@", "*"))
        if not is_matcher:
            yield word, proxy.number
    for option in proxy.block or ():
        if option.name in {"to", "upstream"}:
            for line in (option, *option.named("dial")):
                yield from ((word, line.number) for word in line.words[1:])


def _affinity(proxy: CaddyLine, file: str, redact: Callable[[str], str]) -> Evidence[str]:
    """Return the ``lb_policy`` of a proxy if it keeps a client on one server, else why not. The last one counts."""
    affinity: Evidence[str]
    affinity = Missing.of(Reason.NO_AFFINITY, f"{file}:{proxy.number}", "no lb_policy: Caddy chooses at random")
    for line in proxy.named("lb_policy"):
        policy = redact(line.words[1]) if len(line.words) > 1 else ""
        where = f"{file}:{line.number}"
        setting = f"lb_policy {policy}"
        if policy in _POLICIES_WITH_AFFINITY:
            affinity = Seen(setting, where)
        else:
            affinity = Missing.of(Reason.NO_AFFINITY, where, setting)
    return affinity


def _server(written: str, where: str, redact: Callable[[str], str]) -> PoolServer:
    """Convert an address with an optional scheme to a server. A socket file has neither a host nor a port."""
    match = _SCHEME.fullmatch(written)
    scheme, address = match.groups("") if match else ("", written)
    split = None if written.startswith("unix/") else host_port(address, _DEFAULT_PORTS.get(scheme, 80))
    host, port = split or (None, None)
    return PoolServer(redact(address), host, port, where)
