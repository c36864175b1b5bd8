"""The public addresses of the cluster, tried as a browser and as a NATS client use them."""

from __future__ import annotations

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
    yield from _judge(cluster, Protocol.HTTP)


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
    yield from _judge(cluster, Protocol.WEBSOCKET)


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
    yield from _judge(cluster, Protocol.NATS)


def _judge(cluster: Cluster, protocol: Protocol) -> Iterator[Finding | Gap]:
    paths = [each for each in cluster.client_paths.get() if each.is_public and each.protocol is protocol]
    if not paths:
        yield Gap(None, Missing.of(Reason.NOT_GIVEN, detail=f"public address for {protocol} (--url)"))
    works = any(each.failure is None for each in paths)
    for path in paths:
        failure = failure_of(path)
        if works and isinstance(failure, Missing) and path.source is not PathSource.GIVEN:
            continue  # the doctor has guessed this address, and clients use the other one
        if (rejected := _rejected_certificate(cluster, path)) is not None:
            yield rejected
        elif (incomplete := _incomplete_chain(cluster, path)) is not None:
            yield incomplete
        elif isinstance(failure, Failure):
            yield _broken(cluster, path, failure)
        elif failure is not None:
            # only an address that the user specified must be reachable
            state = failure.state if path.source is PathSource.GIVEN else State.NOT_ASKED
            yield Gap(None, failure if failure.reason is Reason.NOT_GIVEN else Missing(state, failure.why))
        elif path.distrust is not None:
            yield Gap(None, Missing(State.NOT_ASKED, f"use --tlsca for a private CA: {path.distrust.why}"))


def _name(path: ClientPath) -> str:
    """Return the address as users know it."""
    return path.url.removesuffix("/api/v1/ready")


def _broken(cluster: Cluster, path: ClientPath, failure: Failure) -> Finding:
    is_partial = 0 < path.failures < path.attempts
    share = f" ({path.failures} of {path.attempts} connections)" if is_partial else ""
    direct = {node.name: _works(cluster, node, path.protocol) for node in cluster.nodes}
    working = [name for name, works in direct.items() if works]
    passes_error = path.protocol is Protocol.HTTP and path.status is not None and not working
    may_be_nodes = failure.is_unforwarded or passes_error
    failing = tuple(name for name, works in direct.items() if works is False and may_be_nodes)
    actual = path.failure.why if path.failure is not None else failure.symptom
    detail = _CONSEQUENCES[path.protocol] if not is_partial else "Some clients will fail, and others connect."
    if failure.is_partial:
        detail = "Only clients with the option to begin with the TLS handshake can connect."
    if working and failure.is_unforwarded:
        detail += f" The {PORTS[path.protocol]} port works without the load balancer on {listing(working)}."
    # one cause breaks all protocols of a host in the same way
    is_shared = failure.is_unforwarded or path.stage in {Stage.TCP, Stage.TLS}
    log = " (its error log shows where it connects to)" if failure.is_unforwarded else ""
    has_other_cause = bool(failing) or _has_strangers(cluster) or path.protocol is not Protocol.HTTP
    return node_finding(
        title=f"The load balancer at {_name(path)} {failure.symptom}{share}",
        detail=detail,
        subject=Subject("cluster", path.host if is_shared else path.url),
        nodes=failing,
        evidence=EvidenceEntry(SOURCE, f"stage {path.stage}", _EXPECTED[path.protocol], actual),
        remedies=(*_reload(cluster, path, failure), Remedy(f"On the load balancer, {failure.change}{log}", ())),
        severity=Severity.WARNING if failure.is_partial else None,
        is_independent=not has_other_cause,
    )


def _works(cluster: Cluster, node: Node, protocol: Protocol) -> bool | None:
    """Tell whether a port of a node works without the load balancer; ``None`` if that is unknown."""
    if node.is_down:
        return False
    if protocol is Protocol.HTTP:
        ui = node.ui.value if isinstance(node.ui, Seen) else None
        return None if ui is None else not ui.refused and all(each.ok for each in ui.answers)
    if protocol is Protocol.NATS:
        return isinstance(node.greeting, Seen) or None
    own = (each for each in cluster.client_paths.get() if each.source is PathSource.NODE and each.node == node.name)
    return any(each.failure is None for each in own) or None


def _has_strangers(cluster: Cluster) -> bool:
    """Tell whether a load balancer's file forwards to an address that is not a node."""
    balancers = items_of(cluster.load_balancers)
    pools = (pool for each in balancers if isinstance(each.content, Seen) for pool in each.content.value.pools)
    return any(not server.nodes for pool in pools if isinstance(pool.service, Seen) for server in pool.servers)


def _reload(cluster: Cluster, path: ClientPath, failure: Failure) -> tuple[Remedy, ...]:
    """Return the remedy for a load balancer that has kept old addresses, unless its file has no names."""
    if not failure.is_unforwarded:
        return ()
    title = "Reload the load balancer: it keeps the old addresses of nodes until it resolves their names again"
    read = next((each.content for each in items_of(cluster.load_balancers) if each.path == path.file), None)
    if not isinstance(read, Seen) or read.value.program not in _RELOADED:
        return (Remedy(title, ()),)
    if all(is_address(server.host or "::") for pool in read.value.pools for server in pool.servers):
        title = "Reload the load balancer: it may run with an older version of its file"
    return (Remedy(title, (Run(("systemctl", "reload", read.value.program.lower()), as_root=True, node=SOURCE),)),)


def _rejected_certificate(cluster: Cluster, path: ClientPath) -> Finding | None:
    """Return the finding for a certificate that every client rejects, whichever CAs it trusts."""
    if isinstance(path.certificate, Missing) or path.is_foreign:
        return None
    certificate = path.certificate.value
    now = cluster.observed_at
    owners = [
        node.name for node in cluster.nodes if any(each.digest == certificate.digest for each in _certificates(node))
    ]
    # a listener without a name is tried at an address that users may never type
    is_name_known = path.source is not PathSource.PROXY_FILE or not is_address(path.host)
    if is_name_known and not certificate.is_valid_for(path.host):
        state = f"is not valid for {path.host}"
        expected = path.host
        actual = listing(certificate.names or ("no name",))
    elif certificate.not_after < now and not owners:
        days = int((now - certificate.not_after) // _DAY)
        state = "has expired"
        expected = "a valid certificate"
        actual = f"expired {days} d ago"
    elif path.distrust is not None and not owners and (ended := _expired_issuers(certificate, now)):
        state = "has an expired certificate in its chain"
        expected = "a valid chain"
        actual = listing(ended)
    elif (certificate.not_before or 0) > now and not owners:
        state = "is not valid yet"
        expected = "a valid certificate"
        actual = "valid only in the future"
    else:
        return None
    place = "on all nodes, and restart them one at a time" if owners else "on the load balancer, and reload it"
    return cluster_finding(
        title=f"The certificate of {_name(path)} {state}",
        detail=_CONSEQUENCES[path.protocol],
        subject=Subject("certificate", f"{path.host} ({'nodes' if owners else SOURCE})"),
        evidence=EvidenceEntry(SOURCE, f"stage {Stage.TLS}: {certificate.subject}", expected, actual),
        remedies=Remedy(f"Install a valid certificate that contains {path.host} {place}", ()),
        is_independent=path.protocol is Protocol.HTTP or bool(owners),
    )


def _expired_issuers(certificate: Certificate, now: float) -> list[str]:
    signers = certificate.chain.signers if certificate.chain is not None else ()
    return [each.name for each in signers if each.not_after is not None and each.not_after < now]


def _incomplete_chain(cluster: Cluster, path: ClientPath) -> Finding | None:
    """Return the finding for a certificate that came without the intermediate certificate of its issuer."""
    certificate = path.certificate.value if isinstance(path.certificate, Seen) else None
    if certificate is None or (chain := certificate.chain) is None or path.distrust is None:
        return None
    of_nodes = [each for node in cluster.nodes for each in _certificates(node)]
    issuer = chain.signers[0]
    if len(chain.signers) > 1 or issuer.is_root or any(each.digest == certificate.digest for each in of_nodes):
        return None
    known = (signer for each in of_nodes if each.chain is not None for signer in each.chain.signers)
    is_certain = chain.is_public or any(each.is_root is False and each.matches(issuer) for each in known)
    if not (is_certain or path.has_given_ca):
        return None
    source = f" from {chain.issuer_url}" if chain.issuer_url else ""
    doubt = "" if is_certain else f" If {issuer.name} is a root CA, add it to the file of --tlsca instead."
    return cluster_finding(
        title=f"The certificate chain of {_name(path)} is {'' if is_certain else 'probably '}incomplete",
        detail=f"The intermediate certificate is missing. Most clients will refuse to connect.{doubt}",
        subject=Subject("certificate", f"{path.host} ({SOURCE})"),
        evidence=EvidenceEntry(SOURCE, f"stage {Stage.TLS}", f"a chain with {issuer.name}", certificate.subject),
        remedies=Remedy(
            f"Append the certificate of {issuer.name}{source} to the load balancer's own, and reload it", ()
        ),
        severity=Severity.ERROR if is_certain else Severity.WARNING,
        is_independent=path.protocol is Protocol.HTTP,
    )


def _certificates(node: Node) -> list[Certificate]:
    return [each.certificate.value for each in items_of(node.certificates) if isinstance(each.certificate, Seen)]
