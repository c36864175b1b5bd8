"""User and password of routes: what a server asks for, and what the others show it."""

from __future__ import annotations

from itertools import combinations, product

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    LogKind,
    Missing,
    Remedy,
    Seen,
    Setting,
    SettingChange,
    Severity,
    Subject,
    check,
    groups,
)
from symphony_doctor.internal_api import is_refused_login, node_finding, require

from ..common.causes import on_same_node
from ..common.ongoing_complaints import complaints_of_missing_routes, current_logs, ongoing_complaints
from ..common.route_targets import are_connected, is_connected, nodes_apart
from ..common.unread import find_out, if_outvoted, unread
from ..common.wording import comparable_secrets, differing, listing, model_of, verb
from ..remedies.commands import edit

_SECRETS = frozenset({"user", "username", "password", "pass", "token"})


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
    settings = yield from comparable_secrets(
        {name: tuple(filter(_concerns, seen.value.settings)) for name, seen in configs.items()},
        {name: seen.value.fingerprints for name, seen in configs.items()},
    )
    asked = {name: Seen(_asked(found), configs[name].where) for name, found in settings.items()}
    shown = {name: Seen(_shown(found), configs[name].where) for name, found in settings.items()}
    for values, key in ((asked, "cluster.authorization"), (shown, "the credentials in cluster.routes")):
        grouped = groups(values, lambda value: value)
        if len(grouped) < 2:  # noqa: PLR2004 - one group is agreement
            continue
        model = model_of(grouped)
        odd = differing(grouped)
        if not any(each.value for each in asked.values()) or _are_linked(cluster, grouped):
            return
        refused = _refused(cluster)
        if not refused and not _contradicts(cluster, asked, shown):
            # each node may ask for a password of its own, and the others may show it
            yield from (Gap(node.name, node.log) for node in cluster.nodes if isinstance(node.log, Missing))
            return
        yield node_finding(
            title=f"{listing(odd)} {verb(len(odd), 'uses', 'use')} a different user or password for routes",
            detail=f"The nodes {'refuse' if refused else 'will refuse'} each other's routes because {key} "
            f"{'differs' if values is asked else 'differ'}.",
            subject=Subject("cluster", "cluster.authorization"),
            nodes=odd,
            evidence=(
                *(
                    EvidenceEntry(
                        name,
                        _place(settings[name], configs[name].where),
                        f"{key} as on {model}" if model else f"the same {key} on all nodes",
                        "a different user or password" if values[name].value else "no user and password",
                    )
                    for name in odd
                ),
                *refused,
            ),
            remedies=if_outvoted(cluster, Kind.NATS_CONFIG, odd, _share_credentials(odd, model)),
        )
        return
    if len(settings) < len(cluster.nodes):
        yield from _logged(cluster)


def _logged(cluster: Cluster) -> Iterator[Finding]:
    """Report missing routes whose login is refused, according to a log."""
    every = complaints_of_missing_routes(cluster)
    refused = [each for each in every if is_refused_login(each.event)]
    logging = sorted({each.node for each in refused})
    apart = nodes_apart(cluster, logging)
    if not apart:
        return
    alone = tuple(node.name for node in cluster.nodes if node.name in apart and not is_connected(cluster, node))
    nodes = alone or apart
    names = unread(cluster, Kind.NATS_CONFIG)
    yield node_finding(
        title=f"The user or password for the routes of {listing(nodes)} is refused",
        detail=f"The log of {listing(logging)} reports failed logins.",
        subject=Subject("cluster", "cluster.authorization"),
        nodes=nodes,
        evidence=(each.entry("accepted routes") for each in refused),
        remedies=find_out(cluster, names, "which node must change") if names else _share_credentials(nodes, None),
    )


def _share_credentials(nodes: tuple[str, ...], model: str | None) -> Remedy:
    """Give nodes the user and password for routes that another node has."""
    key = "cluster.authorization"
    whose = f"those of {model}" if model else "one user and password for all nodes"
    changes = (SettingChange(key, "copy", model or ""), SettingChange("cluster.routes", "log-in", model or ""))
    setting = dict.fromkeys(nodes, changes if model else (SettingChange(key),))
    change = f"set {key} and the credentials in cluster.routes to {whose}"
    return edit("nats.config", nodes, change, setting=setting, is_choice=False)


def _concerns(setting: Setting) -> bool:
    return setting.path[:2] in {("cluster", "authorization"), ("cluster", "routes")}


def _asked(settings: tuple[Setting, ...]) -> frozenset[str]:
    """Return the fingerprints of what a server asks its peers for; none where it asks for nothing."""
    return frozenset(
        f"{each.key} {each.shown}"
        for each in settings
        if each.path[1] == "authorization" and _SECRETS.intersection(each.path[2:])
    )


def _shown(settings: tuple[Setting, ...]) -> frozenset[str]:
    """Return the fingerprints of the credentials in the routes of a node."""
    urls = (each.shown.partition("://")[2] for each in settings if each.path[1] == "routes")
    return frozenset(url.rpartition("@")[0] for url in urls if "@" in url)


def _place(settings: tuple[Setting, ...], file: str) -> str:
    return next((each.where for each in settings if each.path[1] == "authorization"), file)


def _are_linked(cluster: Cluster, grouped: list[tuple[str, ...]]) -> bool:
    """Return whether the servers say that nodes of different groups are connected all the same."""
    nodes = [[node for name in group if (node := cluster.node(name)) is not None] for group in grouped]
    return all(are_connected(one, other) for pair in combinations(nodes, 2) for one, other in product(*pair))


def _refused(cluster: Cluster) -> tuple[EvidenceEntry, ...]:
    """Return the complaints in the logs that still go on."""
    logs, _ = current_logs(cluster)
    every = ongoing_complaints(cluster, logs, LogKind.ROUTE, lasts_seconds=10, silent_seconds=300)
    return tuple(each.entry("accepted routes") for each in every if each.event.about == "authorization")


def _contradicts(
    cluster: Cluster, asked: dict[str, Seen[frozenset[str]]], shown: dict[str, Seen[frozenset[str]]]
) -> bool:
    """Return whether a node shows the same credentials to two others that ask for different ones."""
    return any(
        len(shown[node.name].value) == 1
        and len({asked[other].value for other in asked if other != node.name and asked[other].value}) > 1
        for node in cluster.nodes
        if node.name in shown
    )
