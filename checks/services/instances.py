"""Checks of the version and the NATS address that each instance reports."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    LOOPBACK_HOSTS,
    AdvertisedAddress,
    ByHand,
    Cluster,
    EvidenceEntry,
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
    State,
    Subject,
    check,
    on_each,
)
from symphony_doctor.internal_api import node_finding, one_sample, require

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
    answers = yield from require(cluster, lambda node: node.ui)
    # builds of one release for two platforms can differ behind the plus sign
    versions = {node: seen.value.version.partition("+")[0] for node, seen in answers.items() if seen.value.version}
    lacking = [node for node in answers if node not in versions]
    if versions or any(answers[node].value.refused for node in lacking):
        yield from (Gap(node, _NO_VERSION) for node in lacking)
    elif lacking:
        yield Gap(None, _NO_VERSION)
    ordered = sorted(set(versions.values()), key=release_order)
    if len(ordered) <= 1:
        return
    behind = tuple(node for node, version in versions.items() if version != ordered[-1])
    upgrade = ByHand(heading=f"Install Symphony {ordered[-1]}, and restart it")
    yield node_finding(
        title=f"The nodes run different versions of Symphony: {listing(ordered)}",
        detail=f"{listing(behind)} {verb(len(behind), 'runs', 'run')} an older version than {ordered[-1]}.",
        subject=Subject("cluster", "Symphony version"),
        nodes=behind,
        evidence=(EvidenceEntry(node, answers[node].where, ordered[-1], each) for node, each in versions.items()),
        remedies=Remedy(
            f"Upgrade Symphony on {listing(behind)} to {ordered[-1]}, one node at a time",
            (*one_by_one(behind, upgrade), WAIT),
            Risk.DISRUPTIVE,
            restarts_by_hand=behind,
        ),
    )


@one_sample("a load balancer can lead the next connection to another node")
@check(
    "SY007",
    name="advertised-nats-address",
    severity=Severity.WARNING,
    needs=(Kind.UI,),
    explained_by=(
        *(replace(each, same=Same.CLUSTER) for each in DOWN),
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
    answers = yield from require(cluster, lambda node: node.ui)
    failures: dict[str, dict[str, str]] = {}
    unknown: dict[Missing, None] = {}
    advertised = [
        (node, each) for node in cluster.nodes if node.name in answers for each in answers[node.name].value.advertised
    ]
    for node, each in advertised:
        if isinstance(each.greeting, Missing) and (each.greeting.reason not in _NOT_NATS or _is_inside(node, each)):
            unknown[replace(each.greeting, state=State.NOT_ASKED)] = None
        elif failure := _failure(cluster, node, each):
            failures.setdefault(each.address, {})[node.name] = failure
    yield from (Gap(None, each) for each in (unknown if advertised or not answers else (_NO_ADDRESS,)))
    for address, nodes in failures.items():
        yield node_finding(
            title=f"The NATS address for extensions, {address}, {next(iter(nodes.values()))}",
            detail=f"{listing(nodes)} {verb(len(nodes), 'advertises', 'advertise')} it. Extensions that use it "
            "will fail to connect.",
            subject=Subject("setting", f"advertised NATS address {address}"),
            evidence=(
                EvidenceEntry(node, f"{answers[node].where}/api/v1/symphonyinfo", "a NATS greeting", f"{address} {why}")
                for node, why in nodes.items()
            ),
            remedies=Remedy(
                f"Forward {address} to the NATS client ports of the nodes, as plain TCP, in the load balancer "
                "and the DNS record",
                on_each(tuple(nodes)[:1], probe_address(address)),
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
    own = [each.greeting.value for each in cluster.nodes if isinstance(each.greeting, Seen)]
    is_own = any(each.server_id == greeting.server_id or each.cluster == greeting.cluster for each in own)
    is_known = isinstance(node.greeting, Seen) and not _is_inside(node, advertised)
    return f"leads to server {greeting.server_name} of another cluster" if is_known and not is_own else ""
