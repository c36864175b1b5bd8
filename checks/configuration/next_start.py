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
        found = {each.key: each for each in separating_settings(cluster, node)}
        identity = tuple(found.pop(key) for key in _IDENTITY if key in found)
        for changed in (identity, *((each,) for each in found.values())):
            if changed:
                yield _finding(cluster, node, changed)


def _finding(cluster: Cluster, node: Node, changed: tuple[SeparatingSetting, ...]) -> Finding:
    keys = [each.key for each in changed]
    is_identity = keys[0] in _IDENTITY
    return node_finding(
        title=f"{node.name} will leave the cluster at its next start: {listing(keys)} "
        f"{verb(len(keys), 'was', 'were')} changed in nats.config",
        detail=f"{_CONSEQUENCES[keys[0]]} Do not restart {node.name} before you restore the former "
        f"{verb(len(keys), 'value', 'values')}.",
        subject=Subject("setting", f"{node.name}/{keys[0]}"),
        evidence=(
            EvidenceEntry(node.name, each.where, short_key(each.running), short_key(each.written)) for each in changed
        ),
        remedies=_restore(cluster, node, changed[0]),
        severity=Severity.CRITICAL if is_identity else None,
    )


def _restore(cluster: Cluster, node: Node, changed: SeparatingSetting) -> Remedy:
    """Restore the former value, which the server still uses."""
    if changed.key == "jetstream.store_dir":
        return _restore_store_dir(cluster, node, changed.running)
    if changed.key not in {*_IDENTITY, "cluster.tls", "tls"}:
        return restore_setting(node, changed.key, changed.running)
    others = [each for each in cluster.nodes if each is not node and isinstance(each.nats_config, Seen)]
    if changed.running == "TLS":
        others = [other for other in others if route_tls_key(other) == changed.key]
        if not others:
            return restore_in_file(node, "the tls block", "the former value")
    model = next((each.name for each in others if not separating_settings(cluster, each)), None)
    if changed.key in _IDENTITY:
        former = f"the values of {model}" if model else "the former values"
        return restore_in_file(node, "operator, system_account and resolver_preload", former)
    change = SettingChange(changed.key, "copy", model) if model else None
    return restore_in_file(node, changed.key, f"the value of {model}" if model else "the former value", change)


def _restore_store_dir(cluster: Cluster, node: Node, used: str) -> Remedy:
    """Set store_dir to the very value in use, as another node spells it. Any other value would hide the data."""
    key = "jetstream.store_dir"
    settings = {other.name: setting_of(other, key) for other in cluster.nodes}
    paths = {name: _components(setting.shown.strip('"')) for name, setting in settings.items() if setting}
    models = [name for name, path in paths.items() if path == _components(used)]
    change = SettingChange(key, "copy", models[0]) if models else SettingChange(key, "set", used)
    return restore_in_file(node, key, used, change)


def _components(path: str) -> tuple[bool, list[str]]:
    """Return whether a path is absolute, and its names."""
    return path.startswith("/"), [name for name in path.split("/") if name not in {"", "."}]
