"""Checks of the version and the NATS address that each instance reports."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    LOOPBACK_HOSTS,
    AdvertisedAddress,
    ByHand,
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Node,
    Reason,
    Remedy,
    RequestEffect,
    Risk,
    Same,
    Seen,
    Severity,
    Subject,
    Ui,
    check,
    on_each,
)
from symphony_doctor.internal_api import node_finding, node_of, one_sample, require

from ..common.causes import DOWN, SLOW_SERVER, anywhere, on_same_node
from ..common.wording import listing, release_order, verb
from ..remedies.commands import WAIT, one_by_one, probe_address

_NO_VERSION = Missing.of(Reason.LACKS, name="/api/v1/health", detail="value that is recognizably Symphony's version")
_NO_ADDRESS = Missing.of(Reason.LACKS, name="/api/v1/symphonyinfo", detail="value that is recognizably a NATS address")
_NOT_NATS = frozenset({Reason.REFUSED, Reason.RESET, Reason.CLOSED, Reason.NO_RESPONSE, Reason.WRONG_KIND})
"""The host is reached, and does not greet. All other failures may concern only the doctor's machine."""


@check(
    "SY006",
    name="symphony-version-skew",
    severity=Severity.WARNING,
    needs=(Kind.UI,),
    compares=True,
    affects_requests=RequestEffect.NONE,
)
def symphony_version_skew(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The nodes run different versions of Symphony.

    What it means: users get different behaviour from one request to the next, and all versions share the same buckets.
    Symphony's documentation does not state which versions work together.

    How it is seen: the version in /api/v1/health or /api/v1/symphonyinfo of each node. The name of the field is not
    documented, so the doctor takes a version number under a key such as version. That of a component does not count.

    What else it could be: an upgrade in progress.

    By hand: upgrade the older nodes, one at a time, and wait until each is healthy. Do not downgrade a node.

    Verify: `curl http://NODE:8080/api/v1/health` returns the same version on every node.
    """
    responses = yield from require(cluster, lambda node: node.ui)
    versions = _releases_by_node(responses)
    yield from _version_gaps(responses, versions)
    distinct_versions = sorted(set(versions.values()), key=release_order)
    if len(distinct_versions) <= 1:
        return
    newest = distinct_versions[-1]
    older_nodes = tuple(node for node, version in versions.items() if version != newest)
    upgrade = ByHand(heading=f"Install Symphony {newest}, and restart it")
    yield node_finding(
        title=f"The nodes run different versions of Symphony: {listing(distinct_versions)}",
        detail=f"{listing(older_nodes)} {verb(len(older_nodes), 'runs', 'run')} an older version than {newest}.",
        subject=Subject("cluster", "Symphony version"),
        nodes=older_nodes,
        evidence=(EvidenceEntry(node, responses[node].where, newest, version) for node, version in versions.items()),
        remedies=Remedy(
            f"Upgrade Symphony on {listing(older_nodes)} to {newest}, one node at a time",
            (*one_by_one(older_nodes, upgrade), WAIT),
            Risk.DISRUPTIVE,
            restarts_by_hand=older_nodes,
        ),
    )


def _releases_by_node(responses: dict[str, Seen[Ui]]) -> dict[str, str]:
    """Return the version of each node that reports one, without the build information after a plus sign.

    The builds of one release for two platforms can differ in that part.
    """
    versions = {}
    for node, seen in responses.items():
        if seen.value.version:
            versions[node], _, _ = seen.value.version.partition("+")
    return versions


def _version_gaps(responses: dict[str, Seen[Ui]], versions: dict[str, str]) -> Iterator[Gap]:
    """Yield a gap for each node whose version is unknown. Both arguments are by node.

    If all instances respond and none of them reports a version, yield one gap for the whole cluster instead.
    """
    without_version = [node for node in responses if node not in versions]
    if versions or any(responses[node].value.refused for node in without_version):
        yield from (Gap(node, _NO_VERSION) for node in without_version)
    elif without_version:
        yield Gap(None, _NO_VERSION)


@one_sample("a load balancer can lead the next connection to another node")
@check(
    "SY007",
    name="advertised-nats-address",
    severity=Severity.WARNING,
    needs=(Kind.UI,),
    explained_by=(
        *(replace(cause, same=Same.CLUSTER) for cause in DOWN),
        *SLOW_SERVER,
        *on_same_node("CF007"),
        *anywhere("LB004", "LB007"),
    ),
)
def advertised_nats_address(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The NATS address that Symphony advertises does not lead to a server of the cluster.

    What it means: extensions and command lines get their API key over HTTPS, and then fail to connect to NATS.

    How it is seen: the doctor takes the NATS address from /api/v1/symphonyinfo of each healthy instance, and reads its
    greeting. It sends no credentials. The port refuses or closes the connection, sends no greeting, or belongs to
    another cluster. If the name does not resolve or the host is unreachable from here, the check is skipped.

    What else it could be: a firewall that rejects the doctor's machine, but not the machines of extensions.

    By hand: make the address lead to the client ports of the nodes. Usually the load balancer lacks a TCP listener for
    NATS. An extension can also use another host, with SYMPHONY_ADDRESS.

    Verify: `nc HOST PORT` on the machine of an extension prints a line that begins with INFO.
    """
    responses = yield from require(cluster, lambda node: node.ui)
    if responses and not any(seen.value.advertised for seen in responses.values()):
        yield Gap(None, _NO_ADDRESS)
    failures_by_address, inconclusive = _failures_of_addresses(cluster, responses)
    yield from (Gap(None, missing) for missing in dict.fromkeys(inconclusive))
    for address, failure_by_node in failures_by_address.items():
        yield _address_finding(address, failure_by_node, responses)


def _failures_of_addresses(
    cluster: Cluster, responses: dict[str, Seen[Ui]]
) -> tuple[dict[str, dict[str, str]], list[Missing]]:
    """Return the proven failures of the NATS addresses that the nodes advertise, and the inconclusive ones.

    A proven failure is a phrase such as "leads to server x of another cluster", by address and then by node. A failure
    is inconclusive if it may affect only the doctor's machine: the host was not reached at all, or the address is the
    loopback of a container.
    """
    failures_by_address: dict[str, dict[str, str]] = {}
    inconclusive: list[Missing] = []
    for name, seen in responses.items():
        node = node_of(cluster, name)
        for advertised in seen.value.advertised:
            greeting = advertised.greeting
            if isinstance(greeting, Missing) and (greeting.reason not in _NOT_NATS or _is_inside(node, advertised)):
                inconclusive.append(replace(greeting, state=EvidenceState.NOT_ASKED))
            elif failure := _failure(cluster, node, advertised):
                failures_by_address.setdefault(advertised.address, {})[name] = failure
    return failures_by_address, inconclusive


def _address_finding(address: str, failure_by_node: dict[str, str], responses: dict[str, Seen[Ui]]) -> Finding:
    """Return the finding for a NATS address that some nodes advertise. Each failure says what it does instead."""
    nodes = list(failure_by_node)
    return node_finding(
        title=f"The NATS address for extensions, {address}, {failure_by_node[nodes[0]]}",
        detail=f"{listing(nodes)} {verb(len(nodes), 'advertises', 'advertise')} it. Extensions that use it "
        "will fail to connect.",
        subject=Subject("setting", f"advertised NATS address {address}"),
        evidence=(
            EvidenceEntry(
                node, f"{responses[node].where}/api/v1/symphonyinfo", "a NATS greeting", f"{address} {failure}"
            )
            for node, failure in failure_by_node.items()
        ),
        remedies=Remedy(
            f"Forward {address} to the NATS client ports of the nodes, as plain TCP, in the load balancer "
            "and the DNS record",
            on_each(nodes[:1], probe_address(address)),
        ),
    )


def _is_inside(node: Node, advertised: AdvertisedAddress) -> bool:
    """Tell whether the address is the loopback of a container, which is not that of the doctor's machine."""
    return advertised.host in {*LOOPBACK_HOSTS, "0.0.0.0", "::"} and isinstance(node.pod, Seen)  # noqa: S104 - compared


def _failure(cluster: Cluster, node: Node, advertised: AdvertisedAddress) -> str:
    """Return what the address does instead of greeting as a server of the cluster; empty if it does."""
    if isinstance(advertised.greeting, Missing):
        return replace(advertised.greeting, where="").why
    greeting = advertised.greeting.value
    greetings_of_nodes = [member.greeting.value for member in cluster.nodes if isinstance(member.greeting, Seen)]
    is_of_cluster = any(
        other.server_id == greeting.server_id or other.cluster == greeting.cluster for other in greetings_of_nodes
    )
    is_comparable = isinstance(node.greeting, Seen) and not _is_inside(node, advertised)
    return f"leads to server {greeting.server_name} of another cluster" if is_comparable and not is_of_cluster else ""
