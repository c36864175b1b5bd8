"""Where clients reach a site of a Caddyfile: its addresses, and the paths of its matchers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from symphony_doctor.formats.proxies.caddy_tree import CaddyLine
from symphony_doctor.formats.proxies.listeners import bind_address, host_names, plain_path
from symphony_doctor.model.load_balancer import ProxyListener


def of_site(site: CaddyLine, options: CaddyLine, file: str, redact: Callable[[str], str]) -> Iterator[ProxyListener]:
    """Yield a listener for each address of a site block in a Caddyfile, on each host that it binds.

    ``options`` is the block of global options, which can change the default ports and the bound hosts.
    """
    bound_hosts = _bound_hosts(site, options)
    certificate_files = tuple(map(redact, _certificate_files(site)))
    expects_proxy_protocol = _expects_proxy_protocol(options)
    for address in _site_addresses(site, options):
        tls = _has_tls(address, site, options)
        for host in bound_hosts:
            yield ProxyListener(
                f"{file}:{site.number}",
                host,
                address.port,
                tls=tls,
                names=host_names([address.name], redact),
                takes_other_names=not address.name,
                certificate_files=certificate_files if tls else (),
                expects_proxy_protocol=expects_proxy_protocol,
            )


class _SiteAddress(NamedTuple):
    """An address of a site block. The scheme and the host name can be empty."""

    scheme: str
    name: str
    port: int | None


def _site_addresses(site: CaddyLine, options: CaddyLine) -> Iterator[_SiteAddress]:
    """Yield the addresses of a site block, such as ``example.com``, ``:8080`` or ``https://example.com:8443/path``.

    An address without a port gets the default port of its scheme, which the global ``options`` can change.
    """
    http_port = _port(options, "http_port", 80)
    https_port = _port(options, "https_port", 443)
    for written in " ".join(site.words).replace(",", " ").split():
        scheme, _, rest = written.rpartition("://")
        host_and_port, _, _ = rest.partition("/")
        address = bind_address(host_and_port or "*", http_port if scheme == "http" else https_port)
        is_snippet_or_named_route = written.startswith(("(", "&"))
        if address is not None and not is_snippet_or_named_route:
            yield _SiteAddress(scheme, *address)


def _has_tls(address: _SiteAddress, site: CaddyLine, options: CaddyLine) -> bool | None:
    """Tell whether Caddy serves an address of a site with TLS; ``None`` if that is unknown.

    The scheme, the HTTP port or a ``tls`` directive decide. Without them, Caddy's automatic HTTPS gives TLS to an
    address with a host name or the HTTPS port. If the global ``options`` turn that off, the answer is unknown.
    """
    if address.scheme == "http" or address.port == _port(options, "http_port", 80):
        return False
    if address.scheme or site.named("tls"):
        return True
    if not address.name and address.port != _port(options, "https_port", 443):
        return False
    is_auto_https_off = any("off" in line.words for line in options.named("auto_https"))
    return None if is_auto_https_off else True


def _bound_hosts(site: CaddyLine, options: CaddyLine) -> list[str]:
    """Return the hosts of a site's ``bind``, or else of ``default_bind``. An empty host stands for all addresses."""
    written: list[str] = []
    for line in site.named("bind") or options.named("default_bind"):
        written += line.words[1:]
    addresses = filter(None, map(bind_address, written or ["*"]))
    return [host for host, _ in addresses]


def _certificate_files(site: CaddyLine) -> Iterator[str]:
    """Yield the certificate of each ``tls CERTIFICATE KEY`` of a site, unless its path has a placeholder."""
    for line in site.named("tls"):
        match line.words:
            case (_, certificate, _key, *_) if "{" not in certificate:
                yield certificate


def _expects_proxy_protocol(options: CaddyLine) -> bool:
    """Tell whether the global options wrap the listeners in the PROXY protocol."""
    for servers in options.named("servers"):
        if any(wrappers.named("proxy_protocol") for wrappers in servers.named("listener_wrappers")):
            return True
    return False


def of_layer4(server: CaddyLine, file: str) -> Iterator[ProxyListener]:
    """Yield the listeners of a server of the layer4 plugin."""
    for word in server.words:
        if address := bind_address(word.removeprefix("tcp/")):
            routes = server.named("route")
            yield ProxyListener(f"{file}:{server.number}", *address, tls=any(route.named("tls") for route in routes))


def path_within(line: CaddyLine, site: CaddyLine, outer: str | None, redact: Callable[[str], str]) -> str | None:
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


def _path_of_named_matcher(matcher: str, site: CaddyLine, outer: str, redact: Callable[[str], str]) -> str | None:
    """Return a URL path with which a WebSocket handshake passes all tests of a Caddy matcher such as ``@ws``.

    That is the path that the matcher tests, or else ``outer``, the path of the enclosing block. Return ``None`` if
    the site does not define the matcher, or if it tests anything but the path and the headers of the handshake.
    """
    tests = _tests_of_matcher(matcher, site)
    path = outer if tests else None
    for test in tests:
        is_handshake_test = test.name == "header" and test.first_argument.lower() in {"connection", "upgrade"}
        if test.name == "path" and len(test.words) > 1:
            path = plain_path(test.first_argument.removesuffix("*"), redact)
        elif not is_handshake_test:
            return None
    return path


def _tests_of_matcher(matcher: str, site: CaddyLine) -> list[CaddyLine]:
    """Return the tests of a named matcher. Each definition has a block of tests, or one test in its own line."""
    tests: list[CaddyLine] = []
    for definition in site.named(matcher):
        tests += definition.block or [CaddyLine(definition.words[1:], definition.number)]
    return tests


def _port(options: CaddyLine, name: str, default: int) -> int | None:
    """Return the port that a global option sets, or ``default`` without the option; ``None`` if it is not valid."""
    values = [line.first_argument for line in options.named(name) if len(line.words) > 1]
    if not values:
        return default
    _, port = bind_address(values[-1]) or ("", None)
    return port
