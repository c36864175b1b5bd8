"""The external host name of the installation, against the certificates and the proxy that serve it."""

from __future__ import annotations

from collections.abc import Generator
from itertools import chain

from symphony_doctor.api import (
    Certificate,
    ClientPath,
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Iterable,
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
    Subject,
    SymphonyConfig,
    check,
    is_address,
)
from symphony_doctor.internal_api import cluster_finding, gaps_of, items_of, node_finding, one_sample, require

from ..common.causes import DIVIDED, anywhere
from ..common.wording import listing
from ..load_balancer.common import SOURCE, forwardings, pools_of

_NO_SINGLE_HOST_NAME = Missing.of(
    Reason.LACKS, name="the JWT of the Symphony account", detail="single claim that is recognizably a host name"
)
_NOTHING_TO_COMPARE = Missing.of(
    Reason.NOT_GIVEN, detail="certificate or server name to compare the external host name with"
)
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
    if not configs:
        return
    name = _only_host_name(configs.values())
    if name is None:
        yield Gap(None, _NO_SINGLE_HOST_NAME)
        return

    has_compared_certificates = yield from _compare_with_client_certificates(cluster, name)
    has_compared_proxies = yield from _compare_with_proxies(cluster, name)
    if not has_compared_certificates and not has_compared_proxies:
        yield Gap(None, _NOTHING_TO_COMPARE)


def _compare_with_client_certificates(cluster: Cluster, name: Located[str]) -> Generator[Finding | Gap, None, bool]:
    """Yield a finding if the certificate of a client port is not valid for the external host name.

    Also yield the gaps of unread certificates. Return whether any certificate was known, and so could be compared.
    """
    yield from gaps_of(cluster, Kind.CERTIFICATES)
    # for each node with a known certificate on its client port: whether extensions accept it, and its evidence
    certificates = list(filter(None, (_judge_certificate(node, name.value) for node in cluster.nodes)))
    if refused_certificates := [entry for is_valid, entry in certificates if not is_valid]:
        yield _not_in_certificate(name, refused_certificates)
    return bool(certificates)


def _compare_with_proxies(cluster: Cluster, name: Located[str]) -> Generator[Finding | Gap, None, bool]:
    """Yield a finding if the proxies or the public address serve other sites than the external host name.

    Also yield the gaps of unread proxies. Return whether there was anything to compare: a proxy's listener for the
    UI, or a certificate of the public address.
    """
    yield from _gaps_of_proxy_sources(cluster)
    listeners = _ui_listeners(cluster)
    public_paths = _public_ui_paths(cluster)
    if sites_served_instead := _other_sites(name.value, listeners, public_paths):
        yield _not_in_proxy(name, sites_served_instead)
    return bool(listeners or _certificates_by_url(public_paths))


def _only_host_name(configs: Iterable[Seen[SymphonyConfig]]) -> Located[str] | None:
    """Return the external host name, or ``None`` unless the nodes' JWTs contain exactly one host name."""
    host_names: dict[str, Located[str]] = {}
    for config in configs:
        host_names |= {candidate.value: candidate for candidate in config.value.host_names}
    if len(host_names) != 1:
        return None
    (name,) = host_names.values()
    return name


def _gaps_of_proxy_sources(cluster: Cluster) -> Iterator[Gap]:
    """Yield a gap if the proxy's files or the public addresses, which are optional, were requested and not read."""
    for optional_source in (cluster.load_balancers, cluster.client_paths):
        if isinstance(optional_source, Missing) and optional_source.state is not EvidenceState.NOT_ASKED:
            yield Gap(None, optional_source)


def _public_ui_paths(cluster: Cluster) -> list[ClientPath]:
    """Return the doctor's HTTP connections to the public addresses that have a domain name."""
    return [
        path
        for path in items_of(cluster.client_paths)
        if path.is_public and path.protocol is Protocol.HTTP and _is_domain(path.host)
    ]


def _certificates_by_url(paths: list[ClientPath]) -> dict[str, Certificate]:
    return {path.url: path.certificate.value for path in paths if isinstance(path.certificate, Seen)}


def _ui_listeners(cluster: Cluster) -> list[ProxyListener]:
    """Return the listeners of the given load balancers that forward to the UI ports."""
    if not isinstance(cluster.load_balancers, Seen):
        return []
    pools, _ = pools_of(cluster, Service.UI)
    return list(chain.from_iterable(forwarding.listeners for _, forwarding in forwardings(pools)))


def _other_sites(name: str, listeners: list[ProxyListener], paths: list[ClientPath]) -> dict[str, tuple[str, ...]]:
    """Return the host names that the proxy serves instead of ``name``, by the place where they were seen.

    They are from the ``listeners`` in its file, else from the certificates at the public addresses in ``paths``.
    Return nothing if the proxy may serve ``name`` too.
    """
    # the connection to a public address with this name has its own checks
    is_public_address = any(path.host == name for path in paths)
    if _is_configured(name, listeners) or is_public_address:
        return {}
    certificates = _certificates_by_url(paths)
    # a default site takes any name, so it is enough that the proxy's certificate is valid for this one
    if _is_served_by_default_site(name, listeners, certificates.values()):
        return {}
    # the file shows the served names only if no site is meant for every name, as nginx's ``_`` is
    if _do_all_have_domains(listeners):
        return {listener.where: listener.names for listener in listeners}
    return {url: certificate.names for url, certificate in certificates.items() if certificate.names}


def _is_configured(name: str, listeners: list[ProxyListener]) -> bool:
    patterns = chain.from_iterable(listener.names for listener in listeners)
    return any(_serves(pattern, name) for pattern in patterns)


def _is_served_by_default_site(name: str, listeners: list[ProxyListener], certificates: Iterable[Certificate]) -> bool:
    """Tell whether a proxy with a default site, or with an unknown file, presents a certificate for ``name``."""
    may_take_any_name = not listeners or any(listener.takes_other_names for listener in listeners)
    return may_take_any_name and any(certificate.is_valid_for(name) for certificate in certificates)


def _do_all_have_domains(listeners: list[ProxyListener]) -> bool:
    """Tell whether a proxy's file shows the names that it serves, because every listener has a domain name.

    A site without a domain name, such as nginx's ``_`` or localhost, is meant for every name.
    """
    return bool(listeners) and all(any(map(_is_domain, listener.names)) for listener in listeners)


def _is_domain(host: str) -> bool:
    return "." in host and not is_address(host)


def _judge_certificate(node: Node, name: str) -> tuple[bool, EvidenceEntry] | None:
    """Tell whether extensions accept the certificate of a node's client port, and return it as evidence.

    It must contain ``name`` or an advertised NATS host. Return ``None`` if no certificate with its names is known.
    """
    advertised_hosts = [address.host for address in node.ui.value.advertised] if isinstance(node.ui, Seen) else []
    # a certificate that the port has presented (``live``) takes precedence over one that was read from a file
    ports_before_files = sorted(items_of(node.certificates), key=lambda entry: not entry.live)
    for entry in ports_before_files:
        if entry.port is Port.CLIENT and isinstance(entry.certificate, Seen):
            certificate = entry.certificate.value
            if certificate.names is not None:
                is_valid = any(map(certificate.is_valid_for, (name, *advertised_hosts)))
                return is_valid, EvidenceEntry(
                    node.name, entry.where, name, listing(certificate.names or ("no names",))
                )
    return None


def _serves(pattern: str, name: str) -> bool:
    return pattern == name or (pattern.startswith("*.") and name.endswith(pattern[1:]))


def _origin(name: Located[str]) -> EvidenceEntry:
    return EvidenceEntry("cluster", name.where, "the external host name", name.value)


def _not_in_certificate(name: Located[str], entries: list[EvidenceEntry]) -> Finding:
    """Return the finding for client ports whose certificates lack the external host name.

    ``entries`` has the evidence for each such node. ``name`` is the host name, with the place that sets it.
    """
    nodes = tuple(entry.source for entry in entries)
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
    """Return the finding for a proxy that serves other host names. ``sites`` has these names by their place."""
    served = listing(dict.fromkeys(chain.from_iterable(sites.values())))
    return cluster_finding(
        title=f"The proxy is configured for {served}, but the external host name is {name.value}",
        detail=f"Extensions that connect to this name may get another site or certificate. {_FIXED}",
        subject=Subject("cluster", "external host name in the proxy"),
        evidence=(
            _origin(name),
            *(EvidenceEntry(SOURCE, where, name.value, listing(hosts)) for where, hosts in sites.items()),
        ),
        remedies=(
            Remedy(
                f"Add {name.value} to the server names and the certificate of the proxy, and point its DNS there", ()
            ),
            Remedy(f"Set SYMPHONY_ADDRESS to a name of the proxy for every extension: {served}", ()),
        ),
    )
