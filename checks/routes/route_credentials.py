"""User and password of routes: what a server asks for, and what the others show it."""

from __future__ import annotations

from collections.abc import Generator, Mapping
from itertools import combinations, product
from typing import NamedTuple

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    LogKind,
    Missing,
    NatsConfig,
    Remedy,
    Seen,
    Setting,
    SettingChange,
    Severity,
    Subject,
    check,
    groups,
)
from symphony_doctor.internal_api import is_refused_login, node_finding, node_of, require, separated_nodes

from ..common.causes import on_same_node
from ..common.ongoing_complaints import complaints_of_missing_routes, current_logs, ongoing_complaints
from ..common.route_targets import are_connected, disconnected_nodes, is_connected
from ..common.unread import find_out, if_outvoted, unread
from ..common.wording import Settings, comparable_secrets, differing, listing, node_to_copy_from, verb
from ..remedies.commands import edit

_SECRETS = frozenset({"user", "username", "password", "pass", "token"})

_Credentials = dict[str, Seen[frozenset[str]]]
"""The fingerprints of users and passwords, by node."""


class _Difference(NamedTuple):
    """A place in nats.config where the nodes have different credentials. ``groups`` are the nodes that agree."""

    place: str
    verb: str
    credentials: _Credentials
    groups: list[tuple[str, ...]]


@check(
    "RT008",
    name="route-authorization",
    severity=Severity.ERROR,
    needs=(Kind.NATS_CONFIG,),
    explained_by=on_same_node("ID008", "ID009", "ID004", "CF001"),
    compares=True,
)
def route_authorization(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The user or password for routes differs between nodes, so they refuse each other.

    What it means: a server requires the user and password in cluster.authorization from its peers. A node with
    different values gets no routes and is isolated.

    How it is seen: cluster.authorization and the credentials in cluster.routes are compared between the nodes. The log
    contains 'Authorization Violation', or a node uses the same credentials for two nodes that require different ones.
    If some files were not read, that log line and a missing route are enough. While the servers are connected, there is
    no finding.

    What else it could be: the password is being changed, and not all nodes have the new one yet.

    By hand: set the same user and password on all nodes, in cluster.authorization and in each URL of cluster.routes.
    Then restart the nodes that were changed.

    Verify: the log shows no 'Authorization Violation', and ROUTEZ of the node lists all others.
    """
    configs = yield from require(cluster, lambda node: node.configured("cluster.authorization", "cluster.routes"))
    settings = yield from _comparable_route_settings(configs)
    # what each node demands in cluster.authorization, and what it sends in the URLs of cluster.routes
    required = {name: Seen(_required_credentials(settings[name]), configs[name].where) for name in settings}
    presented = {name: Seen(_presented_credentials(settings[name]), configs[name].where) for name in settings}
    difference = _first_difference(required, presented)
    if difference is None:
        # the files that were read agree, but an unread one may differ, which only the logs can show
        if len(settings) < len(cluster.nodes):
            yield from _findings_from_logs(cluster)
    elif not _is_harmless(cluster, difference, required):
        yield from _report_if_proven(cluster, difference, settings, required, presented)


def _comparable_route_settings(configs: Mapping[str, Seen[NatsConfig]]) -> Generator[Gap, None, Settings]:
    """Return the settings of each node that contain route credentials, in a form that can be compared between nodes.

    The doctor knows a password only by its fingerprint. If the fingerprints of the nodes were made with different
    keys, they cannot be compared, and a gap is yielded for each node that has a password.
    """
    route_settings = {name: tuple(filter(_is_route_setting, seen.value.settings)) for name, seen in configs.items()}
    fingerprint_keys = {name: seen.value.fingerprints for name, seen in configs.items()}
    return (yield from comparable_secrets(route_settings, fingerprint_keys))


def _report_if_proven(
    cluster: Cluster, difference: _Difference, settings: Settings, required: _Credentials, presented: _Credentials
) -> Iterator[Finding | Gap]:
    """Yield the finding on differing route credentials if they are proven to keep nodes apart.

    A difference alone is not a proof: each node may require a password of its own, which the others present correctly.
    The proof is a refused login in a log, or a node that presents one password to peers that require different ones.
    Without a proof, yield a gap for each log that was not read, because that log may contain a refusal.
    """
    refusals = _logged_refusals(cluster)
    if refusals or _cannot_satisfy_peers(cluster, required, presented):
        yield _difference_finding(cluster, difference, settings, refusals)
    else:
        yield from _gaps_of_unread_logs(cluster)


def _is_harmless(cluster: Cluster, difference: _Difference, required: _Credentials) -> bool:
    """Tell whether route credentials may differ: no node demands a login, or the differing nodes are connected."""
    is_login_required = any(credentials.value for credentials in required.values())
    return not is_login_required or _are_connected_anyway(cluster, difference.groups)


def _gaps_of_unread_logs(cluster: Cluster) -> Iterator[Gap]:
    return (Gap(node.name, node.log) for node in cluster.nodes if isinstance(node.log, Missing))


def _isolated_among(cluster: Cluster, names: tuple[str, ...]) -> tuple[str, ...]:
    """Return those of the named nodes that have no open route at all."""
    return tuple(node.name for node in cluster.nodes if node.name in names and not is_connected(cluster, node))


def _first_difference(required: _Credentials, presented: _Credentials) -> _Difference | None:
    """Return how the required credentials differ between nodes, else those in the routes; ``None`` if both agree."""
    required_groups = groups(required, lambda fingerprints: fingerprints)
    if len(required_groups) > 1:
        return _Difference("cluster.authorization", "differs", required, required_groups)
    presented_groups = groups(presented, lambda fingerprints: fingerprints)
    if len(presented_groups) > 1:
        return _Difference("the credentials in cluster.routes", "differ", presented, presented_groups)
    return None


def _difference_finding(
    cluster: Cluster, difference: _Difference, settings: Settings, refusals: tuple[EvidenceEntry, ...]
) -> Finding:
    """Return the finding for the nodes whose credentials differ from those of the largest group.

    ``refusals`` are the log lines of refused logins. Without any, the finding predicts them.
    """
    # the node to copy from: one of the largest group, or None in a tie
    model = node_to_copy_from(difference.groups)
    nodes = differing(difference.groups)
    # in a tie, the credentials of the nodes that were in the cluster last are right
    separated = separated_nodes(cluster)
    main_groups = [group for group in difference.groups if not separated.issuperset(group)]
    if model is None and len(main_groups) == 1:
        model = main_groups[0][0]
        nodes = tuple(name for name in nodes if name not in main_groups[0])
    expected = f"{difference.place} as on {model}" if model else f"the same {difference.place} on all nodes"
    evidence = []
    for name in nodes:
        credentials = difference.credentials[name]
        actual = "a different user or password" if credentials.value else "no user and password"
        evidence.append(EvidenceEntry(name, _authorization_place(settings[name], credentials.where), expected, actual))
    refuse = "refuse" if refusals else "will refuse"
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'uses', 'use')} a different user or password for routes",
        detail=f"The nodes {refuse} each other's routes because {difference.place} {difference.verb}.",
        subject=Subject("cluster", "cluster.authorization"),
        nodes=nodes,
        evidence=(*evidence, *refusals),
        # if unread nodes could show that these nodes are right, the remedy is to read them first
        remedies=if_outvoted(cluster, Kind.NATS_CONFIG, nodes, _share_credentials(nodes, model)),
    )


def _findings_from_logs(cluster: Cluster) -> Iterator[Finding]:
    """Report missing routes whose login is refused according to a log, for a cluster whose files are not all known.

    The finding is about the nodes without any route. If there are none, it is about both ends of the missing routes.
    """
    refusals = [complaint for complaint in complaints_of_missing_routes(cluster) if is_refused_login(complaint.event)]
    logging_nodes = sorted({refusal.node for refusal in refusals})
    # both ends of each configured route from these nodes that is not open
    disconnected = disconnected_nodes(cluster, logging_nodes)
    if not disconnected:
        return
    nodes = _isolated_among(cluster, disconnected) or disconnected
    if unread_nodes := unread(cluster, Kind.NATS_CONFIG):
        remedy = find_out(cluster, unread_nodes, "which node must change")
    else:
        # the logs do not show a node with the right credentials that could serve as the model
        remedy = _share_credentials(nodes, model=None)
    yield node_finding(
        title=f"The user or password for the routes of {listing(nodes)} is refused",
        detail=f"The log of {listing(logging_nodes)} reports failed logins.",
        subject=Subject("cluster", "cluster.authorization"),
        nodes=nodes,
        evidence=(refusal.entry("accepted routes") for refusal in refusals),
        remedies=remedy,
    )


def _share_credentials(nodes: tuple[str, ...], model: str | None) -> Remedy:
    """Give nodes the user and password for routes that another node has."""
    key = "cluster.authorization"
    whose = f"those of {model}" if model else "one user and password for all nodes"
    changes = (SettingChange(key, "copy", model or ""), SettingChange("cluster.routes", "log-in", model or ""))
    setting = dict.fromkeys(nodes, changes if model else (SettingChange(key),))
    change = f"set {key} and the credentials in cluster.routes to {whose}"
    return edit("nats.config", nodes, change, setting=setting, is_choice=False)


def _is_route_setting(setting: Setting) -> bool:
    return setting.path[:2] in {("cluster", "authorization"), ("cluster", "routes")}


def _required_credentials(settings: tuple[Setting, ...]) -> frozenset[str]:
    """Return the fingerprints of what a server asks its peers for; none where it asks for nothing."""
    return frozenset(
        f"{setting.key} {setting.shown}"
        for setting in settings
        if setting.path[1] == "authorization" and _SECRETS.intersection(setting.path[2:])
    )


def _presented_credentials(settings: tuple[Setting, ...]) -> frozenset[str]:
    """Return the fingerprints of the credentials in the routes of a node."""
    urls = (setting.shown.partition("://")[2] for setting in settings if setting.path[1] == "routes")
    return frozenset(url.rpartition("@")[0] for url in urls if "@" in url)


def _authorization_place(settings: tuple[Setting, ...], file: str) -> str:
    return next((setting.where for setting in settings if setting.path[1] == "authorization"), file)


def _are_connected_anyway(cluster: Cluster, grouped: list[tuple[str, ...]]) -> bool:
    """Tell whether every node is connected to all nodes of the other groups, despite their different credentials."""
    for group, other_group in combinations(grouped, 2):
        for name, other_name in product(group, other_group):
            if not are_connected(node_of(cluster, name), node_of(cluster, other_name)):
                return False
    return True


def _logged_refusals(cluster: Cluster) -> tuple[EvidenceEntry, ...]:
    """Return the refused route logins that still continue in the logs, as evidence."""
    logs, _ = current_logs(cluster)
    complaints = ongoing_complaints(cluster, logs, LogKind.ROUTE, lasts_seconds=10, silent_seconds=300)
    return tuple(
        complaint.entry("accepted routes") for complaint in complaints if complaint.event.about == "authorization"
    )


def _cannot_satisfy_peers(cluster: Cluster, required: _Credentials, presented: _Credentials) -> bool:
    """Tell whether some node presents the same credentials to two peers that require different ones."""
    for node in cluster.nodes:
        if node.name in presented and len(presented[node.name].value) == 1:
            required_by_peers = {seen.value for peer, seen in required.items() if peer != node.name and seen.value}
            if len(required_by_peers) > 1:
                return True
    return False
