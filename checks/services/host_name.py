"""The external host name of the installation, against the certificates and the proxy that serve it."""

from __future__ import annotations

from symphony_doctor.api import (
    ClientPath,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Located,
    Missing,
    Node,
    Port,
    Protocol,
    ProxyListener,
    Reason,
    Remedy,
    RequestEffect,
    Seen,
    Service,
    Severity,
    State,
    Subject,
    check,
    is_address,
)
from symphony_doctor.internal_api import cluster_finding, gaps_of, items_of, node_finding, one_sample, require

from ..common.causes import DIVIDED, anywhere
from ..common.wording import listing
from ..load_balancer.common import SOURCE, pools_of

_NO_NAME = Missing.of(
    Reason.LACKS, name="the JWT of the Symphony account", detail="single claim that is recognizably a host name"
)
_NOTHING = Missing.of(Reason.NOT_GIVEN, detail="certificate or server name to compare the external host name with")
_FIXED = "Every API token contains this name, and only a new setup changes it."


@one_sample("a load balancer can lead the next connection to another node")
@check(
    "SY004",
    name="external-host-name",
    severity=Severity.WARNING,
    needs=(Kind.SYMPHONY_CONFIG, Kind.CERTIFICATES, Kind.LOAD_BALANCERS, Kind.CLIENT_PATHS),
    explained_by=(*DIVIDED, *anywhere("CF008")),
    affects_requests=RequestEffect.NONE,
)
def external_host_name(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A certificate or the proxy does not have the external host name that Symphony was set up with.

    What it means: extensions and command lines connect to the host name in their API token, first over HTTPS and then
    to NATS. They fail if that name is not served, even while browsers work under a newer name.

    How it is seen: the external host name is in the JWT of the Symphony account. Its claim is not documented, so the
    doctor takes the only claim that is a host name. It compares the name with the server names of the given proxies,
    and with the certificates of the public address and the client ports. A client port may have a certificate for the
    advertised NATS address instead.

    What else it could be: all extensions set SYMPHONY_ADDRESS, or another proxy serves the external host name. With
    --offline, the advertised NATS address is unknown, and may be a name that the certificate has.

    By hand: add the name to the certificate and to the proxy. Do not run the setup again for a new name: it can create
    a new operator, for which your licences and accounts are not valid.

    Verify: `curl https://NAME/api/v1/ping` succeeds without -k, and an extension connects.
    """
    configs = yield from require(cluster, lambda node: node.symphony_config)
    names = {each.value: each for seen in configs.values() for each in seen.value.host_names}
    if len(names) != 1:
        yield from (Gap(None, _NO_NAME),) if configs else ()
        return
    (name,) = names.values()
    yield from gaps_of(cluster, Kind.CERTIFICATES)
    certificates = {node.name: found for node in cluster.nodes if (found := _certificate(node, name.value))}
    if wrong := [entry for is_valid, entry in certificates.values() if not is_valid]:
        yield _not_in_certificate(name, wrong)
    for optional in (cluster.load_balancers, cluster.client_paths):
        if isinstance(optional, Missing) and optional.state is not State.NOT_ASKED:
            yield Gap(None, optional)
    pools = pools_of(cluster, Service.UI)[0] if isinstance(cluster.load_balancers, Seen) else []
    listeners = [each for placed in pools for use in placed.pool.used_by for each in use.listeners]
    paths = items_of(cluster.client_paths)
    public = [each for each in paths if each.is_public and each.protocol is Protocol.HTTP and _is_domain(each.host)]
    if sites := _other_sites(name.value, listeners, public):
        yield _not_in_proxy(name, sites)
    if not (certificates or listeners or any(isinstance(each.certificate, Seen) for each in public)):
        yield Gap(None, _NOTHING)


def _other_sites(name: str, listeners: list[ProxyListener], paths: list[ClientPath]) -> dict[str, tuple[str, ...]]:
    """Return the names of the proxy by the place where they were seen; nothing if it may serve ``name``."""
    # the connection to a public address with this name has its own checks
    if any(_serves(host, name) for each in listeners for host in each.names) or any(
        each.host == name for each in paths
    ):
        return {}
    presented = {each.url: each.certificate.value for each in paths if isinstance(each.certificate, Seen)}
    takes_any = not listeners or any(each.takes_other_names for each in listeners)
    if takes_any and any(each.is_valid_for(name) for each in presented.values()):
        return {}
    # a site without a domain name, such as nginx's _ or localhost, is meant for every name
    is_named = all(any(map(_is_domain, each.names)) for each in listeners)
    sites = {each.where: each.names for each in listeners if is_named}
    return sites or {url: each.names for url, each in presented.items() if each.names}


def _is_domain(host: str) -> bool:
    return "." in host and not is_address(host)


def _certificate(node: Node, name: str) -> tuple[bool, EvidenceEntry] | None:
    """Return whether extensions accept the certificate of the client port; ``None`` if there is none."""
    ports = items_of(node.certificates)
    advertised = [each.host for each in node.ui.value.advertised] if isinstance(node.ui, Seen) else []
    for each in sorted(ports, key=lambda each: not each.live):
        if each.port is Port.CLIENT and isinstance(each.certificate, Seen) and each.certificate.value.names is not None:
            found = each.certificate.value
            entry = EvidenceEntry(node.name, each.where, name, listing(found.names or ("no names",)))
            return any(map(found.is_valid_for, (name, *advertised))), entry
    return None


def _serves(pattern: str, name: str) -> bool:
    return pattern == name or (pattern.startswith("*.") and name.endswith(pattern[1:]))


def _origin(name: Located[str]) -> EvidenceEntry:
    return EvidenceEntry("cluster", name.where, "the external host name", name.value)


def _not_in_certificate(name: Located[str], entries: list[EvidenceEntry]) -> Finding:
    nodes = tuple(each.source for each in entries)
    return node_finding(
        title=f"The NATS certificate of {listing(nodes)} is not valid for the external host name {name.value}",
        detail=f"Extensions that connect to this name will refuse the certificate. {_FIXED}",
        subject=Subject("cluster", "external host name in the NATS certificate"),
        nodes=nodes,
        evidence=(_origin(name), *entries),
        remedies=Remedy(
            f"Reissue the certificate of {listing(nodes)} with {name.value} and all its present names",
            (),
            follow_ups=("Restart Symphony there, one node at a time",),
            restarts_by_hand=tuple(nodes),
        ),
    )


def _not_in_proxy(name: Located[str], sites: dict[str, tuple[str, ...]]) -> Finding:
    served = listing(dict.fromkeys(host for names in sites.values() for host in names))
    return cluster_finding(
        title=f"The proxy is configured for {served}, but the external host name is {name.value}",
        detail=f"Extensions that connect to this name may get another site or certificate. {_FIXED}",
        subject=Subject("cluster", "external host name in the proxy"),
        evidence=(_origin(name), *(EvidenceEntry(SOURCE, at, name.value, listing(each)) for at, each in sites.items())),
        remedies=(
            Remedy(
                f"Add {name.value} to the server names and the certificate of the proxy, and point its DNS there", ()
            ),
            Remedy(f"Set SYMPHONY_ADDRESS to a name of the proxy for every extension: {served}", ()),
        ),
    )
