"""TLS of routes: on both sides, and with a certificate that the other side accepts."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Certificate,
    Cluster,
    ConfiguredRoute,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    Missing,
    Node,
    NodePath,
    Port,
    PortCertificate,
    Remedy,
    Risk,
    RouteTrust,
    Seen,
    Severity,
    Signer,
    Subject,
    check,
    incomplete_chains,
    is_address,
    known,
    on_each,
    pod_of,
)
from symphony_doctor.internal_api import (
    items_of,
    node_finding,
    one_sample,
    require,
    route_tls_key,
    with_wrong_name,
)

from ..common.causes import of_same_subject, on_same_node
from ..common.chains import by_issuer, chain_finding, nodes_of
from ..common.handshakes import handshake_cause
from ..common.ongoing_complaints import complaints_of_missing_routes
from ..common.route_targets import host_of, is_connected, nodes_apart
from ..common.trust import renew, validity
from ..common.unread import find_out, read_first
from ..common.wording import listing, side_by_side, verb
from ..remedies.commands import RESTART, copy_key, edit, restart

_Routes = dict[str, Seen[tuple[ConfiguredRoute, ...]]]


@one_sample("only an operator changes a setting")
@check(
    "RT007",
    name="route-tls",
    severity=Severity.ERROR,
    needs=(Kind.ROUTE_TLS, Kind.CONFIGURED_ROUTES),
    explained_by=(*of_same_subject("SV003"), *on_same_node("CF006", "CF001", "ID009")),
    compares=True,
    repairs_start=True,
    from_damaged_files=DamagedFiles.TLS,
)
def route_tls(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Only some nodes use TLS for routes, or the other nodes do not accept a certificate.

    What it means: the servers refuse each other. A server without TLS cannot connect to one with TLS. If a certificate
    does not contain the host in a route, other nodes cannot connect to that node. It can still connect to them, so the
    cluster may look healthy until the next restart.

    How it is seen: the doctor reads the TLS settings of the cluster block from VARZ, the route port or nats.config. TLS
    of the client port counts too, because Symphony uses the same certificate for routes. The doctor compares the
    alternative names of each certificate with the host in the route, and its dates with the clock of this machine. For
    a route with an IP address, the server also accepts the first host name of its other routes. In the nodes'
    directories, the certificate of each node must be signed by a CA certificate in tls.ca_file of the others. On a
    route, each server is also a TLS client, so its certificate needs the key usages serverAuth and clientAuth. A
    chain without its intermediate certificate is reported as incomplete (see SV016). If a route is missing and the
    certificates show no cause, the doctor reports the cause that the log states.

    What else it could be: TLS is being enabled one node at a time.

    By hand: use the same tls blocks on all nodes. Reissue the certificate with every host name and IP address in the
    routes. Public CAs no longer issue certificates with clientAuth: use a private CA for the tls block of cluster.

    Verify: `openssl s_client -connect HOST:PORT </dev/null | openssl x509 -noout -ext subjectAltName -dates`.
    """
    sides = yield from require(cluster, lambda node: node.route_tls)
    routes = yield from require(cluster, lambda node: node.configured_routes)
    routes = {name: _with_client_certificates(cluster, seen) for name, seen in routes.items()}
    yield from _unseen(sides, routes)
    incomplete = [each for each in incomplete_chains(cluster) if each.on_routes and cluster.size > 1]
    found = [
        *_one_sided(cluster, sides),
        *_wrong_host(cluster, routes),
        *_wrong_host_in_file(cluster, routes),
        *_out_of_time(cluster, routes),
        *_wrong_usage(cluster, sides),
        *(chain_finding(cluster, chains, _effect(cluster, nodes_of(chains))) for chains in by_issuer(incomplete)),
        *_untrusted(cluster, sides, nodes_of(incomplete)),
    ]
    yield from found or _logged(cluster)


def _with_client_certificates(
    cluster: Cluster, seen: Seen[tuple[ConfiguredRoute, ...]]
) -> Seen[tuple[ConfiguredRoute, ...]]:
    """Give each route that only containers can reach the certificate of its target's client port, if it uses that."""
    routes = []
    for route in seen.value:
        target = cluster.node(route.targets[0]) if len(route.targets) == 1 else None
        certificate = route.certificate
        if (
            target is not None
            and pod_of(target)
            and route_tls_key(target) == "tls"
            and isinstance(certificate, Missing)
        ):
            live = (entry for entry in items_of(target.certificates) if entry.live and entry.port is Port.CLIENT)
            certificate = next((entry.certificate for entry in live), certificate)
        routes.append(replace(route, certificate=certificate))
    return replace(seen, value=tuple(routes))


def _effect(cluster: Cluster, names: tuple[str, ...]) -> str:
    """Return the consequence of a refused certificate. Open routes outlast it."""
    if any(is_connected(cluster, node) for node in cluster.nodes if node.name in names):
        return f"The routes are still up, but {listing(names)} will not rejoin the cluster after a restart."
    return f"The servers refuse new routes to and from {listing(names)}."


def _logged(cluster: Cluster) -> Iterator[Finding]:
    """Report the cause that the logs state for a missing route, where the certificates do not show it."""
    stated = handshake_cause(complaints_of_missing_routes(cluster))
    if stated is None:
        return
    cause, complaints = stated
    logging = {each.node for each in complaints}
    if apart := nodes_apart(cluster, logging):
        peers = listing(sorted({each.event.peer for each in complaints}))
        yield node_finding(
            title=f"Routes fail because {cause.words}",
            detail=f"The log of {listing(sorted(logging))} reports this for {peers}.",
            subject=Subject("route", "TLS in the log"),
            nodes=apart,
            evidence=(each.entry("a TLS handshake that succeeds") for each in complaints),
            remedies=read_first(cluster, Kind.CONFIGURED_ROUTES, "which node must change") or cause.remedy,
        )


def _one_sided(cluster: Cluster, sides: dict[str, Seen[bool]]) -> Iterator[Finding]:
    counted = Counter(seen.value for seen in sides.values())
    if len(counted) < 2:  # noqa: PLR2004 - with and without
        return
    odd = tuple(sorted(node for node, seen in sides.items() if counted[seen.value] <= counted[not seen.value]))
    usual = counted[True] >= counted[False]
    shown = {node: "TLS" if seen.value else "no TLS" for node, seen in sides.items()}
    without = tuple(sorted(node for node, seen in sides.items() if not seen.value))
    # then the nodes without TLS are those to repair, even if they are the majority
    has_tls_block = any(route_tls_key(node) == "tls" for node in cluster.nodes)
    yield node_finding(
        title=f"{listing(without)} {verb(len(without), 'does', 'do')} not use TLS for routes, but the other nodes do"
        if usual
        else f"{listing(odd)} {verb(len(odd), 'uses', 'use')} TLS for routes, but the other nodes do not",
        detail="Servers with TLS and servers without TLS refuse each other's routes.",
        subject=Subject("cluster", "route TLS"),
        nodes=tuple(sorted({*odd, *without})) if has_tls_block else odd,
        evidence=side_by_side(sides, shown, "TLS" if usual else "no TLS"),
        remedies=(
            _enable_tls(cluster, without),
            Remedy(
                "Disable TLS for routes on all nodes",
                (),
                Risk.DISRUPTIVE,
                costs=("Their traffic is not encrypted",),
                is_last_resort=True,
                restarts_by_hand=tuple(sorted(sides.keys() - set(without))),
            ),
        ),
    )


def _enable_tls(cluster: Cluster, names: tuple[str, ...]) -> Remedy:
    """Return the remedy that gives some nodes the block with which the others encrypt their routes."""
    change = "set the tls blocks as on the other nodes"
    for model in cluster.nodes:
        key = route_tls_key(model)
        if model.name in names or not key:
            continue
        lacking = tuple(node.name for node in cluster.nodes if node.name in names and route_tls_key(node) != key)
        if not lacking:
            return restart(names, "it then loads its tls block")
        return copy_key(lacking, change, key=key, model=model.name)
    reading = read_first(cluster, Kind.NATS_CONFIG, "their tls blocks")
    return reading[0] if reading else edit("nats.config", names, change)


def _wrong_host_in_file(cluster: Cluster, routes: _Routes) -> Iterator[Finding]:
    """Report certificate files for another host that no route port was seen to present."""
    presented = {(route.targets, certificate.digest) for _, route, certificate in _shown(routes)}
    for name, node in with_wrong_name(cluster).items():
        path = node.files.certificate.path
        if node.files.content is None or ((name,), node.files.content.digest) in presented:
            continue
        yield node_finding(
            title=f"The certificate file of {name} is not valid for {node.host}, the host in its route",
            detail=f"Clients and the other nodes will refuse {name} once it has loaded this file.",
            subject=Subject("file", f"{name}/cert_file"),
            evidence=EvidenceEntry(name, path, f"a certificate valid for {node.host}", "one for other hosts"),
            remedies=Remedy(f"Reissue the certificate of {name} for {node.host}, and install it as {path}", ()),
        )


def _untrusted(cluster: Cluster, sides: dict[str, Seen[bool]], incomplete: tuple[str, ...]) -> Iterator[Finding]:
    """Report nodes whose certificate the others do not accept, or that do not accept those of the others."""
    configs = known(cluster, lambda node: node.nats_config)[0]
    encrypted = (name for name in configs if name in sides and sides[name].value)
    trusts = {name: trust for name in encrypted if (trust := configs[name].value.route_trust) is not None}
    yield from _expired_authorities(trusts, cluster.observed_at)
    groups: list[list[str]] = []
    trusts = {name: trust for name, trust in trusts.items() if name not in incomplete}
    for name, trust in trusts.items():
        # both sides of a route verify each other
        for group in groups:
            if all(trust.accepts(trusts[each]) and trusts[each].accepts(trust) for each in group):
                group.append(name)
                break
        else:
            groups.append([name])
    if len(groups) < 2:  # noqa: PLR2004 - one group is agreement
        return
    kept = max(groups, key=len)
    model = trusts[kept[0]]
    for name in sorted({*trusts} - {*kept}):
        own = trusts[name]
        refused = not model.accepts(own)
        refuses = not own.accepts(model)
        yield node_finding(
            title=f"{listing(kept)} {verb(len(kept), 'rejects', 'reject')} the route certificate of {name}"
            if refused
            else f"{name} rejects the route certificates of {listing(kept)}",
            detail=(f"{name} also rejects their certificates. " if refused and refuses else "")
            + f"The CA certificates differ. {_effect(cluster, (name,))}",
            evidence=(
                EvidenceEntry(name, own.certificate, _signers(model.accepted), _signers(own.signers[1:])),
                EvidenceEntry(name, own.authorities, _signers(model.signers[1:]), _signers(own.accepted)),
            ),
            remedies=Remedy(
                f"Reissue the certificate of {name} with the CA of {kept[0]}, copy the CA file of {kept[0]} to "
                f"{own.authorities}, and restart Symphony there",
                on_each(
                    (name,),
                    Inspect(("openssl", "x509", "-noout", "-issuer", "-in", NodePath(own.certificate))),
                    RESTART,
                ),
                Risk.DISRUPTIVE,
            ),
        )


def _expired_authorities(trusts: dict[str, RouteTrust], now: float) -> Iterator[Finding]:
    """Report CA certificates that have expired, or soon will: every certificate that they signed is refused then."""
    found: dict[Signer, dict[str, str]] = {}
    for node, trust in sorted(trusts.items()):
        for each in trust.accepted:
            if trust.is_signed_by(each):
                found.setdefault(each, {})[node] = trust.authorities
    for authority, places in found.items():
        said = validity(None, authority.not_after, now, 30)
        if said is not None:
            severity, words = said
            nodes = tuple(places)
            yield node_finding(
                title=f"The CA certificate for routes on {listing(nodes)} {words}",
                detail="Once it has expired, servers will refuse new routes. Existing routes stay open.",
                subject=Subject("certificate", f"{authority.name} {authority.key_id}"),
                evidence=(
                    EvidenceEntry(node, path, "valid for at least 30 days", f"{authority.name} {words}")
                    for node, path in places.items()
                ),
                remedies=Remedy(
                    "Renew the CA certificate with the same key, replace it in the CA file of "
                    f"{listing(nodes)}, and restart Symphony there, one node at a time",
                    tuple(
                        Inspect(("openssl", "x509", "-noout", "-dates", "-in", NodePath(path)), node=node)
                        for node, path in places.items()
                    ),
                    Risk.DISRUPTIVE,
                    restarts_by_hand=tuple(nodes),
                ),
                severity=severity,
            )


def _signers(signers: tuple[Signer, ...]) -> str:
    return listing(dict.fromkeys(f"{each.name} ({each.key_id[:8] or 'key unknown'})" for each in signers))


def _unseen(sides: dict[str, Seen[bool]], routes: _Routes) -> Iterator[Gap]:
    """Say which certificates could not be looked at, of routes to nodes that have TLS or may have it."""
    for name, seen in sorted(routes.items()):
        for route in seen.value:
            plain = all(target in sides and not sides[target].value for target in route.targets)
            if isinstance(route.certificate, Missing) and not route.certificate.is_absence and not plain:
                yield Gap(name, route.certificate)


def _wrong_host(cluster: Cluster, routes: _Routes) -> Iterator[Finding]:
    refused: dict[str, list[tuple[str, ConfiguredRoute, Certificate]]] = {}
    for node, route, certificate in _shown(routes):
        host = host_of(route.address)
        if not any(certificate.is_valid_for(name) for name in (host, *_other_name(routes[node].value, host))):
            refused.setdefault(route.address, []).append((node, route, certificate))
    for address, found in sorted(refused.items()):
        _, first, certificate = found[0]
        dialling = tuple(sorted(node for node, _, _ in found))
        targets = first.targets
        owner = " or ".join(first.targets)
        names = listing(certificate.names or ()) or "no host name"
        # a node without any route is affected too; its own certificate is not seen if the others were not read
        routeless = (each.name for each in cluster.nodes if isinstance(each.routes, Seen) and not each.routes.value)
        alone = [name for name in routeless if name in dialling]
        unread = all(isinstance(each.configured_routes, Missing) for each in cluster.nodes if each.name in targets)
        yield node_finding(
            title=f"The certificate of {owner} is not valid for {host_of(address)}, the host in its route",
            detail=f"It is valid for {names}. {listing(dialling)} will refuse it on each new "
            f"connection to {address}." + ("" if alone else f" {owner} can still connect to the other nodes."),
            subject=Subject("route", address),
            nodes=(*targets, *(alone if unread else ())),
            evidence=(
                EvidenceEntry(node, route.where, f"a certificate valid for {host_of(address)}", f"{address}: {names}")
                for node, route, _ in found
            ),
            remedies=find_out(cluster, targets, f"which node is at {address}")
            if unread and len(targets) > 1
            else (
                Remedy(
                    f"Reissue the certificate of {listing(targets)} with {host_of(address)} in its alternative names, "
                    "and restart Symphony there",
                    on_each(
                        targets,
                        Inspect(
                            ("openssl", "s_client", "-connect", address),
                            input="/dev/null",
                            pipe=("openssl", "x509", "-noout", "-ext", "subjectAltName"),
                        ),
                        RESTART,
                    ),
                    Risk.DISRUPTIVE,
                ),
                edit(
                    "nats.config",
                    dialling,
                    f"change the host of {address} in cluster.routes to a name in the certificate",
                ),
            ),
        )


def _presented(cluster: Cluster, routes: _Routes) -> Iterator[tuple[str, str, Certificate]]:
    """Yield node, place and certificate of each route port.

    No route of a node leads to its own port. So on the host of a node without routes, its file is the evidence.
    """
    for node in cluster.nodes:
        entries = [each for each in _of_routes(node) if each.port is Port.ROUTE]
        if cluster.size > 1 and node.is_up and not is_connected(cluster, node) and not any(e.live for e in entries):
            yield from ((node.name, e.where, e.certificate.value) for e in entries if isinstance(e.certificate, Seen))
    for _, route, certificate in _shown(routes):
        yield from ((target, route.address, certificate) for target in route.targets if len(route.targets) == 1)


def _out_of_time(cluster: Cluster, routes: _Routes) -> Iterator[Finding]:
    late: dict[str, tuple[Certificate, str, dict[str, str]]] = {}
    for node, address, certificate in _presented(cluster, routes):
        said = validity(certificate.not_before, certificate.not_after, cluster.observed_at, 0)
        if said is not None:
            late.setdefault(certificate.digest, (certificate, said[1], {}))[2][node] = address
    for digest, (certificate, words, places) in sorted(late.items()):
        nodes = tuple(sorted(places))
        yield node_finding(
            title=f"The route certificate of {listing(nodes)} {words}",
            detail="Existing routes stay open, but servers refuse new ones in both directions.",
            subject=Subject("certificate", digest),
            evidence=(
                EvidenceEntry(node, address, "a valid certificate", words) for node, address in sorted(places.items())
            ),
            remedies=renew(certificate, nodes),
        )


_USAGES = {"client": "clientAuth", "server": "serverAuth"}


def _wrong_usage(cluster: Cluster, sides: dict[str, Seen[bool]]) -> Iterator[Finding]:
    """Report certificates that a server cannot use in both directions of a route."""
    encrypted = [node for node in cluster.nodes if node.name in sides and sides[node.name].value]
    for role, usage in _USAGES.items():
        places: dict[str, PortCertificate] = {}
        for node in encrypted:
            for entry in _of_routes(node):
                if isinstance(entry.certificate, Seen) and role in entry.certificate.value.refused_roles:
                    places.setdefault(node.name, entry)
        if places:
            yield _lacks_usage(tuple(sorted(places)), places, role, usage)


def _lacks_usage(nodes: tuple[str, ...], places: dict[str, PortCertificate], role: str, usage: str) -> Finding:
    if role == "server":
        effect = f"New routes to {listing(nodes)} will fail."
    elif len(nodes) == 1:
        effect = f"New routes from {nodes[0]} will fail, but the other nodes can connect to it."
    else:
        effect = f"{listing(nodes)} will refuse each other's new routes."
    return node_finding(
        title=f"The route {verb(len(nodes), 'certificate', 'certificates')} of {listing(nodes)} "
        f"{verb(len(nodes), 'lacks', 'lack')} the key usage {usage}",
        detail=effect
        + ("" if any(each.live for each in places.values()) else " The next start loads the certificate."),
        subject=Subject("cluster", f"route {usage}"),
        evidence=(
            EvidenceEntry(node, places[node].where, "serverAuth and clientAuth", f"no {usage}") for node in nodes
        ),
        remedies=_reissue_for_routes(nodes, places),
    )


def _of_routes(node: Node) -> tuple[PortCertificate, ...]:
    """Return the certificates of a node's routes; Symphony uses those of the client port where there are no others."""
    entries = items_of(node.certificates)
    own = tuple(entry for entry in entries if entry.port is Port.ROUTE)
    return own or tuple(entry for entry in entries if entry.port is Port.CLIENT)


def _reissue_for_routes(nodes: tuple[str, ...], places: dict[str, PortCertificate]) -> tuple[Remedy, ...]:
    order = ", one node at a time" if len(nodes) > 1 else ""
    reissue = Remedy(
        f"Reissue {verb(len(nodes), 'the certificate', 'the certificates')} of {listing(nodes)} with the key usages "
        f"serverAuth and clientAuth, and restart Symphony there{order}",
        tuple(replace(each, node=node) for node in nodes for each in (_show_usage(places[node]), RESTART)),
        Risk.DISRUPTIVE,
    )
    private = "Use a private CA for the tls block of cluster on all nodes"
    return reissue, Remedy(private, (), condition="your CA does not issue such certificates")


def _show_usage(entry: PortCertificate) -> AnyStep:
    read = ("openssl", "x509", "-noout", "-ext", "extendedKeyUsage")
    if entry.live:
        return Inspect(("openssl", "s_client", "-connect", entry.where), input="/dev/null", pipe=read)
    return Inspect((*read, "-in", NodePath(entry.where)))


def _shown(routes: _Routes) -> Iterator[tuple[str, ConfiguredRoute, Certificate]]:
    """Yield the routes to other nodes whose certificate was seen: one to no node is another check's."""
    for node, seen in routes.items():
        for route in seen.value:
            if isinstance(route.certificate, Seen) and route.targets not in {(), (node,)}:
                yield node, route, route.certificate.value


def _other_name(routes: tuple[ConfiguredRoute, ...], host: str) -> tuple[str, ...]:
    """Return the first host name in a node's routes: its server accepts it for a route by IP address."""
    hosts = (host_of(route.address) for route in routes if is_address(host))
    return tuple(name for name in hosts if not is_address(name))[:1]
