"""The public addresses of the cluster, tried as a browser and as a NATS client use them."""

from __future__ import annotations

from itertools import chain

from symphony_doctor.api import (
    Certificate,
    ClientPath,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Node,
    PathSource,
    Protocol,
    Reason,
    Remedy,
    RequestEffect,
    Run,
    Seen,
    Severity,
    Stage,
    State,
    Subject,
    check,
    is_address,
)
from symphony_doctor.internal_api import cluster_finding, items_of, node_finding, one_sample

from ..common.causes import DOWN, SLOW_SERVER, anywhere, of_same_subject, on_same_node
from ..common.wording import listing
from .common import SOURCE
from .path_failures import PORTS, Failure, failure_of

_NODES_FAIL = (*DOWN, *on_same_node("UI001"), *SLOW_SERVER)
_CONSEQUENCES = {
    Protocol.HTTP: "Users will be unable to open Symphony at this address.",
    Protocol.WEBSOCKET: "The user interface will not connect at this address.",
    Protocol.NATS: "Extensions and NATS clients will fail at this address.",
}
_EXPECTED = {Protocol.HTTP: "HTTP 200", Protocol.WEBSOCKET: "HTTP 101 and a greeting", Protocol.NATS: "a greeting"}
_RELOADED = frozenset({"nginx", "HAProxy", "Caddy"})
_DAY = 86400


@one_sample("a load balancer can lead the next connection to another node")
@check(
    "LB005",
    name="lb-http-fails",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.CLIENT_PATHS,),
    explained_by=(*_NODES_FAIL, *anywhere("LB001")),
    affects_requests=RequestEffect.NONE,
)
def lb_http_fails(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Users cannot open Symphony at its public address.

    What it means: the load balancer does not reach the nodes, forwards to something else, or presents a certificate
    that is expired, for another name, or without its chain. nginx and HAProxy resolve names only when they start or
    reload, so they keep old addresses.

    How it is seen: three requests for /api/v1/ready, to the address in --url or to a listener in the file of
    --load-balancer. The finding names the stage that failed: TCP, TLS or proxy. A name that does not resolve, a
    connection that times out, an unknown CA and a demand to log in are not findings; the check is then skipped.

    What else it could be: a firewall that rejects only the doctor's machine, or a name that leads elsewhere from here.

    By hand: reload the load balancer. If that does not help, read its error log, and compare its upstreams with the
    addresses and ports of the nodes.

    Verify: `curl -i https://HOST/api/v1/ready` returns 200.
    """
    yield from _judge_public_addresses(cluster, Protocol.HTTP)


@one_sample("a load balancer can lead the next connection to another node")
@check(
    "LB006",
    name="lb-websocket-fails",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.CLIENT_PATHS,),
    explained_by=(*anywhere("UI003", "LB003"), *of_same_subject("LB005"), *_NODES_FAIL, *anywhere("LB001")),
)
def lb_websocket_fails(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Browsers cannot open a WebSocket at the public address.

    What it means: the user interface loads, but its pages stay empty.

    How it is seen: three WebSocket handshakes with the Origin of the page, up to the NATS greeting. Then one login, if
    the doctor has a user that the nodes accept. The finding names the stage that failed: TCP, TLS, proxy, upgrade,
    greeting or login. With --url https://HOST alone, the doctor tries /ws; if that is not a WebSocket, the check is
    skipped.

    What else it could be: the WebSocket has another address. Use --url wss://HOST/PATH.

    By hand: forward the path to the WebSocket ports of the nodes, with HTTP/1.1 and the headers Upgrade and Connection.

    Verify: `symphony-doctor run --url wss://HOST/PATH` shows no LB006.
    """
    yield from _judge_public_addresses(cluster, Protocol.WEBSOCKET)


@one_sample("a load balancer can lead the next connection to another node")
@check(
    "LB007",
    name="lb-nats-fails",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.CLIENT_PATHS,),
    explained_by=(*anywhere("LB004"), *of_same_subject("LB005", "LB006"), *_NODES_FAIL, *anywhere("LB001")),
)
def lb_nats_fails(cluster: Cluster) -> Iterator[Finding | Gap]:
    """NATS clients cannot connect at the public address.

    What it means: extensions and command line tools fail, although the nodes work.

    How it is seen: three connections up to the NATS greeting and the TLS handshake, to --url nats://HOST:PORT or to a
    listener in the file of --load-balancer. Then one login, if the doctor has a user that the nodes accept. The
    certificate must contain the public name, and the server must be a node of this cluster. A load balancer that ends
    TLS itself is only a warning if the servers offer TLS (allow_non_tls).

    What else it could be: a firewall that accepts the connection and then drops it, only for the doctor's machine.

    By hand: forward the port as plain TCP to the client ports of the nodes. Add the public name to their certificates.

    Verify: `nats --server nats://HOST:4222 server check connection` with any credentials returns OK.
    """
    yield from _judge_public_addresses(cluster, Protocol.NATS)


def _judge_public_addresses(cluster: Cluster, protocol: Protocol) -> Iterator[Finding | Gap]:
    """Report each public address of one protocol that fails. A fault of its certificate takes precedence.

    An address whose failure proves nothing, or whose CA the doctor does not trust, is a gap.
    """
    paths = [path for path in cluster.client_paths.get() if path.is_public and path.protocol is protocol]
    if not paths:
        yield Gap(None, Missing.of(Reason.NOT_GIVEN, detail=f"public address for {protocol} (--url)"))
    does_any_work = any(path.failure is None for path in paths)
    for path in paths:
        # None if the address works, a Failure if the load balancer is at fault, and Missing if the error proves nothing
        failure = failure_of(path)
        is_given = path.source is PathSource.GIVEN
        if does_any_work and isinstance(failure, Missing) and not is_given:
            continue  # the doctor has guessed this address, and clients use the other one
        certificate_finding = _rejected_certificate(cluster, path) or _incomplete_chain(cluster, path)
        if certificate_finding is not None:
            yield certificate_finding
        elif isinstance(failure, Failure):
            yield _failure_finding(cluster, path, failure)
        elif failure is not None:
            # An inconclusive error is a gap. Only for an address that the user specified does it count as a failed
            # read; NOT_ASKED marks a gap as optional data
            state = failure.state if is_given else State.NOT_ASKED
            yield Gap(None, failure if failure.reason is Reason.NOT_GIVEN else Missing(state, failure.why))
        # the address works, but this machine does not trust the CA of its certificate
        elif path.distrust is not None:
            yield Gap(None, Missing(State.NOT_ASKED, f"use --tlsca for a private CA: {path.distrust.why}"))


def _name(path: ClientPath) -> str:
    """Return the address as users know it."""
    return path.url.removesuffix("/api/v1/ready")


def _failure_finding(cluster: Cluster, path: ClientPath, failure: Failure) -> Finding:
    """Return the finding for a public address at which the load balancer fails.

    If the fault can come from the nodes, the finding names those that also fail without the load balancer, so that
    their findings can explain it.
    """
    # by node: whether its port works without the load balancer, or None if that is unknown
    works_directly = {node.name: _works(cluster, node, path.protocol) for node in cluster.nodes}
    working_nodes = [name for name, works in works_directly.items() if works]
    # an HTTP error may be the nodes' own, unless one of them is known to work
    passes_on_error = path.protocol is Protocol.HTTP and path.status is not None and not working_nodes
    # "unforwarded" means that the load balancer accepts the connection and gets no response from a node
    may_come_from_nodes = failure.is_unforwarded or passes_on_error
    failing_nodes = [name for name, works in works_directly.items() if works is False] if may_come_from_nodes else []
    # without such a possible cause, the finding is independent: it is never shown as the symptom of another
    may_have_other_cause = (
        bool(failing_nodes) or _forwards_to_unknown_address(cluster) or path.protocol is not Protocol.HTTP
    )

    title = f"The load balancer at {_name(path)} {failure.symptom}"
    detail = _CONSEQUENCES[path.protocol]
    if 0 < path.failures < path.attempts:
        title += f" ({path.failures} of {path.attempts} connections)"
        detail = "Some clients will fail, and others connect."
    # clients with a special setting can still connect, so this is only a warning
    if failure.is_partial:
        detail = "Only clients with the option to begin with the TLS handshake can connect."
    if working_nodes and failure.is_unforwarded:
        detail += f" The {PORTS[path.protocol]} port works without the load balancer on {listing(working_nodes)}."
    # such a fault breaks all protocols of a host in the same way, so their findings share the host as subject
    affects_whole_host = failure.is_unforwarded or path.stage in {Stage.TCP, Stage.TLS}
    actual = path.failure.why if path.failure is not None else failure.symptom
    log_hint = " (its error log shows where it connects to)" if failure.is_unforwarded else ""
    return node_finding(
        title=title,
        detail=detail,
        subject=Subject("cluster", path.host if affects_whole_host else path.url),
        nodes=failing_nodes,
        evidence=EvidenceEntry(SOURCE, f"stage {path.stage}", _EXPECTED[path.protocol], actual),
        remedies=(*_reload(cluster, path, failure), Remedy(f"On the load balancer, {failure.change}{log_hint}", ())),
        severity=Severity.WARNING if failure.is_partial else None,
        is_independent=not may_have_other_cause,
    )


def _works(cluster: Cluster, node: Node, protocol: Protocol) -> bool | None:
    """Tell whether a port of a node works without the load balancer; ``None`` if that is unknown."""
    if node.is_down:
        return False
    if protocol is Protocol.HTTP:
        if not isinstance(node.ui, Seen):
            return None
        return not node.ui.value.refused and all(answer.ok for answer in node.ui.value.answers)
    # the other ports may be open only to the load balancer, so a failure from here proves nothing
    if protocol is Protocol.NATS:
        return isinstance(node.greeting, Seen) or None
    websockets = (
        path for path in cluster.client_paths.get() if path.source is PathSource.NODE and path.node == node.name
    )
    return any(path.failure is None for path in websockets) or None


def _forwards_to_unknown_address(cluster: Cluster) -> bool:
    """Tell whether a load balancer's file forwards to an address that is not a node."""
    for balancer in items_of(cluster.load_balancers):
        if isinstance(balancer.content, Seen):
            for pool in balancer.content.value.pools:
                if isinstance(pool.service, Seen) and any(not server.nodes for server in pool.servers):
                    return True
    return False


def _reload(cluster: Cluster, path: ClientPath, failure: Failure) -> tuple[Remedy, ...]:
    """Return the reload of a load balancer that does not reach the nodes; nothing for any other failure.

    It may have kept old addresses of the nodes. If its file has no host names, it may run with an older file.
    """
    if not failure.is_unforwarded:
        return ()
    title = "Reload the load balancer: it keeps the old addresses of nodes until it resolves their names again"
    file = next((balancer.content for balancer in items_of(cluster.load_balancers) if balancer.path == path.file), None)
    # a command is offered only for a known program that systemctl can reload
    if not isinstance(file, Seen) or file.value.program not in _RELOADED:
        return (Remedy(title, ()),)
    servers = chain.from_iterable(pool.servers for pool in file.value.pools)
    has_host_names = any(server.host and not is_address(server.host) for server in servers)
    if not has_host_names:
        title = "Reload the load balancer: it may run with an older version of its file"
    reload = Run(("systemctl", "reload", file.value.program.lower()), as_root=True, node=SOURCE)
    return (Remedy(title, (reload,)),)


def _rejected_certificate(cluster: Cluster, path: ClientPath) -> Finding | None:
    """Return the finding for a certificate at a public address that every client rejects, whichever CAs it trusts.

    The faults are tried in this order: a wrong name, expiry, an expired issuer, and a start in the future. Return
    ``None`` without a fault, without a certificate, or if the address leads to another cluster. If the certificate is
    that of a node, only its names are judged: SV003 reports its dates.
    """
    if isinstance(path.certificate, Missing) or path.is_foreign:
        return None
    certificate = path.certificate.value
    now = cluster.observed_at
    is_of_node = any(other.digest == certificate.digest for other in _certificates_of_nodes(cluster))
    # An IP address from a proxy's file belongs to a listener without a name. Users may never type it, so the
    # certificate need not contain it
    is_name_known = path.source is not PathSource.PROXY_FILE or not is_address(path.host)
    if is_name_known and not certificate.is_valid_for(path.host):
        state = f"is not valid for {path.host}"
        expected = path.host
        actual = listing(certificate.names or ("no name",))
    elif is_of_node:
        return None
    elif certificate.not_after < now:
        days = int((now - certificate.not_after) // _DAY)
        state = "has expired"
        expected = "a valid certificate"
        actual = f"expired {days} d ago"
    # an expired issuer counts only if this machine has rejected the certificate too
    elif path.distrust is not None and (expired_issuers := _expired_issuers(certificate, now)):
        state = "has an expired certificate in its chain"
        expected = "a valid chain"
        actual = listing(expired_issuers)
    elif (certificate.not_before or 0) > now:
        state = "is not valid yet"
        expected = "a valid certificate"
        actual = "valid only in the future"
    else:
        return None
    owner = "nodes" if is_of_node else SOURCE
    place = "on all nodes, and restart them one at a time" if is_of_node else "on the load balancer, and reload it"
    return cluster_finding(
        title=f"The certificate of {_name(path)} {state}",
        detail=_CONSEQUENCES[path.protocol],
        subject=Subject("certificate", f"{path.host} ({owner})"),
        evidence=EvidenceEntry(SOURCE, f"stage {Stage.TLS}: {certificate.subject}", expected, actual),
        remedies=Remedy(f"Install a valid certificate that contains {path.host} {place}", ()),
        # an independent finding is never shown as the symptom of another one
        is_independent=path.protocol is Protocol.HTTP or is_of_node,
    )


def _expired_issuers(certificate: Certificate, now: float) -> list[str]:
    signers = certificate.chain.signers if certificate.chain is not None else ()
    return [signer.name for signer in signers if signer.not_after is not None and signer.not_after < now]


def _incomplete_chain(cluster: Cluster, path: ClientPath) -> Finding | None:
    """Return the finding for an untrusted certificate of a load balancer that came without its intermediate one.

    That is certain if the issuer is a public CA, or an intermediate CA in the chain of a node. Otherwise the issuer can
    be an unknown root, so there is only a warning, and only if the user has given a CA with --tlsca.
    """
    certificate = path.certificate.value if isinstance(path.certificate, Seen) else None
    # without ``distrust``, this machine has accepted the certificate
    if certificate is None or certificate.chain is None or path.distrust is None:
        return None
    node_certificates = list(_certificates_of_nodes(cluster))
    # ``signers`` has the issuer, and one more entry for each CA certificate that the address has sent along
    issuer = certificate.chain.signers[0]
    came_alone = len(certificate.chain.signers) == 1 and not issuer.is_root
    is_of_node = any(other.digest == certificate.digest for other in node_certificates)
    if not came_alone or is_of_node:
        return None
    node_signers = chain.from_iterable(other.chain.signers for other in node_certificates if other.chain is not None)
    # ``is_root`` is None if it is unknown
    is_known_intermediate = any(signer.is_root is False and signer.matches(issuer) for signer in node_signers)
    is_certain = certificate.chain.is_public or is_known_intermediate
    if not (is_certain or path.has_given_ca):
        return None
    source = f" from {certificate.chain.issuer_url}" if certificate.chain.issuer_url else ""
    probably = "" if is_certain else "probably "
    doubt = "" if is_certain else f" If {issuer.name} is a root CA, add it to the file of --tlsca instead."
    return cluster_finding(
        title=f"The certificate chain of {_name(path)} is {probably}incomplete",
        detail=f"The intermediate certificate is missing. Most clients will refuse to connect.{doubt}",
        subject=Subject("certificate", f"{path.host} ({SOURCE})"),
        evidence=EvidenceEntry(SOURCE, f"stage {Stage.TLS}", f"a chain with {issuer.name}", certificate.subject),
        remedies=Remedy(
            f"Append the certificate of {issuer.name}{source} to the load balancer's own, and reload it", ()
        ),
        severity=Severity.ERROR if is_certain else Severity.WARNING,
        # an independent finding is never shown as the symptom of another one
        is_independent=path.protocol is Protocol.HTTP,
    )


def _certificates_of_nodes(cluster: Cluster) -> Iterator[Certificate]:
    """Yield the known certificates of all ports and files of the nodes."""
    for node in cluster.nodes:
        yield from (
            entry.certificate.value for entry in items_of(node.certificates) if isinstance(entry.certificate, Seen)
        )
