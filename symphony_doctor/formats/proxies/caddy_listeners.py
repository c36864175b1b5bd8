"""Where clients reach a site of a Caddyfile: its addresses, and the paths of its matchers."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from symphony_doctor.formats.proxies.caddy_tree import Line
from symphony_doctor.formats.proxies.listeners import bind_address, host_names, plain_path
from symphony_doctor.model.load_balancer import ProxyListener


def of_site(site: Line, options: Line, path: str, show: Callable[[str], str]) -> Iterator[ProxyListener]:
    """Yield the listeners of a site. ``options`` is the block of global options."""
    plain = _port(options, "http_port", 80)
    secure = _port(options, "https_port", 443)
    binds = [word for each in site.named("bind") or options.named("default_bind") for word in each.words[1:]]
    files = tuple(show(each.words[1]) for each in site.named("tls") if each.words[2:] and "{" not in each.words[1])
    is_manual = any("off" in each.words for each in options.named("auto_https"))
    wrappers = [each for outer in options.named("servers") for each in outer.named("listener_wrappers")]
    for written in " ".join(site.words).replace(",", " ").split():
        scheme, _, rest = written.rpartition("://")
        address = bind_address(rest.partition("/")[0] or "*", plain if scheme == "http" else secure)
        if address is None or written.startswith(("(", "&")):
            continue
        name, port = address
        tls: bool | None = False
        if scheme != "http" and port != plain and (name or scheme or port == secure or site.named("tls")):
            tls = None if is_manual and not scheme and not site.named("tls") else True
        for bound in filter(None, map(bind_address, binds or ["*"])):
            yield ProxyListener(
                f"{path}:{site.number}",
                bound[0],
                port,
                tls=tls,
                names=host_names([name], show),
                takes_other_names=not name,
                certificate_files=files if tls else (),
                expects_proxy_protocol=any(each.named("proxy_protocol") for each in wrappers),
            )


def of_layer4(server: Line, path: str) -> Iterator[ProxyListener]:
    """Yield the listeners of a server of the layer4 plugin."""
    for word in server.words:
        if address := bind_address(word.removeprefix("tcp/")):
            routes = server.named("route")
            yield ProxyListener(f"{path}:{server.number}", *address, tls=any(each.named("tls") for each in routes))


def path_within(line: Line, site: Line, outer: str | None, show: Callable[[str], str]) -> str | None:
    """Return a path that the matcher of a directive accepts; ``None`` if none is certain."""
    matcher = line.words[1] if len(line.words) > 1 else ""
    if outer is None or line.name == "handle_errors":
        return None
    if matcher.startswith("/"):
        return plain_path(matcher.removesuffix("*"), show)
    if not matcher.startswith("@"):
        return outer
    tests = [test for each in site.named(matcher) for test in each.block or (Line(each.words[1:], each.number),)]
    path: str | None = outer if tests else None
    for test in tests:
        if test.name == "path" and test.words[1:]:
            path = plain_path(test.words[1].removesuffix("*"), show)
        elif test.name != "header" or "".join(test.words[1:2]).lower() not in {"connection", "upgrade"}:
            return None
    return path


def _port(options: Line, name: str, default: int) -> int | None:
    written = [word for each in options.named(name) for word in each.words[1:2]]
    address = bind_address(written[-1]) if written else ("", default)
    return address[1] if address else None
