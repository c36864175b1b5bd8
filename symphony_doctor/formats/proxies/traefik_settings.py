"""The wrappers of a service of Traefik, and the content security policies of a router."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from symphony_doctor.formats.proxies import content_policy
from symphony_doctor.formats.proxies.content_policy import HEADER, Policies
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.load_balancer import Layer, Wrapper

_MAX_MIDDLEWARES: Final = 100
"""A limit for expanding middleware chains, which can contain each other."""


def options(value: object) -> Mapping[str, Any]:
    """Return a group of options by lower-case name, as Traefik compares them; empty for anything else."""
    return {str(key).lower(): each for key, each in value.items()} if isinstance(value, dict) else {}


def wrappers(balancer: Mapping[str, Any], section: Mapping[str, Any], layer: Layer) -> Iterator[tuple[Wrapper, str]]:
    """Yield the protocols that a service adds toward its servers, each with the word in the file that sets it."""
    own = options(balancer)
    servers = [options(each) for each in own["servers"]]
    transports = options(options(section).get("serverstransports"))
    transport = options(transports.get(_name(own.get("serverstransport"))))
    if layer is Layer.TCP and ("proxyprotocol" in own or "proxyprotocol" in transport):
        yield Wrapper.PROXY, "proxyProtocol"
    for each in servers:
        address = each.get("url") or each.get("address")
        if isinstance(address, str) and (address.startswith("https://") or each.get("tls") in (True, "true")):
            yield Wrapper.TLS, address
            return


def policies(
    router: Mapping[str, Any],
    section: Mapping[str, Any],
    place: Callable[[str], str],
    where: str,
    show: Callable[[str], str],
) -> Policies:
    """Return the policy of a router. The first middleware that sets one is the last to see the response."""
    defined = options(section.get("middlewares"))
    waiting = _names(router)
    for _ in range(_MAX_MIDDLEWARES):
        if not waiting:
            return Seen((), where)
        name = waiting.pop(0)
        if name not in defined:
            return content_policy.unknown(where, "a middleware in another file")
        middleware = options(defined[name])
        headers = options(middleware.get("headers"))
        value = headers.get("contentsecuritypolicy") or options(headers.get("customresponseheaders")).get(HEADER)
        if isinstance(value, str):
            return content_policy.parse(value, place(name), show)
        waiting[:0] = _names(middleware.get("chain"))
    return content_policy.unknown(where, "too many middlewares")


def _names(owner: object) -> list[str]:
    listed = options(owner).get("middlewares")
    return [_name(each) for each in listed] if isinstance(listed, list) else []


def _name(reference: object) -> str:
    return reference.partition("@")[0].lower() if isinstance(reference, str) else ""
