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
from symphony_doctor.formats.proxies.caddy_tree import Line, parse_tree, with_snippets
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import Balancing, Forwarding, Layer, Pool, PoolServer, ProxyListener

PROGRAM: Final = "Caddy"
_PROXY: Final = re.compile(rb"^[ \t]*reverse_proxy\b", re.MULTILINE)
_SCHEME: Final = re.compile(r"(?:(https?|h2c|tcp)(?:://|/))?(.+)")
_PORTS: Final = {"https": 443}
_STEADY: Final = frozenset({"ip_hash", "client_ip_hash", "cookie", "header", "first"})


class _Scope(Struct, frozen=True):
    """The context of a block: its site, and the listeners and the path that lead to it."""

    title: str
    site: Line
    listeners: tuple[ProxyListener, ...]
    path: str | None = "/"
    layer: Layer = Layer.HTTP
    blocks: tuple[Line, ...] = ()


def is_caddyfile(data: bytes) -> bool:
    """Tell a Caddyfile from a configuration of nginx, which has no such directive."""
    return _PROXY.search(data) is not None


def parse(data: bytes, path: str, show: Callable[[str], str]) -> Balancing:
    """Read a Caddyfile. Raises ``FormatError`` with file and line."""
    tree = with_snippets(parse_tree(data, path), path)
    options = next((each for each in tree if not each.words), Line((), 1))
    rest = list(filter(_is_of_site, tree))
    # the only site of a file needs no braces
    only = Line(rest[0].words, rest[0].number, tuple(rest[1:])) if rest and rest[0].block is None else None
    shared = tuple(caddy_listeners.of_site(only, options, path, show)) if only else ()
    pools: list[Pool] = []
    for line in tree:
        if only is not None and _is_of_site(line):
            scope = _Scope(" ".join(line.words), only, shared)
        else:
            scope = _Scope(" ".join(line.words), line, tuple(caddy_listeners.of_site(line, options, path, show)))
        pools += _pools(line, scope, path, show)
    return Balancing(PROGRAM, tuple(pools))


def _is_of_site(line: Line) -> bool:
    return bool(line.words) and line.name != "import" and not line.name.startswith("(")


def _pools(line: Line, scope: _Scope, path: str, show: Callable[[str], str]) -> Iterator[Pool]:
    scope = replace(scope, blocks=(*(scope.blocks or (scope.site,)), line) if line is not scope.site else (line,))
    if line is not scope.site:
        scope = replace(scope, path=caddy_listeners.path_within(line, scope.site, scope.path, show))
    if line.name == "reverse_proxy" or (line.name == "proxy" and scope.layer is Layer.TCP):
        yield _pool(line, scope, path, show)
        return
    for each in line.block or ():
        if line.name == "layer4":
            scope = replace(scope, layer=Layer.TCP, listeners=tuple(caddy_listeners.of_layer4(each, path)), path=None)
        yield from _pools(each, scope, path, show)


def _pool(line: Line, scope: _Scope, path: str, show: Callable[[str], str]) -> Pool:
    where = f"{path}:{line.number}"
    written = [(word, line.number) for word in line.words[1:] if not word.startswith(("/", "@", "*"))]
    policy: Evidence[str] = Missing.of(Reason.NO_AFFINITY, where, "no lb_policy: Caddy chooses at random")
    open_ended = ""
    for each in line.block or ():
        match each.name:
            case "to" | "upstream":
                written += [(word, one.number) for one in (each, *each.named("dial")) for word in one.words[1:]]
            case "dynamic":
                open_ended = f"{path}:{each.number}: Caddy discovers its servers at run time"
            case "lb_policy":
                method = show(each.words[1]) if len(each.words) > 1 else ""
                place = f"{path}:{each.number}"
                words = f"lb_policy {method}"
                policy = Seen(words, place) if method in _STEADY else Missing.of(Reason.NO_AFFINITY, place, words)
            case _:
                pass
    if any("{" in word for word, _ in written):
        open_ended = f"{where}: a server address contains a variable"
    servers = tuple(_server(word, f"{path}:{number}", show) for word, number in written if "{" not in word)
    title = f"reverse_proxy of {show(scope.title)}" if scope.title else "reverse_proxy"
    forwarding = Forwarding(
        title,
        where,
        scope.layer,
        Seen((), where),
        wrappers=caddy_settings.wrappers(line, path),
        listeners=scope.listeners,
        path=scope.path,
        timeouts=caddy_settings.timeouts(line, path),
        policies=caddy_settings.policies(scope.blocks, path, show),
    )
    return Pool(title, where, True, servers, policy, (forwarding,), open_ended)  # noqa: FBT003 - a positional field


def _server(written: str, where: str, show: Callable[[str], str]) -> PoolServer:
    match = _SCHEME.fullmatch(written)
    scheme, address = (match[1], match[2]) if match else ("", written)
    split = host_port(address, _PORTS.get(scheme or "", 80)) if not written.startswith("unix/") else None
    return PoolServer(show(address), split[0] if split else None, split[1] if split else None, where)
