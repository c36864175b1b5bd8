"""The public addresses of the cluster, tried as a browser and as a NATS client use them."""

from __future__ import annotations

from itertools import chain
from typing import NamedTuple

from symphony_doctor.api import (
    Certificate,
    ClientPath,
    Cluster,
    EvidenceEntry,
    EvidenceState,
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
    Signer,
    Stage,
    Subject,
    check,
    is_address,
)
from symphony_doctor.internal_api import cluster_finding, items_of, node_finding, one_sample

from ..common.causes import DOWN, SLOW_SERVER, anywhere, of_same_subject, on_same_node
from ..common.wording import listing
from .common import SOURCE
from .path_failures import PORTS, PathFailure, failure_of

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
    connection that times out, an unknown CA and a demand to log in are not findings; the check is then skipped. A
    status that Symphony does not document, such as 404, is a finding only if a node itself returns 200.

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
    """Report each public address of one protocol that fails. Without any such address, the check is skipped."""
    paths = [path for path in cluster.client_paths.get() if path.is_public and path.protocol is protocol]
    if not paths:
        yield Gap(None, Missing.of(Reason.NOT_GIVEN, detail=f"public address for {protocol} (--url)"))
    does_any_work = any(path.failure is None for path in paths)
    for path in paths:
        yield from _judge_public_address(cluster, path, does_any_work=does_any_work)


def _judge_public_address(cluster: Cluster, path: ClientPath, *, does_any_work: bool) -> Iterator[Finding | Gap]:
    """Report the result of connecting to one public address. A fault of its certificate takes precedence.

    ``does_any_work`` is true if some public address of the same protocol works.
    """
    # None if the address works, a Failure if the load balancer is at fault, and Missing if the error proves nothing
    failure = failure_of(path, cluster)
    is_guessed = path.source is not PathSource.GIVEN
    if is_guessed and does_any_work and isinstance(failure, Missing):
        return  # the doctor has guessed wrong, and clients use the address that works
    certificate_finding = _rejected_certificate(cluster, path) or _incomplete_chain(cluster, path)
    if certificate_finding is not None:
        yield certificate_finding
    elif isinstance(failure, PathFailure):
        yield _failure_finding(cluster, path, failure)
    elif failure is not None:
        yield _inconclusive_gap(failure, is_guessed=is_guessed)
    elif path.distrust is not None:
        # the address works, but this machine does not trust the CA of its certificate
        yield Gap(None, Missing(EvidenceState.NOT_ASKED, f"use --tlsca for a private CA: {path.distrust.why}"))


def _inconclusive_gap(error: Missing, *, is_guessed: bool) -> Gap:
    """Return the gap for an error at a public address that proves nothing about the load balancer.

    It counts as a failed read only if the user specified the address. For an address that the doctor has guessed, the
    state NOT_ASKED marks the missing data as optional.
    """
    if error.reason is Reason.NOT_GIVEN:
        return Gap(None, error)
    state = EvidenceState.NOT_ASKED if is_guessed else error.state
    return Gap(None, Missing(state, error.why))


def _name(path: ClientPath) -> str:
    """Return the address as users know it."""
    return path.url.removesuffix("/api/v1/ready")


def _failure_finding(cluster: Cluster, path: ClientPath, failure: PathFailure) -> Finding:
    """Return the finding for a public address at which the load balancer fails.

    If the fault can come from the nodes, the finding names those that also fail without the load balancer, so that
    their findings can explain it. A failure is "unforwarded" if the load balancer accepts the connection but gets no
    response from a node. It is "partial", and only a warning, if clients with a special setting can still connect.
    """
    # by node: whether its port works without the load balancer, or None if that is unknown
    works_directly = {node.name: _works(cluster, node, path.protocol) for node in cluster.nodes}
    suspected_nodes = _suspected_nodes(path, failure, works_directly)
    may_have_other_cause = _may_have_other_cause(cluster, path, suspected_nodes)

    title = f"The load balancer at {_name(path)} {failure.symptom}"
    if _fails_sometimes(path):
        title += f" ({path.failures} of {path.attempts} connections)"
    actual = path.failure.why if path.failure is not None else failure.symptom
    log_hint = " (its error log shows where it connects to)" if failure.is_unforwarded else ""
    return node_finding(
        title=title,
        detail=_failure_detail(path, failure, works_directly),
        subject=_failure_subject(path, failure),
        nodes=suspected_nodes,
        evidence=EvidenceEntry(SOURCE, f"stage {path.stage}", _EXPECTED[path.protocol], actual),
        remedies=(*_reload(cluster, path, failure), Remedy(f"On the load balancer, {failure.change}{log_hint}", ())),
        severity=Severity.WARNING if failure.is_partial else None,
        # an independent finding is never shown as the symptom of another one
        is_independent=not may_have_other_cause,
    )


def _fails_sometimes(path: ClientPath) -> bool:
    return 0 < path.failures < path.attempts


def _suspected_nodes(path: ClientPath, failure: PathFailure, works_directly: dict[str, bool | None]) -> list[str]:
    """Return the nodes that may cause a failure at the load balancer: those whose port also fails without it.

    Nodes can be the cause in two cases. The load balancer gets no response from a node. Or it returns an HTTP error
    while no node is known to work, so it may merely pass on the error of a node.
    """
    is_http_error = path.protocol is Protocol.HTTP and path.status is not None
    may_pass_on_error = is_http_error and not any(works_directly.values())
    if failure.is_unforwarded or may_pass_on_error:
        return [name for name, works in works_directly.items() if works is False]
    return []


def _may_have_other_cause(cluster: Cluster, path: ClientPath, suspected_nodes: list[str]) -> bool:
    """Tell whether another finding may explain the failure at a public address."""
    return bool(suspected_nodes) or _forwards_to_unknown_address(cluster) or path.protocol is not Protocol.HTTP


def _failure_detail(path: ClientPath, failure: PathFailure, works_directly: dict[str, bool | None]) -> str:
    """Say which clients fail at a public address, and name the working nodes if the load balancer reaches none."""
    if failure.is_partial:
        detail = "Only clients with the option to begin with the TLS handshake can connect."
    elif _fails_sometimes(path):
        detail = "Some clients will fail, and others connect."
    else:
        detail = _CONSEQUENCES[path.protocol]
    working_nodes = [name for name, works in works_directly.items() if works]
    if working_nodes and failure.is_unforwarded:
        detail += f" The {PORTS[path.protocol]} port works without the load balancer on {listing(working_nodes)}."
    return detail


def _failure_subject(path: ClientPath, failure: PathFailure) -> Subject:
    """Return the host as the subject if the fault breaks all its protocols in the same way; otherwise the URL."""
    affects_whole_host = failure.is_unforwarded or path.stage in {Stage.TCP, Stage.TLS}
    return Subject("cluster", path.host if affects_whole_host else path.url)


def _works(cluster: Cluster, node: Node, protocol: Protocol) -> bool | None:
    """Tell whether a port of a node works without the load balancer; ``None`` if that is unknown.

    The NATS and WebSocket ports may be open only to the load balancer. If the doctor cannot reach them on a node that
    is not down, the result is therefore unknown.
    """
    if node.is_down:
        return False
    if protocol is Protocol.HTTP:
        return node.ui.value.works if isinstance(node.ui, Seen) else None
    is_reached = isinstance(node.greeting, Seen) if protocol is Protocol.NATS else _is_websocket_reached(cluster, node)
    return True if is_reached else None


def _is_websocket_reached(cluster: Cluster, node: Node) -> bool:
    """Tell whether the doctor has connected directly to the WebSocket port of a node."""
    paths = (path for path in cluster.client_paths.get() if path.source is PathSource.NODE and path.node == node.name)
    return any(path.failure is None for path in paths)


def _forwards_to_unknown_address(cluster: Cluster) -> bool:
    """Tell whether a load balancer's file forwards to an address that is not a node."""
    for balancer in items_of(cluster.load_balancers):
        if isinstance(balancer.content, Seen):
            for pool in balancer.content.value.pools:
                if isinstance(pool.service, Seen) and any(not server.nodes for server in pool.servers):
                    return True
    return False


def _reload(cluster: Cluster, path: ClientPath, failure: PathFailure) -> tuple[Remedy, ...]:
    """Return the remedy of reloading a load balancer that does not reach the nodes; nothing for any other failure.

    A reload can help for two reasons. If the load balancer's file lists the nodes by host name, it may still use the
    IP addresses that those names had earlier. If the file has only IP addresses, the load balancer may still run
    with an older version of the file.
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


class _CertificateFault(NamedTuple):
    """A fault of a certificate: the end of a finding's title, and the expected and actual value for its evidence."""

    state: str
    expected: str
    actual: str


def _rejected_certificate(cluster: Cluster, path: ClientPath) -> Finding | None:
    """Return the finding for a certificate at a public address that every client rejects, whichever CAs it trusts.

    Return ``None`` without a fault, without a certificate, or if the address leads to another cluster. If the
    certificate is that of a node, only its names are judged, because SV003 reports its dates.
    """
    if isinstance(path.certificate, Missing) or path.is_foreign:
        return None
    certificate = path.certificate.value
    is_of_node = _is_certificate_of_node(cluster, certificate)
    fault = _name_fault(path, certificate)
    if fault is None and not is_of_node:
        fault = _date_fault(path, certificate, cluster.observed_at)
    if fault is None:
        return None
    owner = "nodes" if is_of_node else SOURCE
    place = "on all nodes, and restart them one at a time" if is_of_node else "on the load balancer, and reload it"
    return cluster_finding(
        title=f"The certificate of {_name(path)} {fault.state}",
        detail=_CONSEQUENCES[path.protocol],
        subject=Subject("certificate", f"{path.host} ({owner})"),
        evidence=EvidenceEntry(SOURCE, f"stage {Stage.TLS}: {certificate.subject}", fault.expected, fault.actual),
        remedies=Remedy(f"Install a valid certificate that contains {path.host} {place}", ()),
        # The finding for HTTP, or for the names in a node's certificate, is always a root cause. Any other may be shown
        # as the symptom of another finding.
        is_independent=path.protocol is Protocol.HTTP or is_of_node,
    )


def _is_certificate_of_node(cluster: Cluster, certificate: Certificate) -> bool:
    return any(other.digest == certificate.digest for other in _certificates_of_nodes(cluster))


def _name_fault(path: ClientPath, certificate: Certificate) -> _CertificateFault | None:
    """Return the fault that a certificate does not contain the host of a public address, or ``None``.

    An IP address from a proxy's file belongs to a listener without a name. Users may never type that address, so the
    certificate need not contain it.
    """
    is_nameless_listener = path.source is PathSource.PROXY_FILE and is_address(path.host)
    if is_nameless_listener or certificate.is_valid_for(path.host):
        return None
    return _CertificateFault(f"is not valid for {path.host}", path.host, listing(certificate.names or ("no name",)))


def _date_fault(path: ClientPath, certificate: Certificate, now: float) -> _CertificateFault | None:
    """Return the first fault in the dates of a certificate: it has expired, an issuer has, or it is not valid yet."""
    if certificate.not_after < now:
        days = int((now - certificate.not_after) // _DAY)
        return _CertificateFault("has expired", "a valid certificate", f"expired {days} d ago")
    # an expired issuer counts only if this machine has rejected the certificate too
    if path.distrust is not None and (expired_issuers := _expired_issuers(certificate, now)):
        return _CertificateFault("has an expired certificate in its chain", "a valid chain", listing(expired_issuers))
    if (certificate.not_before or 0) > now:
        return _CertificateFault("is not valid yet", "a valid certificate", "valid only in the future")
    return None


def _expired_issuers(certificate: Certificate, now: float) -> list[str]:
    signers = certificate.chain.signers if certificate.chain is not None else ()
    return [signer.name for signer in signers if signer.not_after is not None and signer.not_after < now]


def _incomplete_chain(cluster: Cluster, path: ClientPath) -> Finding | None:
    """Return the finding for an untrusted certificate of a load balancer that came without its intermediate one.

    That is certain if the issuer is a public CA, or an intermediate CA in the chain of a node. Otherwise the issuer can
    be an unknown root, so there is only a warning, and only if the user has given a CA with --tlsca.
    """
    certificate = _untrusted_certificate(path)
    if certificate is None or certificate.chain is None:
        return None
    if not _is_bare_certificate_of_load_balancer(cluster, certificate, certificate.chain.signers):
        return None
    issuer = certificate.chain.signers[0]
    is_certain = certificate.chain.is_public or _is_intermediate_of_node(cluster, issuer)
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
        # The finding for HTTP is always a root cause. Those for WebSocket and NATS may be shown as symptoms of another.
        is_independent=path.protocol is Protocol.HTTP,
    )


def _is_bare_certificate_of_load_balancer(
    cluster: Cluster, certificate: Certificate, signers: tuple[Signer, ...]
) -> bool:
    """Tell whether a certificate came without the CA certificates of its ``signers``, and is not a node's own."""
    return _lacks_ca_certificates(signers) and not _is_certificate_of_node(cluster, certificate)


def _untrusted_certificate(path: ClientPath) -> Certificate | None:
    """Return the certificate at a public address if this machine does not trust it; otherwise ``None``."""
    if isinstance(path.certificate, Seen) and path.distrust is not None:
        return path.certificate.value
    return None


def _lacks_ca_certificates(signers: tuple[Signer, ...]) -> bool:
    """Tell whether a certificate was sent without any CA certificate, although its issuer is not known to be a root.

    ``signers`` has the issuer, and one more entry for each CA certificate that was sent along.
    """
    return len(signers) == 1 and not signers[0].is_root


def _is_intermediate_of_node(cluster: Cluster, issuer: Signer) -> bool:
    """Tell whether the certificate chain of some node shows that ``issuer`` is an intermediate CA."""
    chains = [certificate.chain for certificate in _certificates_of_nodes(cluster) if certificate.chain is not None]
    signers = chain.from_iterable(node_chain.signers for node_chain in chains)
    # ``is_root`` is None if it is unknown
    return any(signer.is_root is False and signer.matches(issuer) for signer in signers)


def _certificates_of_nodes(cluster: Cluster) -> Iterator[Certificate]:
    """Yield the known certificates of all ports and files of the nodes."""
    for node in cluster.nodes:
        yield from (
            entry.certificate.value for entry in items_of(node.certificates) if isinstance(entry.certificate, Seen)
        )
