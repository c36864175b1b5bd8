"""TLS of routes: on both sides, and with a certificate that the other side accepts."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Certificate,
    Cluster,
    ConfiguredRoute,
    DamagedFiles,
    Evidence,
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
    StartFault,
    StartFaultKind,
    items_of,
    judges_start,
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
from ..common.route_targets import disconnected_nodes, host_of, is_connected
from ..common.trust import renew, validity
from ..common.unread import find_out, read_first, unread
from ..common.wording import listing, side_by_side, verb
from ..remedies.commands import RESTART, copy_key, edit, restart

_Routes = dict[str, Seen[tuple[ConfiguredRoute, ...]]]


@one_sample("only an operator changes a setting")
@judges_start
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
    uses_tls = yield from require(cluster, lambda node: node.route_tls)
    routes = yield from require(cluster, lambda node: node.configured_routes)
    routes = {name: _fill_in_pod_certificates(cluster, seen) for name, seen in routes.items()}
    yield from _unknown_certificates(uses_tls, routes)
    incomplete = [chain for chain in incomplete_chains(cluster) if chain.on_routes and cluster.size > 1]
    findings = [
        *_one_sided(cluster, uses_tls),
        *_wrong_host(cluster, routes),
        *_wrong_host_in_file(cluster, routes),
        *_out_of_time(cluster, routes),
        *_wrong_usage(cluster, uses_tls),
        *(
            chain_finding(cluster, chains, _effect_of_refusal(cluster, nodes_of(chains)))
            for chains in by_issuer(incomplete)
        ),
        *_untrusted(cluster, uses_tls, nodes_of(incomplete)),
    ]
    # the logs are only a fallback, for faults that the settings and certificates do not show
    yield from findings or _findings_from_logs(cluster)


def _fill_in_pod_certificates(
    cluster: Cluster, seen: Seen[tuple[ConfiguredRoute, ...]]
) -> Seen[tuple[ConfiguredRoute, ...]]:
    """Return the routes of a node with the certificates that the doctor could not read at a container's route port.

    Often only other containers can reach that port. If the target uses the tls block of its client port for routes too,
    both ports have the same certificate, so the one from the client port is filled in.
    """
    routes = []
    for route in seen.value:
        target = cluster.node(route.targets[0]) if len(route.targets) == 1 else None
        certificate = route.certificate
        if target is not None and isinstance(certificate, Missing) and _is_container_with_one_certificate(target):
            certificate = next(_presented_at_client_port(target), certificate)
        routes.append(replace(route, certificate=certificate))
    return replace(seen, value=tuple(routes))


def _presented_at_client_port(node: Node) -> Iterator[Evidence[Certificate]]:
    """Yield the certificates that the client port of a node has presented, and not those that were read from files."""
    return (entry.certificate for entry in items_of(node.certificates) if entry.live and entry.port is Port.CLIENT)


def _is_container_with_one_certificate(node: Node) -> bool:
    """Tell whether a node runs in a container, and encrypts its routes with the tls block of its client port."""
    return bool(pod_of(node)) and route_tls_key(node) == "tls"


def _effect_of_refusal(cluster: Cluster, names: tuple[str, ...]) -> str:
    """Return the consequence of a refused certificate. Open routes outlast it."""
    if any(is_connected(cluster, node) for node in cluster.nodes if node.name in names):
        return f"The routes are still up, but {listing(names)} will not rejoin the cluster after a restart."
    return f"The servers refuse new routes to and from {listing(names)}."


def _findings_from_logs(cluster: Cluster) -> Iterator[Finding]:
    """Report the cause that the logs state for a missing route, where the certificates do not show it."""
    cause_and_complaints = handshake_cause(complaints_of_missing_routes(cluster))
    if cause_and_complaints is None:
        return
    cause, complaints = cause_and_complaints
    logging_nodes = {complaint.node for complaint in complaints}
    # report only if a route of the nodes that log the failure is still not open
    if disconnected := disconnected_nodes(cluster, logging_nodes):
        peers = listing(sorted({complaint.event.peer for complaint in complaints}))
        yield node_finding(
            title=f"Routes fail because {cause.words}",
            detail=f"The log of {listing(sorted(logging_nodes))} reports this for {peers}.",
            subject=Subject("route", "TLS in the log"),
            nodes=disconnected,
            evidence=(complaint.entry("a TLS handshake that succeeds") for complaint in complaints),
            # if the routes of some running nodes are unknown, they must be read before the cause can be repaired
            remedies=read_first(cluster, Kind.CONFIGURED_ROUTES, "which node must change") or cause.remedy,
        )


def _one_sided(cluster: Cluster, uses_tls: dict[str, Seen[bool]]) -> Iterator[Finding]:
    """Report a cluster in which only some nodes use TLS for routes.

    The first remedy always turns TLS on, even if most nodes do not use it. To turn it off is the last resort, once
    all files were read.
    """
    with_tls = tuple(sorted(node for node, seen in uses_tls.items() if seen.value))
    without_tls = tuple(sorted(node for node, seen in uses_tls.items() if not seen.value))
    if not with_tls or not without_tls:
        return
    is_tls_usual = len(with_tls) >= len(without_tls)
    title = _title_naming_minority(with_tls, without_tls, is_tls_usual=is_tls_usual)
    nodes = _nodes_with_wrong_tls_mode(cluster, with_tls, without_tls)
    disable_tls = Remedy(
        "Disable TLS for routes on all nodes",
        (),
        Risk.DISRUPTIVE,
        costs=("Their traffic is not encrypted",),
        is_last_resort=True,
        restarts_by_hand=with_tls,
    )
    # the files may show that the peers can supply what a node lacks
    last_resorts = () if unread(cluster, Kind.NATS_CONFIG) else (disable_tls,)
    states = {node: _describe_tls_mode(uses_tls=seen.value) for node, seen in uses_tls.items()}
    yield node_finding(
        title=title,
        detail="Servers with TLS and servers without TLS refuse each other's routes.",
        subject=Subject("cluster", "route TLS"),
        nodes=sorted(nodes),
        evidence=side_by_side(uses_tls, states, _describe_tls_mode(uses_tls=is_tls_usual)),
        remedies=(_enable_tls(cluster, without_tls), *last_resorts),
    )


def _title_naming_minority(with_tls: tuple[str, ...], without_tls: tuple[str, ...], *, is_tls_usual: bool) -> str:
    """Return a title that names the nodes whose use of TLS for routes differs from that of most nodes."""
    if is_tls_usual:
        do = verb(len(without_tls), "does", "do")
        return f"{listing(without_tls)} {do} not use TLS for routes, but the other nodes do"
    return f"{listing(with_tls)} {verb(len(with_tls), 'uses', 'use')} TLS for routes, but the other nodes do not"


def _describe_tls_mode(*, uses_tls: bool) -> str:
    return "TLS" if uses_tls else "no TLS"


def _nodes_with_wrong_tls_mode(cluster: Cluster, with_tls: tuple[str, ...], without_tls: tuple[str, ...]) -> list[str]:
    """Return the nodes to blame if only some use TLS for routes: the smaller group, or both groups in a tie.

    Symphony uses the top-level tls block of the client port for routes too. If a node gets its TLS from that block,
    the nodes without TLS must change, so they are named even if they are the majority.
    """
    has_tls_from_client_port = any(route_tls_key(node) == "tls" for node in cluster.nodes)
    nodes: list[str] = []
    if len(with_tls) <= len(without_tls):
        nodes += with_tls
    if len(without_tls) <= len(with_tls) or has_tls_from_client_port:
        nodes += without_tls
    return nodes


def _enable_tls(cluster: Cluster, names: tuple[str, ...]) -> Remedy:
    """Return the remedy that copies the tls block for routes from another node to the nodes ``names``.

    If their files have that block already, a restart is enough. If no other node is known to have such a block, the
    remedy reads the missing files first, or else leaves the edit to the operator.
    """
    change = "set the tls blocks as on the other nodes"
    source = _node_with_tls_block(cluster, except_names=names)
    if source is None:
        read_files = read_first(cluster, Kind.NATS_CONFIG, "their tls blocks")
        return read_files[0] if read_files else edit("nats.config", names, change)
    block_name = route_tls_key(source)
    nodes_without_block = tuple(
        node.name for node in cluster.nodes if node.name in names and route_tls_key(node) != block_name
    )
    if not nodes_without_block:
        return restart(names, "it then loads its tls block")
    return copy_key(nodes_without_block, change, key=block_name, model=source.name)


def _node_with_tls_block(cluster: Cluster, except_names: tuple[str, ...]) -> Node | None:
    """Return the first node whose nats.config is known to have a block that turns on TLS for routes."""
    return next((node for node in cluster.nodes if route_tls_key(node) and node.name not in except_names), None)


def _wrong_host_in_file(cluster: Cluster, routes: _Routes) -> Iterator[Finding]:
    """Report certificate files that are not valid for the host in the node's route, and are not in use yet.

    A certificate that a route port already presents has a finding of its own.
    """
    # the certificates that were presented at the routes' addresses, each with the nodes that may be there
    in_use = {(route.targets, certificate.digest) for _, route, certificate in _routes_with_certificates(routes)}
    for name, misnamed in with_wrong_name(cluster).items():
        certificate = misnamed.files.content
        if certificate is None or ((name,), certificate.digest) in in_use:
            continue
        path = misnamed.files.certificate.path
        yield node_finding(
            title=f"The certificate file of {name} is not valid for {misnamed.host}, the host in its route",
            detail=f"Clients and the other nodes will refuse {name} once it has loaded this file.",
            subject=Subject("file", f"{name}/cert_file"),
            evidence=EvidenceEntry(name, path, f"a certificate valid for {misnamed.host}", "one for other hosts"),
            remedies=Remedy(f"Reissue the certificate of {name} for {misnamed.host}, and install it as {path}", ()),
        )


def _untrusted(
    cluster: Cluster, uses_tls: dict[str, Seen[bool]], incomplete_nodes: tuple[str, ...]
) -> Iterator[Finding]:
    """Report expired CA certificates, and the nodes outside the largest group that accepts each other's certificates.

    ``incomplete_nodes`` lack an intermediate certificate. They have their own finding, and are not compared.
    """
    trusts = _route_trust_by_node(cluster, uses_tls)
    yield from _expired_authorities(trusts, cluster.observed_at)
    comparable = {name: trust for name, trust in trusts.items() if name not in incomplete_nodes}
    largest_group = max(_trusting_groups(comparable), key=len, default=[])
    for name in sorted({*comparable} - {*largest_group}):
        yield _untrusted_finding(cluster, name, largest_group, comparable)


def _route_trust_by_node(cluster: Cluster, uses_tls: dict[str, Seen[bool]]) -> dict[str, RouteTrust]:
    """Return for each node with TLS on its routes its own certificate, and the CA certificates that it accepts."""
    configs, _ = known(cluster, lambda node: node.nats_config)
    trusts: dict[str, RouteTrust] = {}
    for name, config in configs.items():
        if name in uses_tls and uses_tls[name].value and config.value.route_trust is not None:
            trusts[name] = config.value.route_trust
    return trusts


def _trusting_groups(trusts: dict[str, RouteTrust]) -> list[list[str]]:
    """Group the nodes that accept each other's certificates. Both sides of a route verify each other."""
    groups: list[list[str]] = []
    for name, trust in trusts.items():
        for group in groups:
            if all(trust.accepts(trusts[member]) and trusts[member].accepts(trust) for member in group):
                group.append(name)
                break
        else:
            groups.append([name])
    return groups


def _untrusted_finding(cluster: Cluster, name: str, group: list[str], trusts: dict[str, RouteTrust]) -> Finding:
    """Return the finding for a node that has another CA than a group. The group's first node is the model to follow."""
    model = group[0]
    model_trust = trusts[model]
    node_trust = trusts[name]
    detail = f"The CA certificates differ. {_effect_of_refusal(cluster, (name,))}"
    if model_trust.accepts(node_trust):
        title = f"{name} rejects the route certificates of {listing(group)}"
    else:
        title = f"{listing(group)} {verb(len(group), 'rejects', 'reject')} the route certificate of {name}"
        if not node_trust.accepts(model_trust):
            detail = f"{name} also rejects their certificates. {detail}"
    show_issuer = Inspect(("openssl", "x509", "-noout", "-issuer", "-in", NodePath(node_trust.certificate)))
    return node_finding(
        title=title,
        detail=detail,
        # the issuers of its certificate against the CAs that the model accepts, and the reverse. The first of the
        # `signers` is the certificate itself
        evidence=(
            EvidenceEntry(
                name, node_trust.certificate, _name_signers(model_trust.accepted), _name_signers(node_trust.signers[1:])
            ),
            EvidenceEntry(
                name, node_trust.authorities, _name_signers(model_trust.signers[1:]), _name_signers(node_trust.accepted)
            ),
        ),
        remedies=Remedy(
            f"Reissue the certificate of {name} with the CA of {model}, copy the CA file of {model} to "
            f"{node_trust.authorities}, and restart Symphony there",
            on_each((name,), show_issuer, RESTART),
            Risk.DISRUPTIVE,
        ),
    )


def _expired_authorities(trusts: dict[str, RouteTrust], now: float) -> Iterator[Finding]:
    """Report each CA certificate that has signed a node's route certificate, and has expired or soon will."""
    files_by_authority: dict[Signer, dict[str, str]] = {}
    for node, trust in sorted(trusts.items()):
        for authority in trust.accepted:
            if trust.is_signed_by(authority):
                files_by_authority.setdefault(authority, {})[node] = trust.authorities
    for authority, file_by_node in files_by_authority.items():
        problem = validity(None, authority.not_after, now, soon_days=30)
        if problem is not None:
            severity, state = problem
            refused = [node for node in file_by_node if len(trusts) > 1 and not _has_valid_authority(trusts[node], now)]
            reason = f"the CA certificate for its routes {state}"
            faults = tuple(StartFault(node, reason, StartFaultKind.CERTIFICATE) for node in refused)
            yield replace(_authority_finding(authority, file_by_node, severity, state), start_faults=faults)


def _has_valid_authority(trust: RouteTrust, now: float) -> bool:
    """Tell whether a CA file has an unexpired signer of the node's certificate. It can keep an expired one too."""
    signers = (authority for authority in trust.accepted if trust.is_signed_by(authority))
    return any(authority.not_after is None or authority.not_after > now for authority in signers)


def _authority_finding(authority: Signer, file_by_node: dict[str, str], severity: Severity, state: str) -> Finding:
    """Return the finding for a CA certificate whose ``state`` is, for example, ``expires in 3 days``."""
    nodes = tuple(file_by_node)
    show_dates = tuple(
        Inspect(("openssl", "x509", "-noout", "-dates", "-in", NodePath(path)), node=node)
        for node, path in file_by_node.items()
    )
    return node_finding(
        title=f"The CA certificate for routes on {listing(nodes)} {state}",
        detail="Once it has expired, servers will refuse new routes. Existing routes stay open.",
        subject=Subject("certificate", f"{authority.name} {authority.key_id}"),
        evidence=(
            EvidenceEntry(node, path, "valid for at least 30 days", f"{authority.name} {state}")
            for node, path in file_by_node.items()
        ),
        remedies=Remedy(
            "Renew the CA certificate with the same key, replace it in the CA file of "
            f"{listing(nodes)}, and restart Symphony there, one node at a time",
            show_dates,
            Risk.DISRUPTIVE,
            restarts_by_hand=nodes,
        ),
        severity=severity,
    )


def _name_signers(signers: tuple[Signer, ...]) -> str:
    return listing(dict.fromkeys(f"{signer.name} ({signer.key_id[:8] or 'key unknown'})" for signer in signers))


def _unknown_certificates(uses_tls: dict[str, Seen[bool]], routes: _Routes) -> Iterator[Gap]:
    """Yield a gap for each route whose certificate could not be read, unless its targets are known to use no TLS."""
    for name, seen in sorted(routes.items()):
        for route in seen.value:
            is_unencrypted = all(target in uses_tls and not uses_tls[target].value for target in route.targets)
            if isinstance(route.certificate, Missing) and not route.certificate.is_absence and not is_unencrypted:
                yield Gap(name, route.certificate)


class _RouteWithCertificate(NamedTuple):
    """A configured route of ``node``, and the certificate that the doctor saw at its address."""

    node: str
    route: ConfiguredRoute
    certificate: Certificate


def _wrong_host(cluster: Cluster, routes: _Routes) -> Iterator[Finding]:
    """Report each route address whose certificate does not contain a name that the dialling server accepts."""
    refused_by_address: dict[str, list[_RouteWithCertificate]] = {}
    for dial in _routes_with_certificates(routes):
        host = host_of(dial.route.address)
        accepted_names = (host, *_other_name(routes[dial.node].value, host))
        if not any(dial.certificate.is_valid_for(name) for name in accepted_names):
            refused_by_address.setdefault(dial.route.address, []).append(dial)
    for address, dials in sorted(refused_by_address.items()):
        yield _wrong_host_finding(cluster, address, dials)


def _wrong_host_finding(cluster: Cluster, address: str, dials: list[_RouteWithCertificate]) -> Finding:
    """Return the finding for a certificate that is not valid for the host in ``address``, which some nodes dial.

    ``dials`` has the route to that address of each such node. The targets are the nodes that may be at the address. A
    dialling node is isolated if it has no open route at all.
    """
    host = host_of(address)
    targets = dials[0].route.targets
    owner = " or ".join(targets)
    valid_names = listing(dials[0].certificate.names or ()) or "no host name"
    dialling_nodes = tuple(sorted(dial.node for dial in dials))
    isolated = _without_open_routes(cluster, dialling_nodes)
    are_targets_unread = _are_configurations_unread(cluster, targets)
    detail = (
        f"It is valid for {valid_names}. {listing(dialling_nodes)} will refuse it on each new connection to {address}."
    )
    if not isolated:
        detail += f" {owner} can still connect to the other nodes."
    if are_targets_unread and len(targets) > 1:
        remedies = [find_out(cluster, targets, f"which node is at {address}")]
    else:
        change = f"change the host of {address} in cluster.routes to a name in the certificate"
        remedies = [_reissue_for_host(targets, address), edit("nats.config", dialling_nodes, change)]
    return node_finding(
        title=f"The certificate of {owner} is not valid for {host}, the host in its route",
        detail=detail,
        subject=Subject("route", address),
        # a node's certificate is examined through the routes of the other nodes. If those were not read, an isolated
        # node may have the same fault unnoticed, so the finding names it too
        nodes=(*targets, *isolated) if are_targets_unread else targets,
        evidence=(
            EvidenceEntry(dial.node, dial.route.where, f"a certificate valid for {host}", f"{address}: {valid_names}")
            for dial in dials
        ),
        remedies=remedies,
    )


def _without_open_routes(cluster: Cluster, names: tuple[str, ...]) -> list[str]:
    """Return those of the nodes ``names`` whose servers report that they have no open route at all."""
    isolated = (node.name for node in cluster.nodes if isinstance(node.routes, Seen) and not node.routes.value)
    return [name for name in isolated if name in names]


def _are_configurations_unread(cluster: Cluster, names: tuple[str, ...]) -> bool:
    """Tell whether the configured routes of all the nodes ``names`` are unknown."""
    return all(isinstance(node.configured_routes, Missing) for node in cluster.nodes if node.name in names)


def _reissue_for_host(nodes: tuple[str, ...], address: str) -> Remedy:
    """Return the remedy that adds the host of a route address to the certificate of some nodes."""
    show_names = Inspect(
        ("openssl", "s_client", "-connect", address),
        input="/dev/null",
        pipe=("openssl", "x509", "-noout", "-ext", "subjectAltName"),
    )
    return Remedy(
        f"Reissue the certificate of {listing(nodes)} with {host_of(address)} in its alternative names, "
        "and restart Symphony there",
        on_each(nodes, show_names, RESTART),
        Risk.DISRUPTIVE,
    )


def _route_port_certificates(cluster: Cluster, routes: _Routes) -> Iterator[tuple[str, str, Certificate]]:
    """Yield the node, the address or file, and the certificate of each route port.

    The doctor usually gets a node's certificate when it connects to the address in another node's route. For a node
    that runs but is not connected to any other, the certificate file can take its place.
    """
    for node in cluster.nodes:
        is_isolated = cluster.size > 1 and node.is_up and not is_connected(cluster, node)
        if is_isolated:
            yield from _route_certificates_in_files(node)
    for _, route, certificate in _routes_with_certificates(routes):
        # only if it is certain which node is at that address
        if len(route.targets) == 1:
            yield route.targets[0], route.address, certificate


def _route_certificates_in_files(node: Node) -> Iterator[tuple[str, str, Certificate]]:
    """Yield the node, the file and the certificate for its route port, unless the port itself has presented one."""
    entries = [entry for entry in _certificates_for_routes(node) if entry.port is Port.ROUTE]
    if any(entry.live for entry in entries):
        return
    for entry in entries:
        if isinstance(entry.certificate, Seen):
            yield node.name, entry.where, entry.certificate.value


def _out_of_time(cluster: Cluster, routes: _Routes) -> Iterator[Finding]:
    """Report each route certificate that has expired or is not valid yet, with all nodes that present it."""
    # all three are by the digest of the certificate; a state is a text that says how its dates are wrong
    certificates: dict[str, Certificate] = {}
    places_by_digest: dict[str, dict[str, str]] = {}
    states: dict[str, str] = {}
    for node, place, certificate in _route_port_certificates(cluster, routes):
        problem = validity(certificate.not_before, certificate.not_after, cluster.observed_at, soon_days=0)
        if problem is not None:
            _, state = problem
            certificates.setdefault(certificate.digest, certificate)
            states.setdefault(certificate.digest, state)
            places_by_digest.setdefault(certificate.digest, {})[node] = place
    for digest, places in sorted(places_by_digest.items()):
        nodes = tuple(sorted(places))
        yield node_finding(
            title=f"The route certificate of {listing(nodes)} {states[digest]}",
            detail="Existing routes stay open, but servers refuse new ones in both directions.",
            subject=Subject("certificate", digest),
            evidence=(EvidenceEntry(node, places[node], "a valid certificate", states[digest]) for node in nodes),
            remedies=renew(certificates[digest], nodes),
        )


_USAGES = {"client": "clientAuth", "server": "serverAuth"}


def _wrong_usage(cluster: Cluster, uses_tls: dict[str, Seen[bool]]) -> Iterator[Finding]:
    """Report certificates that a server cannot use in both directions of a route."""
    encrypted = [node for node in cluster.nodes if node.name in uses_tls and uses_tls[node.name].value]
    for role, usage in _USAGES.items():
        places: dict[str, PortCertificate] = {}
        for node in encrypted:
            for entry in _certificates_for_routes(node):
                if isinstance(entry.certificate, Seen) and role in entry.certificate.value.refused_roles:
                    places.setdefault(node.name, entry)
        if not places:
            continue
        # one such node still gets its routes, which the other nodes open in the direction that works
        unable = [node for node in encrypted if len(places) > 1 and _will_lack_role(node, role)]
        reason = f"its route certificate lacks the key usage {usage}"
        faults = tuple(StartFault(node.name, reason, StartFaultKind.CERTIFICATE) for node in unable)
        yield replace(_lacks_usage(tuple(sorted(places)), places, role, usage), start_faults=faults)


def _will_lack_role(node: Node, role: str) -> bool:
    """Tell whether the certificate of a node's next start lacks a role. Without its file, the port shows that."""
    entries = [entry for entry in _certificates_for_routes(node) if isinstance(entry.certificate, Seen)]
    in_files = [entry for entry in entries if entry.file or not entry.live]
    return any(role in entry.certificate.get().refused_roles for entry in in_files or entries)


def _lacks_usage(nodes: tuple[str, ...], places: dict[str, PortCertificate], role: str, usage: str) -> Finding:
    """Return the finding for certificates without the key usage that a server needs in one role of a route.

    ``role`` is ``server`` for accepting a route, and ``client`` for dialling one. ``places`` are the certificates by
    node.
    """
    if role == "server":
        effect = f"New routes to {listing(nodes)} will fail."
    elif len(nodes) == 1:
        effect = f"New routes from {nodes[0]} will fail, but the other nodes can connect to it."
    else:
        effect = f"{listing(nodes)} will refuse each other's new routes."
    # no port presents such a certificate yet: they were all read from files
    if not any(entry.live for entry in places.values()):
        effect += " The next start loads the certificate."
    return node_finding(
        title=f"The route {verb(len(nodes), 'certificate', 'certificates')} of {listing(nodes)} "
        f"{verb(len(nodes), 'lacks', 'lack')} the key usage {usage}",
        detail=effect,
        subject=Subject("cluster", f"route {usage}"),
        evidence=(
            EvidenceEntry(node, places[node].where, "serverAuth and clientAuth", f"no {usage}") for node in nodes
        ),
        remedies=_reissue_for_routes(nodes, places),
    )


def _certificates_for_routes(node: Node) -> tuple[PortCertificate, ...]:
    """Return the certificates of a node's routes; Symphony uses those of the client port where there are no others."""
    entries = items_of(node.certificates)
    route_entries = tuple(entry for entry in entries if entry.port is Port.ROUTE)
    return route_entries or tuple(entry for entry in entries if entry.port is Port.CLIENT)


def _reissue_for_routes(nodes: tuple[str, ...], places: dict[str, PortCertificate]) -> tuple[Remedy, ...]:
    """Return the remedies for certificates that lack a key usage: reissue them, or else use a private CA."""
    order = ", one node at a time" if len(nodes) > 1 else ""
    steps: list[AnyStep] = []
    for node in nodes:
        steps += (replace(step, node=node) for step in (_show_usage(places[node]), RESTART))
    reissue = Remedy(
        f"Reissue {verb(len(nodes), 'the certificate', 'the certificates')} of {listing(nodes)} with the key usages "
        f"serverAuth and clientAuth, and restart Symphony there{order}",
        tuple(steps),
        Risk.DISRUPTIVE,
    )
    private = "Use a private CA for the tls block of cluster on all nodes"
    return reissue, Remedy(private, (), condition="your CA does not issue such certificates")


def _show_usage(entry: PortCertificate) -> AnyStep:
    read = ("openssl", "x509", "-noout", "-ext", "extendedKeyUsage")
    if entry.live:
        return Inspect(("openssl", "s_client", "-connect", entry.where), input="/dev/null", pipe=read)
    return Inspect((*read, "-in", NodePath(entry.where)))


def _routes_with_certificates(routes: _Routes) -> Iterator[_RouteWithCertificate]:
    """Yield the routes to other nodes whose certificate was seen. Another check reports a route to no node."""
    for node, seen in routes.items():
        for route in seen.value:
            if isinstance(route.certificate, Seen) and route.targets not in {(), (node,)}:
                yield _RouteWithCertificate(node, route, route.certificate.value)


def _other_name(routes: tuple[ConfiguredRoute, ...], host: str) -> tuple[str, ...]:
    """Return the first host name in a node's routes: its server accepts it for a route by IP address."""
    hosts = (host_of(route.address) for route in routes if is_address(host))
    return tuple(name for name in hosts if not is_address(name))[:1]
