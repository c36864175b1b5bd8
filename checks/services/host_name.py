"""The external host name of the installation, against the certificates and the proxy that serve it."""

from __future__ import annotations

from symphony_doctor.api import (
    Because,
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
    Reason,
    Remedy,
    Same,
    Seen,
    Service,
    Severity,
    State,
    Subject,
    check,
    is_address,
    known,
)

from ..common.wording import DIVIDED, listing
from ..load_balancer.common import SOURCE, pools_of

_NO_NAME = Missing.of(
    Reason.LACKS, name="the JWT of the Symphony account", detail="single claim that is recognizably a host name"
)
_NOTHING = Missing.of(Reason.NOT_GIVEN, detail="certificate or server name to compare the external host name with")
_FIXED = "Every API token contains this name, and only a new setup changes it."


@check(
    "SY004",
    name="external-host-name",
    severity=Severity.WARNING,
    needs=(Kind.SYMPHONY_CONFIG, Kind.CERTIFICATES, Kind.LOAD_BALANCERS),
    explained_by=(*DIVIDED, Because("CF008", Same.CLUSTER)),
)
def external_host_name(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A certificate or the proxy does not have the external host name that Symphony was set up with.

    What it means: extensions and command lines connect to the host name in their API token, first over HTTPS and then
    to NATS. They fail if that name is not served, even while browsers work under a newer name.

    How it is seen: the external host name is in the JWT of the Symphony account. Its claim is not documented, so the
    doctor takes the only claim that is a host name. It compares the name with the certificates of the client ports, and
    with the server names of the given proxies. A certificate for the advertised NATS address is accepted too.

    What else it could be: all extensions set SYMPHONY_ADDRESS, or another proxy serves the external host name. With
    --offline, the advertised NATS address is unknown, and may be a name that the certificate has.

    By hand: add the name to the certificate and to the proxy. Do not run the setup again for a new name: it can create
    a new operator, for which your licences and accounts are not valid.

    Verify: `curl https://NAME/api/v1/ping` succeeds without -k, and an extension connects.
    """
    configs, gaps = known(cluster, lambda node: node.symphony_config)
    yield from gaps
    names = {each.value: each for seen in configs.values() for each in seen.value.host_names}
    if len(names) != 1:
        yield from (Gap(None, _NO_NAME),) if configs else ()
        return
    (name,) = names.values()
    _, gaps = known(cluster, lambda node: node.certificates)
    yield from gaps
    certificates = {node.name: found for node in cluster.nodes if (found := _certificate(node, name.value))}
    if wrong := [entry for is_valid, entry in certificates.values() if not is_valid]:
        yield _not_in_certificate(name, wrong)
    pools, _ = pools_of(cluster, Service.UI)
    listeners = [each for placed in pools for use in placed.pool.used_by for each in use.listeners]
    # a site without a domain name, such as nginx's _ or localhost, is meant for every name
    named = [each for each in listeners if any("." in host and not is_address(host) for host in each.names)]
    if named == listeners != [] and not any(_serves(host, name.value) for each in named for host in each.names):
        yield _not_in_proxy(name, {each.where: each.names for each in named})
    if isinstance(cluster.load_balancers, Missing) and cluster.load_balancers.state is not State.NOT_ASKED:
        yield Gap(None, cluster.load_balancers)
    elif not (certificates or listeners):
        yield Gap(None, _NOTHING)


def _certificate(node: Node, name: str) -> tuple[bool, EvidenceEntry] | None:
    """Return whether extensions accept the certificate of the client port; ``None`` if there is none."""
    ports = node.certificates.value if isinstance(node.certificates, Seen) else ()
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
    return Finding(
        title=f"The NATS certificate of {listing(nodes)} is not valid for the external host name {name.value}",
        detail=f"Extensions that connect to this name refuse the certificate. {_FIXED}",
        subject=Subject("cluster", "external host name in the NATS certificate"),
        nodes=nodes,
        evidence=(_origin(name), *entries),
        remedies=(
            Remedy(
                f"Reissue the certificate of {listing(nodes)} with {name.value} and all its present names. Then "
                "restart Symphony there, one node at a time",
                (),
            ),
        ),
    )


def _not_in_proxy(name: Located[str], sites: dict[str, tuple[str, ...]]) -> Finding:
    served = listing(dict.fromkeys(host for names in sites.values() for host in names))
    return Finding(
        title=f"The proxy is configured for {served}, but the external host name is {name.value}",
        detail=f"Extensions that connect to this name may get another site or certificate. {_FIXED}",
        subject=Subject("cluster", "external host name in the proxy"),
        nodes=(),
        evidence=(_origin(name), *(EvidenceEntry(SOURCE, at, name.value, listing(each)) for at, each in sites.items())),
        remedies=(
            Remedy(
                f"Add {name.value} to the server names and the certificate of the proxy, and point its DNS there", ()
            ),
            Remedy(f"Or set SYMPHONY_ADDRESS to a name of the proxy for every extension: {served}", ()),
        ),
    )
