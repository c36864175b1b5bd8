"""Where clients reach a site of a Caddyfile: its addresses, and the paths of its matchers."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from symphony_doctor.formats.proxies.caddy_tree import Line
from symphony_doctor.formats.proxies.listeners import bind_address, host_names, plain_path
from symphony_doctor.model.load_balancer import ProxyListener


def of_site(site: Line, options: Line, file: str, redact: Callable[[str], str]) -> Iterator[ProxyListener]:
    """Yield a listener for each address of a site block in a Caddyfile, on each host that it binds.

    An address is such as ``example.com``, ``:8080`` or ``https://example.com:8443/path``. ``options`` is the block
    of global options, which can change the default ports and the bound hosts.
    """
    http_port = _port(options, "http_port", 80)
    https_port = _port(options, "https_port", 443)
    bound_hosts = _bound_hosts(site, options)
    certificate_files = tuple(map(redact, _certificate_files(site)))
    has_tls_directive = bool(site.named("tls"))
    is_auto_https_off = any("off" in line.words for line in options.named("auto_https"))
    expects_proxy_protocol = _expects_proxy_protocol(options)
    for written in " ".join(site.words).replace(",", " ").split():
        scheme, _, rest = written.rpartition("://")
        host_and_port, _, _ = rest.partition("/")
        address = bind_address(host_and_port or "*", http_port if scheme == "http" else https_port)
        is_snippet_or_named_route = written.startswith(("(", "&"))
        if address is None or is_snippet_or_named_route:
            continue
        name, port = address
        tls: bool | None
        if scheme == "http" or port == http_port:
            tls = False
        elif scheme or has_tls_directive:
            tls = True
        elif name or port == https_port:
            # Caddy's automatic HTTPS gives such an address TLS; if that is off, it is unknown (None)
            tls = None if is_auto_https_off else True
        else:
            tls = False
        for host in bound_hosts:
            yield ProxyListener(
                f"{file}:{site.number}",
                host,
                port,
                tls=tls,
                names=host_names([name], redact),
                takes_other_names=not name,
                certificate_files=certificate_files if tls else (),
                expects_proxy_protocol=expects_proxy_protocol,
            )


def _bound_hosts(site: Line, options: Line) -> list[str]:
    """Return the hosts of a site's ``bind``, or else of ``default_bind``. An empty host stands for all addresses."""
    written: list[str] = []
    for line in site.named("bind") or options.named("default_bind"):
        written += line.words[1:]
    addresses = filter(None, map(bind_address, written or ["*"]))
    return [host for host, _ in addresses]


def _certificate_files(site: Line) -> Iterator[str]:
    """Yield the certificate of each ``tls CERTIFICATE KEY`` of a site, unless its path has a placeholder."""
    for line in site.named("tls"):
        match line.words:
            case (_, certificate, _key, *_) if "{" not in certificate:
                yield certificate


def _expects_proxy_protocol(options: Line) -> bool:
    """Tell whether the global options wrap the listeners in the PROXY protocol."""
    for servers in options.named("servers"):
        if any(wrappers.named("proxy_protocol") for wrappers in servers.named("listener_wrappers")):
            return True
    return False


def of_layer4(server: Line, file: str) -> Iterator[ProxyListener]:
    """Yield the listeners of a server of the layer4 plugin."""
    for word in server.words:
        if address := bind_address(word.removeprefix("tcp/")):
            routes = server.named("route")
            yield ProxyListener(f"{file}:{server.number}", *address, tls=any(route.named("tls") for route in routes))


def path_within(line: Line, site: Line, outer: str | None, redact: Callable[[str], str]) -> str | None:
    """Return a URL path that the matcher of a directive accepts; ``None`` if none is certain.

    ``outer`` is such a path for the surrounding block. A directive without a matcher has the same.
    """
    if outer is None or line.name == "handle_errors":
        return None
    matcher = line.first_argument
    if matcher.startswith("/"):
        return plain_path(matcher.removesuffix("*"), redact)
    if matcher.startswith("@"):
        return _path_of_named_matcher(matcher, site, outer, redact)
    return outer


def _path_of_named_matcher(matcher: str, site: Line, outer: str, redact: Callable[[str], str]) -> str | None:
    """Return a URL path with which a WebSocket handshake passes all tests of a Caddy matcher such as ``@ws``.

    That is the path that the matcher tests, or else ``outer``, the path of the enclosing block. Return ``None`` if
    the site does not define the matcher, or if it tests anything but the path and the headers of the handshake.
    """
    tests: list[Line] = []
    for definition in site.named(matcher):
        # a matcher has a block of tests, or one test in its own line
        tests += definition.block or [Line(definition.words[1:], definition.number)]
    path = outer if tests else None
    for test in tests:
        is_handshake_test = test.name == "header" and test.first_argument.lower() in {"connection", "upgrade"}
        if test.name == "path" and len(test.words) > 1:
            path = plain_path(test.first_argument.removesuffix("*"), redact)
        elif not is_handshake_test:
            return None
    return path


def _port(options: Line, name: str, default: int) -> int | None:
    """Return the port that a global option sets, or ``default`` without the option; ``None`` if it is not valid."""
    values = [line.first_argument for line in options.named(name) if len(line.words) > 1]
    if not values:
        return default
    _, port = bind_address(values[-1]) or ("", None)
    return port
