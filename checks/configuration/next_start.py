"""Changes in nats.config that take effect at the next start, and separate the node from the others then."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    RequestEffect,
    Seen,
    SeparatingSetting,
    SettingChange,
    Severity,
    Subject,
    check,
    separating_settings,
)
from symphony_doctor.internal_api import gaps_of, node_finding, one_sample, route_tls_key

from ..common.causes import DIVIDED, on_same_node
from ..common.settings import setting_of
from ..common.wording import listing, short_key, verb
from ..remedies.settings import restore_in_file, restore_setting

_IDENTITY = ("operator", "system_account")

_OTHER_IDENTITY = "With another operator or system account it will not replicate, and will delete its streams."
_CONSEQUENCES = {
    "server_name": "As a new node it will delete its replicas, and the former name will count as down.",
    "cluster.name": "The other nodes will refuse its routes, and existing streams will get no further replicas.",
    "cluster.tls": "Servers with TLS and servers without TLS refuse each other's routes.",
    "tls": "Routes use the TLS of the client port, and the other nodes will refuse routes without TLS.",
    "jetstream.store_dir": "Without store_dir it will start with an empty store in a temporary directory.",
    "operator": _OTHER_IDENTITY,
    "system_account": _OTHER_IDENTITY,
}


@one_sample("only an operator changes a setting")
@check(
    "CF014",
    name="next-start-separates",
    severity=Severity.ERROR,
    needs=(Kind.NATS_CONFIG, Kind.SERVER),
    explained_by=(*DIVIDED, *on_same_node("CF001", "DL003")),
    affects_requests=RequestEffect.NONE,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def next_start_separates(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node will leave the cluster at its next start, because nats.config was changed.

    What it means: the server still runs with the former file, so the cluster looks healthy. The next restart separates
    the node from the others, or lets it delete its data.

    How it is seen: server_name, cluster.name, cluster.tls, operator or system_account in nats.config differs from VARZ
    of the running server. The file was written after the server loaded its configuration. A change of TLS or of the
    identity is reported if the files of other nodes still have the former value. So is a store_dir or tls that
    was removed from the file, while the server or its log shows that it is in use.

    What else it could be: you are changing the value on all nodes. The names of a cluster and of its servers must never
    change.

    By hand: restore the former value in nats.config before the node restarts.

    Verify: `symphony-doctor ok-to-stop NODE`.
    """
    yield from gaps_of(cluster, Kind.NATS_CONFIG, Kind.SERVER)
    for node in cluster.nodes:
        changed_by_key = {setting.key: setting for setting in separating_settings(cluster, node)}
        # the operator and the system account are one identity, so they share a finding
        changed_identity = tuple(changed_by_key[key] for key in _IDENTITY if key in changed_by_key)
        if changed_identity:
            yield _separation_finding(cluster, node, changed_identity)
        for key, setting in changed_by_key.items():
            if key not in _IDENTITY:
                yield _separation_finding(cluster, node, (setting,))


def _separation_finding(cluster: Cluster, node: Node, changed: tuple[SeparatingSetting, ...]) -> Finding:
    """Return the finding for one changed setting of a node, or for the changed settings of its identity.

    A changed identity is critical, because the node would delete its streams.
    """
    keys = [setting.key for setting in changed]
    # the identity is the operator and the system account; they share one remedy
    is_identity = keys[0] in _IDENTITY
    return node_finding(
        title=f"{node.name} will leave the cluster at its next start: {listing(keys)} "
        f"{verb(len(keys), 'was', 'were')} changed in nats.config",
        detail=f"{_CONSEQUENCES[keys[0]]} Do not restart {node.name} before you restore the former "
        f"{verb(len(keys), 'value', 'values')}.",
        subject=Subject("setting", f"{node.name}/{keys[0]}"),
        evidence=(
            EvidenceEntry(node.name, setting.where, short_key(setting.running), short_key(setting.written))
            for setting in changed
        ),
        remedies=_restore_remedy(cluster, node, changed[0]),
        # ``None`` keeps the severity of the check, an error
        severity=Severity.CRITICAL if is_identity else None,
    )


def _restore_remedy(cluster: Cluster, node: Node, changed: SeparatingSetting) -> Remedy:
    """Return the remedy that undoes an edit of nats.config, by writing back the value that the server still uses.

    The server reports names and directories in full, so these can be written back directly. It does not report its
    TLS blocks and its identity in full. Those must be copied from another node, or else be supplied by the operator.
    """
    if changed.key == "jetstream.store_dir":
        return _restore_store_dir(cluster, node, changed.running)
    needs_other_file = changed.key in {*_IDENTITY, "cluster.tls", "tls"}
    if not needs_other_file:
        return restore_setting(node, changed.key, changed.running)
    peers = _peers_to_copy_from(cluster, node, changed)
    has_lost_tls_block = changed.running == "TLS"
    if has_lost_tls_block and not peers:
        return restore_in_file(node, "the tls block", "the former value")
    source = _first_unedited_peer(cluster, peers)
    if changed.key in _IDENTITY:
        source_text = f"the values of {source}" if source else "the former values"
        return restore_in_file(node, "operator, system_account and resolver_preload", source_text)
    if not source:
        return restore_in_file(node, changed.key, "the former value", change=None)
    return restore_in_file(node, changed.key, f"the value of {source}", SettingChange(changed.key, "copy", source))


def _peers_to_copy_from(cluster: Cluster, node: Node, changed: SeparatingSetting) -> list[Node]:
    """Return the other nodes whose nats.config was read, and may contain the value that ``node`` had before the edit.

    If the file has lost a tls block, a peer is useful only if its routes get their TLS from that same block.
    """
    peers = [other for other in cluster.nodes if other is not node and isinstance(other.nats_config, Seen)]
    has_lost_tls_block = changed.running == "TLS"
    if has_lost_tls_block:
        return [peer for peer in peers if route_tls_key(peer) == changed.key]
    return peers


def _first_unedited_peer(cluster: Cluster, peers: list[Node]) -> str | None:
    """Return the name of the first peer whose nats.config has no edit that would separate it from the cluster."""
    return next((peer.name for peer in peers if not separating_settings(cluster, peer)), None)


def _restore_store_dir(cluster: Cluster, node: Node, directory_in_use: str) -> Remedy:
    """Return the remedy that sets store_dir to the directory in use, because any other value would hide the data.

    If the file of a node names that directory, the remedy copies its spelling.
    """
    key = "jetstream.store_dir"
    settings = {other.name: setting_of(other, key) for other in cluster.nodes}
    paths = {name: _normalised_path(setting.shown.strip('"')) for name, setting in settings.items() if setting}
    models = [name for name, path in paths.items() if path == _normalised_path(directory_in_use)]
    change = SettingChange(key, "copy", models[0]) if models else SettingChange(key, "set", directory_in_use)
    return restore_in_file(node, key, directory_in_use, change)


def _normalised_path(path: str) -> tuple[bool, list[str]]:
    """Return a form of a path that ignores its spelling: whether it is absolute, and its components without ``.``."""
    return path.startswith("/"), [name for name in path.split("/") if name not in {"", "."}]
