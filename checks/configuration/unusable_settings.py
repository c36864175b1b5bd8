"""Settings that may differ between nodes, but with which a node cannot serve like the others."""

from __future__ import annotations

from functools import partial

from symphony_doctor.api import (
    Cluster,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    NatsConfig,
    Node,
    Seen,
    Setting,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import (
    StartFault,
    gaps_of,
    is_empty,
    judges_start,
    nats_models,
    node_finding,
    reserved_ui_port,
    unusable_listeners,
)

from ..common.causes import UNFORMED, on_same_node
from ..remedies.commands import edit

_CONSEQUENCE_OF_EMPTY_VALUE = {
    "operator": "With an empty value, the next start will fail.",
    "jetstream.store_dir": "With an empty value, the next start will use an empty temporary directory.",
}


@judges_start
@check(
    "CF015",
    name="setting-unusable",
    severity=Severity.ERROR,
    needs=(Kind.NATS_CONFIG, Kind.SYMPHONY_CONFIG),
    explained_by=(*on_same_node("CF001", "CF006"), *UNFORMED),
    repairs_start=True,
    compares=True,
    from_damaged_files=DamagedFiles.SETTINGS | DamagedFiles.WHOLE,
)
def setting_unusable(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node lacks a port or a path that the other nodes have, or has an address on which it cannot listen.

    What it means: without a WebSocket port, browsers cannot use this node. Without a cluster block, it runs alone after
    its next start. With an empty store_dir, it starts without its data. With an empty operator, a malformed host or a
    port below 1024, it does not start.

    How it is seen: all other nodes whose nats.config is whole have the setting, and this one does not. A host of digits
    and dots is malformed if it is not an IP address. A port below 1024, also network.uiport, counts if no other node
    uses one, and the node does not run with this file.

    What else it could be: a node that has no WebSocket port on purpose, or a service that may use ports below 1024.

    By hand: set the value as on the other nodes, and restart the node.

    Verify: `symphony-doctor run --ssh` shows no CF015.
    """
    yield from gaps_of(cluster, Kind.NATS_CONFIG, Kind.SYMPHONY_CONFIG)
    for node in cluster.nodes:
        # only the intact files of the other nodes can show what this one lacks
        peer_configs = [config for _, config in nats_models(cluster, node)]
        if isinstance(node.nats_config, Seen):
            yield from _check_nats_config(node, node.nats_config.value, peer_configs)
        # this is network.uiport if it is below 1024, unlike on the peers, and is not known to work
        if (port := reserved_ui_port(cluster, node)) is not None:
            yield _cannot_listen_finding(node, "symphony.config", port)


def _check_nats_config(node: Node, config: NatsConfig, peer_configs: list[NatsConfig]) -> Iterator[Finding]:
    """Yield a finding for each port or path that a node's nats.config lacks, and each address that it cannot use.

    ``peer_configs`` are the intact files of the other nodes. They show which settings this cluster needs.
    """
    has_intact_peer_file = bool(peer_configs)
    report_lack = partial(_lacking_setting_finding, node, config, has_model=has_intact_peer_file)
    for key, consequence in _missing_listeners(node, config, peer_configs):
        yield report_lack(key, consequence)
    # these are the positions in the file of the addresses with a malformed host, or with a port below 1024
    unusable_places = unusable_listeners(node, config, peer_configs)
    for setting in config.settings:
        if setting.where in unusable_places:
            yield _cannot_listen_finding(node, "nats.config", setting, has_model=has_intact_peer_file)
        elif is_empty(setting) and setting.key in _CONSEQUENCE_OF_EMPTY_VALUE:
            yield report_lack(setting.key, _CONSEQUENCE_OF_EMPTY_VALUE[setting.key])


def _missing_listeners(node: Node, config: NatsConfig, peer_configs: list[NatsConfig]) -> Iterator[tuple[str, str]]:
    """Yield the key and the consequence if a nats.config lacks the WebSocket port, the cluster block or the route port.

    ``peer_configs`` are the intact files of the other nodes. They show which settings this cluster needs.
    """
    if _lacks_websocket_of_peers(config, peer_configs):
        yield "websocket.port", "Browsers will be unable to use a node that starts with this file."
    # ``lacking`` returns a reason if an unresolved value may hide the block, and ``None`` if it is certainly absent
    lacks_cluster_block = config.cluster is None and config.lacking("cluster") is None
    if lacks_cluster_block and peer_configs:
        yield "cluster", "A node that starts with this file will run alone, and will not replicate."
    elif _lacks_route_port(config) and (peer_configs or node.is_down):
        yield "cluster.listen", "A node that starts with this file will have no port for routes."


def _lacks_websocket_of_peers(config: NatsConfig, peer_configs: list[NatsConfig]) -> bool:
    """Tell whether a nats.config certainly has no websocket block, while there are peers and all of them have one."""
    lacks_websocket = config.websocket is None and config.lacking("websocket") is None
    return lacks_websocket and bool(peer_configs) and all(peer_config.websocket for peer_config in peer_configs)


def _lacks_route_port(config: NatsConfig) -> bool:
    return config.cluster is not None and config.cluster.listen is None and config.lacking("cluster") is None


def _cannot_listen_finding(node: Node, file: str, setting: Setting, *, has_model: bool = True) -> Finding:
    """Return the finding for an unusable host or port. ``has_model`` means that a peer has an intact file."""
    change = f"set {setting.key} as on the other nodes" if has_model else f"correct {setting.key}"
    return node_finding(
        title=f"{node.name} cannot listen on {setting.key} {setting.shown}",
        detail=f"A start with this value in {file} will fail.",
        subject=Subject("setting", f"{node.name}/{setting.key}"),
        evidence=EvidenceEntry(node.name, setting.where, "a valid host, and a port from 1024", setting.shown),
        remedies=edit(file, (node.name,), change),
        start_faults=(StartFault(node.name, f"it cannot listen on {setting.key} {setting.shown}"),),
    )


def _lacking_setting_finding(node: Node, config: NatsConfig, key: str, consequence: str, *, has_model: bool) -> Finding:
    """Return the finding for an absent or empty setting. ``has_model`` means that a peer has an intact file."""
    lacking_part = "the cluster block" if key == "cluster" else key
    return node_finding(
        title=f"nats.config of {node.name} lacks {lacking_part}",
        detail=f"The other nodes have it. {consequence}" if has_model else consequence,
        subject=Subject("setting", f"{node.name}/{key}"),
        evidence=EvidenceEntry(node.name, config.path, key, "not set"),
        remedies=edit(
            "nats.config",
            (node.name,),
            f"add {lacking_part} as on the other nodes" if has_model else f"add {lacking_part}",
        ),
    )
