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
    return {str(key).lower(): option for key, option in value.items()} if isinstance(value, dict) else {}


def wrappers(balancer: Mapping[str, Any], section: Mapping[str, Any], layer: Layer) -> Iterator[tuple[Wrapper, str]]:
    """Yield the protocols that a service adds toward its servers, each with the word in the file that sets it."""
    settings = options(balancer)
    servers = [options(server) for server in settings["servers"]]
    transports = options(options(section).get("serverstransports"))
    transport = options(transports.get(_name(settings.get("serverstransport"))))
    if layer is Layer.TCP and ("proxyprotocol" in settings or "proxyprotocol" in transport):
        yield Wrapper.PROXY, "proxyProtocol"
    for server in servers:
        address = server.get("url") or server.get("address")
        if isinstance(address, str) and (address.startswith("https://") or server.get("tls") in (True, "true")):
            yield Wrapper.TLS, address
            return


def policies(
    router: Mapping[str, Any],
    section: Mapping[str, Any],
    locate: Callable[[str], str],
    where: str,
    redact: Callable[[str], str],
) -> Policies:
    """Return the content security policy that the middlewares of a router set, following their chains.

    The first middleware that sets one wins, because it is the last to see the response. The policy is unknown if a
    middleware before that is not in this file. ``locate`` returns the line of a middleware.
    """
    # ``options`` returns a mapping with its keys in lower case, and an empty one for any other value
    middlewares = options(section.get("middlewares"))
    remaining_names = _middleware_names(router)
    for _ in range(_MAX_MIDDLEWARES):
        if not remaining_names:
            # no middleware sets a policy
            return Seen((), where)
        name = remaining_names.pop(0)
        if name not in middlewares:
            return content_policy.unknown(where, "a middleware in another file")
        middleware = options(middlewares[name])
        headers = options(middleware.get("headers"))
        value = headers.get("contentsecuritypolicy") or options(headers.get("customresponseheaders")).get(HEADER)
        if isinstance(value, str):
            return content_policy.parse(value, locate(name), redact)
        # a chain stands for its members; the limit of the loop ends a cycle of chains
        remaining_names = [*_middleware_names(middleware.get("chain")), *remaining_names]
    return content_policy.unknown(where, "too many middlewares")


def _middleware_names(owner: object) -> list[str]:
    listed = options(owner).get("middlewares")
    return [_name(reference) for reference in listed] if isinstance(listed, list) else []


def _name(reference: object) -> str:
    return reference.partition("@")[0].lower() if isinstance(reference, str) else ""
