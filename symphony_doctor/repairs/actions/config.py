"""Actions that edit one key of a configuration file in place. All other text, with its comments, stays.

A key is set, removed, or copied with its whole value from another node. A list can get or lose an item.
"""

from __future__ import annotations

import hashlib
import json
import posixpath
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.action import Action, ActionIO, Refusal, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.configuration import NatsConfig, Setting
from symphony_doctor.model.edits import COPY_IDENTITY, IDENTITY, SET, changes_of
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.steps import Restart
from symphony_doctor.repairs.actions._config_edits import (
    COPY_OPERATIONS,
    LIST_OPERATIONS,
    NATS_CONFIG,
    ROUTES,
    SYMPHONY_CONFIG,
    UNQUOTED_VALUE,
    read_and_edit,
    typed_value,
)
from symphony_doctor.repairs.actions._words import location_of, meta_views, missing_parameters
from symphony_doctor.safety.next_start import separating_settings

_OF_ONE_NODE: Final = frozenset(
    {"server_name", "host", "net", "port", "listen", "client_advertise", "cluster", "cluster.routes", "cluster.listen"}
)
"""Keys that are never copied from another node."""


_KEPT: Final = ("network", "uiport")


def _plan(action: str, parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    lacking = missing_parameters(parameters, "file", "key", "nodes", "operation")
    if lacking:
        return Refusal(lacking)
    one = {NATS_CONFIG: _nats_step, SYMPHONY_CONFIG: _symphony_step}.get(parameters["file"])
    if one is None:
        return Refusal(f"the doctor does not edit {parameters['file']}")
    changes = changes_of(parameters)
    # a server also uses its own route credentials to connect to the others
    changes += [
        (name, SettingChange(ROUTES, "log-in", each.value))
        for name, each in changes
        if (each.key, each.operation) == ("cluster.authorization", "copy")
    ]
    kept = parameters.get("value_of")
    if any(name == kept and change.operation in {"copy", "unset"} for name, change in changes):
        return Refusal(f"the repair changes {parameters['key']} on {kept}. The doctor does not copy this value from it")
    # the node that has the new value may not have loaded it either
    restarts = tuple(Restart(node=name) for name in parameters.get("restart", "").split(",") if name)
    steps = []
    for name, change in dict.fromkeys(changes):
        if (change.key.partition(".")[0] in IDENTITY) != (action == COPY_IDENTITY and change.operation == "copy"):
            return Refusal(f"{change.key} is part of the identity, which the doctor only copies as a whole")
        if (node := cluster.node(name)) is None:
            return Refusal("the remedy contains a node that is not in the cluster")
        is_unset = isinstance(node.nats_config, Seen) and not _below(node.nats_config.value.settings, change.key)
        if one is _nats_step and change.operation == "unset" and is_unset:
            continue
        step = one(change, cluster, node)
        if isinstance(step, Refusal):
            return step
        steps.append(replace(step, action=action, afterwards=(*step.afterwards, *restarts)))
    return tuple(steps) or Refusal(f"nats.config does not set {parameters['key']}")


def _nats_step(change: SettingChange, cluster: Cluster, node: Node) -> Step | Refusal:
    key = change.key
    operation = change.operation
    value = change.value.strip('"')
    origin: tuple[tuple[str, str], ...] = ()
    if operation in COPY_OPERATIONS:
        source = cluster.node(change.value)
        if source is None or source is node or key in _OF_ONE_NODE - {ROUTES}:
            return Refusal(f"{key} in nats.config must be different on each node")
        if not isinstance(source.nats_config, Seen):
            return _unread(source, NATS_CONFIG)
        origin = (("from", location_of(source, source.nats_config.value.path)),)
    elif not _is_sound(key, operation, value):
        return Refusal(f"the doctor does not change {key} in nats.config (operation: {operation})")
    if not isinstance(node.nats_config, Seen):
        return _unread(node, NATS_CONFIG)
    config = node.nats_config.value
    refusal = _rename_refused(cluster, node, value) if key == "server_name" else None
    if refusal := refusal or _out_of_reach(config, key, node.name):
        return refusal
    path = location_of(node, config.path)
    old = change.old or ", ".join(each.shown for each in _below(config.settings, key) if operation == "set")
    # the server still uses the value that is restored
    is_in_use = any(each.key == key for each in separating_settings(cluster, node))
    item = "a route" if key == ROUTES else "an entry"
    doing, shown = {
        "add": (f"add {item} to", f"+ {value}"),
        "remove": (f"remove {item} from", f"- {value}"),
        "replace": (f"replace {item} in", f"{old} -> {value}"),
        "log-in": ("set the user and password in", f"the user and password of the routes, as on {value}"),
        "copy": ("set", f"as on {value}"),
        "set": ("set", f"{old or '(not set)'} -> {value}"),
        "unset": ("remove", "removed"),
    }[operation]
    return Step(
        action=SET,
        parameters=(
            ("file", NATS_CONFIG), ("path", path), ("key", key), ("operation", operation), ("value", value),
            ("old", old), ("node", node.name), *origin,
        ),
        title=f"In nats.config on {node.name}, {doing} {key}",
        where=path,
        changes=(f"{key}: {shown}", "the old file is kept next to it"),
        risk=Risk.SAFE,
        afterwards=() if is_in_use else (Restart(node=node.name),),
        waits=not is_in_use,
    )  # fmt: skip


def _unread(node: Node, file: str) -> Refusal:
    why = "was not read. Use --ssh or --node" if node.directory is None else "could not be read"
    return Refusal(f"{file} on {node.name} {why}")


def _below(settings: tuple[Setting, ...], key: str) -> list[Setting]:
    """Return the setting of a key, or those in its block or list."""
    return [each for each in settings if f"{each.key}.".startswith(f"{key}.")]


def _out_of_reach(config: NatsConfig, key: str, node: str) -> Refusal | None:
    """Refuse a key whose value does not come from nats.config itself, or whose block is missing."""
    own = _below(config.settings, key)
    (block, _, name) = key.rpartition(".")
    if name == "port" and not own:
        return Refusal(f"nats.config of {node} does not set the port with {key}")
    if block == "cluster" and config.cluster is None:
        return Refusal(f"nats.config of {node} has no cluster block. Add it by hand")
    near = own or _below(config.settings, block)
    if near and not any(f"{posixpath.basename(config.path)}:" in each.where for each in near):
        return Refusal(f"{key} of {node} comes from an included file or a variable. Edit {near[0].where} by hand")
    return None


def _is_sound(key: str, operation: str, value: str) -> bool:
    # another store or a lost key costs the data, so only a procedure changes them
    if key.removeprefix("jetstream.") in {"store_dir", "key"}:
        return False
    if operation == "unset":
        return key not in {*_OF_ONE_NODE, "jetstream"}
    if not value or (any(character.isspace() for character in value) and not UNQUOTED_VALUE.fullmatch(value)):
        return False
    if key == ROUTES:
        return operation in LIST_OPERATIONS and "@" not in value and route_address(value) is not None
    return operation in LIST_OPERATIONS or (operation == "set" and typed_value(key, value) is not None)


def _rename_refused(cluster: Cluster, node: Node, value: str) -> Refusal | None:
    """Refuse to rename a server that holds data: it becomes a new peer and deletes its copy of every stream.

    Two names keep the data: the one that the server runs with, and its former name if that is still a peer.
    """
    taken = {
        other.server_name.value for other in cluster.nodes if other is not node and isinstance(other.server_name, Seen)
    }
    is_running_as = isinstance(node.server, Seen) and node.server.value.server_name == value
    # a node whose name is unknown may be that peer
    is_own = value == node.name or all(isinstance(each.server_name, Seen) for each in cluster.nodes if each is not node)
    if value not in taken and (is_running_as or (is_own and peer_id(value) in _peers(cluster))):
        return None
    directories = node.stream_directories
    empty = (isinstance(directories, Seen) and not directories.value) or (
        not isinstance(directories, Seen) and directories.is_absence
    )
    holds = isinstance(node.streams, Seen) and node.streams.value
    if not empty or holds:
        return Refusal(f"{node.name} may have data. With a new name, it would delete its replicas of all streams")
    return Refusal(f"another node already has the name {value}") if value in taken else None


def _peers(cluster: Cluster) -> frozenset[str]:
    """Return the ids of the meta group's peers, as any server or store has them."""
    stored = (node.store.value.meta for node in cluster.nodes if isinstance(node.store, Seen))
    return frozenset(
        replica.peer or peer_id(replica.name) for view in meta_views(cluster).values() for replica in view.replicas
    ).union(*(each.value.peers for each in stored if isinstance(each, Seen)))


def _symphony_step(change: SettingChange, cluster: Cluster, node: Node) -> Step | Refusal:
    key = change.key
    operation = change.operation
    is_copy = change.operation == "copy"
    source = cluster.node(change.value) if is_copy else node
    if operation not in {"copy", "set", "unset"} or source is None:
        return Refusal(f"the doctor does not change {key} in symphony.config (operation: {operation})")
    if not isinstance(node.symphony_config, Seen) or not isinstance(source.symphony_config, Seen):
        return _unread(source if isinstance(node.symphony_config, Seen) else node, SYMPHONY_CONFIG)
    here = node.symphony_config.value
    there = source.symphony_config.value
    old = _below(here.settings, key)
    new = _below(there.settings, key)
    # a name can contain dots
    paths = {it.path[: at + 1] for it in new for at in range(len(it.path)) if ".".join(it.path[: at + 1]) == key}
    if len(paths) > 1 or not (paths or operation == "set") or len({each.path for each in old}) < len(old):
        return Refusal(f"{key} is not exactly once in symphony.config")
    if is_copy and any(each.path == _KEPT for each in new):
        return Refusal("network.uiport is different on each node")
    if any(_is_identity(each, node) for each in old) or any(_is_identity(each, source) for each in new):
        return Refusal("the value is part of the identity. Copy the whole identity by hand, after a backup of storage/")
    before, after = (", ".join(each.shown for each in settings) for settings in (old, new))
    if is_copy and before == after:
        return Refusal(f"{node.name} already has the value of {source.name}")
    value = change.value if UNQUOTED_VALUE.fullmatch(change.value) else json.dumps(change.value.strip('"'))
    doing, after = {
        "copy": (f"set {key} to the value of {source.name}", after),
        "set": (f"set {key}", value),
        "unset": (f"remove {key}", "(not set)"),
    }[operation]
    path = location_of(node, here.path)
    return Step(
        action=SET,
        parameters=(
            ("file", SYMPHONY_CONFIG), ("path", path), ("key", json.dumps(paths.pop() if paths else key.split("."))),
            ("operation", operation), ("from", location_of(source, there.path)) if is_copy else ("value", value),
            ("node", node.name),
        ),
        title=f"In symphony.config on {node.name}, {doing}",
        where=path,
        changes=(f"{key}: {before or '(not set)'} -> {after}", "the old file is kept next to it"),
        risk=Risk.SAFE,
        afterwards=(Restart(node=node.name),),
        waits=True,
    )  # fmt: skip


def _is_identity(setting: Setting, node: Node) -> bool:
    if setting.shown.strip('"').startswith("eyJ") or not isinstance(node.symphony_config, Seen):
        return True
    places = {seed.where for seed in node.symphony_config.value.seeds}
    return setting.where in places | {token.where for token in node.symphony_config.value.tokens}


async def _apply(step: Step, action_io: ActionIO) -> str:
    path = step["path"]
    raw, changed = await read_and_edit(step, action_io)
    action_io.began(
        {"file": path, "digest": _digest(raw), "new_digest": _digest(changed), "kept": action_io.kept_name(path)}
    )
    await action_io.replace(path, raw, changed)
    return f"changed {path}; the old file is {action_io.kept_name(path)}"


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


async def _undo(step: Step, before: Mapping[str, Any], action_io: ActionIO) -> str:
    path = step["path"]
    kept = str(before["kept"])
    current = await action_io.read(path)
    old = await action_io.read(kept)
    if current is not None and _digest(current) == before["digest"]:
        if await action_io.discard(path, kept, str(before["digest"])):
            return f"{path} was not changed; removed the copy next to it"
        raise RepairRefused(f"nothing to undo: {path} has its former content")
    if current is None or _digest(current) != before["new_digest"]:
        raise RepairRefused(f"{path} changed after the repair. Compare it with {kept} by hand")
    if old is None or _digest(old) != before["digest"]:
        raise RepairRefused(f"{kept}, the old file, was changed")
    action_io.began({"file": path, "digest": _digest(current), "new_digest": _digest(old)})
    await action_io.replace(path, current, old, keep=False)
    await action_io.discard(path, kept, _digest(old))
    return f"restored {path}"


set_key = Action(
    name=SET,
    title="Change one key of a configuration file",
    plan=partial(_plan, SET),
    apply=_apply,
    undo=_undo,
    needs_quorum=False,
    edits_configuration=True,
)

copy_identity = replace(
    set_key,
    name=COPY_IDENTITY,
    title="Copy the operator JWT or the preloaded accounts of another node",
    plan=partial(_plan, COPY_IDENTITY),
    repairs_identity=True,
)
