"""Configurations of load balancers of any program, told apart by their content."""

from __future__ import annotations

from collections.abc import Callable

from symphony_doctor.formats.proxies import caddy, haproxy, nginx, traefik, traefik_labels
from symphony_doctor.formats.proxies.haproxy_sections import is_haproxy
from symphony_doctor.formats.proxies.nginx_tree import ReadInclude
from symphony_doctor.model.load_balancer import Balancing


def parse(data: bytes, path: str, read_include: ReadInclude, redact: Callable[[str], str]) -> Balancing:
    """Recognise the program of a configuration, and parse it. Raises ``FormatError``.

    ``read_include`` reads the other files that it names. ``redact`` masks the secrets in a text that may be
    displayed.
    """
    if traefik_labels.is_compose(data):
        return traefik_labels.parse(data, path, read_include, redact)
    if is_haproxy(data):
        return haproxy.parse(data, path, redact)
    if caddy.is_caddyfile(data):
        return caddy.parse(data, path, redact)
    if traefik.is_traefik(data):
        return traefik.parse(data, path, redact)
    return nginx.parse(data, path, read_include, redact)
