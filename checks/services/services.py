"""The responses of the instances: their UI ports, and the service that tells extensions about the cluster."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    LogKind,
    Node,
    ReadLog,
    Remedy,
    RequestEffect,
    Seen,
    SettingChange,
    Severity,
    Subject,
    Ui,
    UiAnswer,
    check,
    on_each,
    plural,
    replicas_wanted,
)
from symphony_doctor.internal_api import node_finding, one_sample, require

from ..common.causes import DOWN, ISOLATED, LESS_REDUNDANT, SLOW_SERVER, UNFORMED, anywhere, on_same_node
from ..common.ongoing_complaints import logged_lines, recent_events
from ..common.wording import listing, verb
from ..remedies.commands import edit, restart
from ..remedies.starting import start


@check(
    "UI001",
    name="ui-unhealthy",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.UI, Kind.RUNNING),
    explained_by=(
        *anywhere("QU001"),
        *DOWN,
        *on_same_node("CF006", "CF007", "CF001", "CF002"),
        *ISOLATED,
        *anywhere("JS006"),
        *on_same_node("RT006", "RT003"),
        *SLOW_SERVER,
        *UNFORMED,
    ),
    affects_requests=RequestEffect.NONE,
)
def ui_unhealthy(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The UI port of an instance does not respond, or reports that the instance is degraded or not ready.

    What it means: the load balancer sends users to this node, where they get errors. If ping responds but health does
    not, the instance is up, but NATS or messaging is not.

    How it is seen: GET of /api/v1/ping, /api/v1/health and /api/v1/ready on the UI port (network.uiport, else 8080), on
    the host of the node's client port: 200 is healthy, 503 is degraded or not ready. Symphony documents no other
    status, so any other, a web page or TLS leaves the state unknown, and does not change the exit status. A connection
    timeout is not a finding, because a firewall may cause it. If the node's server is unreachable, only responses of an
    instance count, because the directory may be a copy from another machine.

    What else it could be: an instance that is starting, or a UI port that accepts only the load balancer.

    By hand: read the components in the response of the health endpoint, and the instance's log.

    Verify: `curl -i http://NODE:8080/api/v1/health` returns 200.
    """
    responses = yield from require(cluster, lambda node: node.ui)
    running = yield from require(cluster, lambda node: node.running)
    for node in cluster.nodes:
        seen = responses.get(node.name)
        if seen is None:
            continue
        # If the doctor reaches neither the server nor the instance, the fault may be the doctor's own network.
        is_reachable = node.name in running or _responds_to_ping(seen.value)
        if not is_reachable:
            continue
        if seen.value.refused:
            yield _refused_finding(node, seen)
        else:
            yield from _check_endpoints(node, seen)


def _check_endpoints(node: Node, seen: Seen[Ui]) -> Iterator[Finding | Gap]:
    """Yield one finding for all endpoints of an instance that fail, and a gap for each whose response is unknown."""
    yield from (Gap(node.name, answer.why_unknown) for answer in seen.value.answers if answer.why_unknown)
    failures = [answer for answer in seen.value.answers if answer.has_failed]
    if failures:
        yield _unhealthy_finding(node, seen, failures)


def _responds_to_ping(ui: Ui) -> bool:
    return any(answer.ok and answer.path.endswith("/ping") for answer in ui.answers)


def _refused_finding(node: Node, seen: Seen[Ui]) -> Finding:
    """Return the finding for a closed UI port. A node whose server runs needs a restart, since a start does nothing."""
    server_state = "down" if node.is_down else "up"
    return node_finding(
        title=f"The UI port of {node.name} refuses connections",
        detail=f"Nothing listens on {seen.value.address}. The NATS server of the node is {server_state}.",
        evidence=EvidenceEntry(node.name, seen.where, "a response to /api/v1/ping", "connection refused"),
        remedies=restart((node.name,), "its server is up, but its UI is not") if node.is_up else start((node.name,)),
    )


def _unhealthy_finding(node: Node, seen: Seen[Ui], failures: list[UiAnswer]) -> Finding:
    """Return the finding for failing endpoints of an instance. The most basic one decides: ping, health, or ready."""
    by_endpoint = {failure.path.rpartition("/")[2]: failure for failure in failures}
    inspection = Remedy(
        f"Check the health response and the log of {node.name}",
        on_each(
            (node.name,),
            # without -g curl takes brackets and braces for a pattern of many addresses
            Inspect(("curl", "-s", "-g", f"http://{seen.value.address}/api/v1/health")),
            ReadLog(200),
        ),
    )
    if "ping" in by_endpoint:
        title = f"The UI port of {node.name} does not respond like a Symphony instance: {_actual(by_endpoint['ping'])}"
        detail = "Users that the load balancer sends to this node may get an error."
        remedies = (inspection, restart((node.name,), condition="the log shows no other cause"))
    else:
        reported_reason = _first_reported_reason(failures)
        if "health" in by_endpoint:
            title = f"{node.name} is degraded: {reported_reason or _actual(by_endpoint['health'])}"
        else:
            title = f"{node.name} is not ready for traffic: {reported_reason or _actual(failures[0])}"
        detail = "The instance is up, but a component that it needs is not."
        remedies = (restart((node.name,), "its components then connect again"), inspection)
    return node_finding(
        title=title,
        detail=detail,
        evidence=(
            EvidenceEntry(node.name, f"{seen.value.address}{failure.path}", "200", _actual(failure))
            for failure in failures
        ),
        remedies=remedies,
    )


def _first_reported_reason(failures: list[UiAnswer]) -> str:
    """Return the first text in the responses that describes the failure or a component's state; empty without one."""
    reasons = (failure.words[0] for failure in failures if failure.words)
    return next(reasons, "")


def _actual(answer: UiAnswer) -> str:
    status = "" if answer.status is None else str(answer.status)
    return ", ".join(filter(None, (status, *answer.words))) or "no response"


@check(
    "UI002",
    name="ui-origin-refused",
    severity=Severity.WARNING,
    needs=(Kind.LOG,),
    # websocket.same_origin behind a load balancer
    explained_by=(*on_same_node("UI003"), *on_same_node("LB003", kind="setting")),
    affects_requests=RequestEffect.NONE,
)
def ui_origin_refused(
    cluster: Cluster, *, least_lines: float = 3, recent_seconds: float = 3600
) -> Iterator[Finding | Gap]:
    """The nodes refuse browsers, because the address of the user interface is not allowed for WebSockets.

    What it means: the user interface loads, but does not connect. This often starts when users get a new address, such
    as that of a load balancer, or https instead of http.

    How it is seen: the log contains 'websocket handshake error: origin not allowed' at least least_lines times since
    the last start, and the last time within recent_seconds.

    What else it could be: a page of another site that connects to your cluster. The nodes are right to refuse it.

    By hand: in the browser, read the address of the user interface. Add it, as in https://HOST, to allowed_origins in
    the websocket block of nats.config on all nodes, and restart them one at a time. With same_origin, only pages from
    the node's own address and port are allowed.

    Verify: reload the user interface; the log contains no further refusal.
    """
    logs = yield from require(cluster, lambda node: node.log)
    refused = {
        node: event
        for node, event in recent_events(cluster, logs, LogKind.ORIGIN, recent_seconds)
        if event.count >= least_lines
    }
    if refused:
        change = "add the address that users open, such as https://HOST, to allowed_origins of websocket"
        yield node_finding(
            title=f"{listing(refused)} {verb(len(refused), 'refuses', 'refuse')} browsers: "
            "the address of their page is not allowed",
            detail="For these users, the user interface loads but does not connect.",
            subject=Subject("setting", "nats.config/websocket.allowed_origins"),
            evidence=logged_lines(refused.items(), "a WebSocket connection"),
            remedies=edit("nats.config", refused, change, setting=SettingChange("websocket.allowed_origins")),
        )


@one_sample("another instance can answer the next request")
@check(
    "EX001",
    name="cluster-info-disagrees",
    severity=Severity.WARNING,
    needs=(Kind.CLUSTER_INFO,),
    explained_by=(*anywhere("QU001", "CF006"), *LESS_REDUNDANT, *UNFORMED),
    affects_requests=RequestEffect.NONE,
)
def cluster_info_disagrees(cluster: Cluster) -> Iterator[Finding | Gap]:
    """cirata.services.cluster.info returns the wrong number of replicas to extensions.

    What it means: extensions that use the default of the SDK create their buckets with this number of replicas. With
    too few replicas, one failed node can lose data. With too many, the servers refuse to create the bucket.

    How it is seen: the doctor calls the service over NATS, with credentials of an account that has access. Expected are
    3 replicas for 3 and 4 nodes, 5 for 5 or more nodes, and 1 for fewer.

    What else it could be: a node was added or removed recently, or the doctor does not know all nodes.

    By hand: check that the routes of every node contain all others, and restart Symphony, one node at a time.

    Verify: `nats req cirata.services.cluster.info ''` with the same credentials.
    """
    replicas = cluster.cluster_info.get().replicas
    wanted = replicas_wanted(cluster.size)
    if replicas == wanted:
        return
    yield node_finding(
        title=f"cirata.services.cluster.info returns {plural(replicas, 'replica')}; expected {wanted}",
        detail="Extensions that use the default of the SDK create their buckets with this number of replicas.",
        subject=Subject("cluster", "cirata.services.cluster.info"),
        nodes=(node.name for node in cluster.nodes),
        evidence=EvidenceEntry("cluster", cluster.cluster_info.where, f"{wanted}", f"{replicas}"),
        remedies=restart((node.name for node in cluster.nodes), "Symphony counts the nodes only when it starts"),
    )
