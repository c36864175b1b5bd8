"""Actions that edit one key of a configuration file in place. All other text, with its comments, stays.

A key is set, removed, or copied with its whole value from another node. A list can get or lose an item.
"""

from __future__ import annotations

import hashlib
import json
import posixpath
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from symphony_doctor.changes.repairs.actions._config_edits import (
    COPY_OPERATIONS,
    LIST_OPERATIONS,
    NATS_CONFIG,
    ROUTES,
    SYMPHONY_CONFIG,
    UI_PORT,
    UNQUOTED_VALUE,
    read_and_edit,
    typed_value,
)
from symphony_doctor.changes.repairs.actions._shared import location_of, meta_views, missing_parameters, split_names
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.action import Action, ActionIO, ActionStep, Refusal, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.configuration import NatsConfig, Setting, SymphonyConfig
from symphony_doctor.model.edits import COPY_IDENTITY, IDENTITY, SET, changes_of
from symphony_doctor.model.effective import STORE_DIR
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.steps import Restart
from symphony_doctor.safety.dropped_settings import dropped_settings
from symphony_doctor.safety.next_start import separating_settings
from symphony_doctor.safety.node_store import store_change

_NODE_SPECIFIC_KEYS: Final = frozenset(
    {"server_name", "host", "net", "port", "listen", "client_advertise", "cluster", "cluster.routes", "cluster.listen"}
)
"""Keys that are never copied from another node."""


def _plan(action: str, parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan one step of the action named ``action`` for each edit in the parameters of a remedy.

    If any edit is refused, all are. The removal of a key that a node does not set needs no step.
    """
    if lacking := missing_parameters(parameters, "file", "key", "nodes", "operation"):
        return Refusal(lacking)
    file = parameters["file"]
    if file not in {NATS_CONFIG, SYMPHONY_CONFIG}:
        return Refusal(f"the doctor does not edit {file}")
    changes = _with_route_logins(changes_of(parameters))
    # --value-of names the node whose value the others get, so that node must not lose it
    chosen_node = parameters.get("value_of")
    if _overwrites_value_on(chosen_node, changes):
        return Refusal(
            f"the repair changes {parameters['key']} on {chosen_node}. The doctor does not copy this value from it"
        )

    # a node whose file has the right value already needs no edit, but may still run with the old value
    restarts = [Restart(node=name) for name in split_names(parameters.get("restart", ""))]
    steps = _plan_edits(action, file, changes, restarts, cluster)
    if steps == ():
        return Refusal(f"nats.config does not set {parameters['key']}")
    return steps


def _overwrites_value_on(node_name: str | None, changes: Sequence[tuple[str, SettingChange]]) -> bool:
    """Tell whether one of the ``changes`` removes a value on the named node, or replaces it by another node's."""
    return any(name == node_name and change.operation in {"copy", "unset"} for name, change in changes)


def _plan_edits(
    action: str, file: str, changes: Sequence[tuple[str, SettingChange]], restarts: list[Restart], cluster: Cluster
) -> tuple[ActionStep, ...] | Refusal:
    """Return a step for each distinct pair of a node and its change of ``file``, or the first refusal.

    An edit that would change nothing has no step. Each step asks for the ``restarts`` in addition to its own.
    """
    steps = []
    for name, change in dict.fromkeys(changes):
        step = _plan_edit(action, file, name, change, cluster)
        if isinstance(step, Refusal):
            return step
        if step is not None:
            steps.append(replace(step, action=action, afterwards=(*step.afterwards, *restarts)))
    return tuple(steps)


def _with_route_logins(changes: Sequence[tuple[str, SettingChange]]) -> list[tuple[str, SettingChange]]:
    """Add an edit of the route URLs for each node that gets the route credentials of another node.

    A server also uses its own route credentials to connect to the others.

    Each change is paired with the name of its node. The value of a copy is the node to copy from.
    """
    all_changes = list(changes)
    for node_name, change in changes:
        if change.key == "cluster.authorization" and change.operation == "copy":
            all_changes.append((node_name, SettingChange(ROUTES, "log-in", change.value)))
    return all_changes


def _plan_edit(
    action: str, file: str, node_name: str, change: SettingChange, cluster: Cluster
) -> ActionStep | Refusal | None:
    """Plan one edit of one node's file. Return ``None`` for the removal of a key that nats.config does not set."""
    top_key, _, _ = change.key.partition(".")
    is_identity_key = top_key in IDENTITY
    copies_identity = action == COPY_IDENTITY and change.operation == "copy"
    # The identity is the operator, the system account and the preloaded accounts. Only the action that copies the
    # identity may change these keys, and that action may change no other key.
    if is_identity_key != copies_identity:
        return Refusal(f"{change.key} is part of the identity, which the doctor only copies as a whole")
    node = cluster.node(node_name)
    if node is None:
        return Refusal("the remedy contains a node that is not in the cluster")
    if file == SYMPHONY_CONFIG:
        return _symphony_step(change, cluster, node)
    is_unset = isinstance(node.nats_config, Seen) and not _settings_under(node.nats_config.value.settings, change.key)
    if change.operation == "unset" and is_unset:
        return None
    return _nats_step(change, cluster, node)


def _nats_step(change: SettingChange, cluster: Cluster, node: Node) -> ActionStep | Refusal:
    """Return the step that changes one key in the nats.config of a node, or the reason why the doctor does not.

    A copy needs a usable source file. Any other edit must be of a permitted kind, with one exception: store_dir may be
    set back to the store that the server still uses. A new server_name must be free and lose no data. Finally, the key
    must be in nats.config itself, not in an included file or a variable.
    """
    key = change.key
    operation = change.operation
    value = change.value.strip('"')
    source_parameters = []
    if operation in COPY_OPERATIONS:
        source_file = _nats_source_file(change, cluster, node)
        if isinstance(source_file, Refusal):
            return source_file
        source_parameters.append(("from", source_file))
    elif not _is_permitted_edit(key, operation, value) and not _restores_store_in_use(change, cluster, node):
        return Refusal(f"the doctor does not change {key} in nats.config (operation: {operation})")

    if not isinstance(node.nats_config, Seen):
        return _refuse_unread(node, NATS_CONFIG)
    config = node.nats_config.value
    if key == "server_name":
        refusal = _refuse_unsafe_rename(cluster, node, value)
        if refusal is not None:
            return refusal
    if refusal := _refuse_unreachable_key(config, key, node.name):
        return refusal
    return _build_nats_step(change, cluster, node, config, source_parameters)


def _reverts_unloaded_edit(cluster: Cluster, node: Node, key: str, value: str) -> bool:
    """Tell whether setting ``key`` takes back a harmful edit of nats.config that the running server has not loaded.

    Such an edit would separate the node from its cluster at the next start, or drop a setting that is in use.
    """
    is_separating = any(setting.key == key for setting in separating_settings(cluster, node))
    is_dropped = any((setting.key, setting.in_use) == (key, value) for setting in dropped_settings(cluster, node))
    return is_separating or is_dropped


def _build_nats_step(
    change: SettingChange, cluster: Cluster, node: Node, config: NatsConfig, source_parameters: list[tuple[str, str]]
) -> ActionStep:
    """Return the step for a permitted change of a node's nats.config. ``source_parameters`` name the file to copy from.

    The node must restart afterwards, unless the step only returns to the value that its server still uses.
    """
    key = change.key
    operation = change.operation
    value = change.value.strip('"')
    path = location_of(node, config.path)
    old_value = change.old
    if not old_value and operation == "set":
        old_value = _shown_values(_settings_under(config.settings, key))
    verb, difference = _describe_nats_edit(key, operation, old_value, value)
    is_revert = _reverts_unloaded_edit(cluster, node, key, value) or _restores_store_in_use(change, cluster, node)
    needs_restart = not is_revert
    return ActionStep(
        action=SET,
        parameters=(
            ("file", NATS_CONFIG),
            ("path", path),
            ("key", key),
            ("operation", operation),
            ("value", value),
            ("old", old_value),
            ("node", node.name),
            *source_parameters,
        ),
        title=f"In nats.config on {node.name}, {verb} {key}",
        where=path,
        changes=(f"{key}: {difference}", "the old file is kept next to it"),
        risk=Risk.SAFE,
        afterwards=(Restart(node=node.name),) if needs_restart else (),
        # the change takes effect only with that restart
        waits=needs_restart,
    )


def _nats_source_file(change: SettingChange, cluster: Cluster, node: Node) -> str | Refusal:
    """Return the location of the nats.config from which a key is copied to ``node``, or refuse the copy.

    ``change.value`` is the name of the node to copy from.
    """
    source = cluster.node(change.value)
    # the routes are specific to each node too, but their user and password can be copied
    is_node_specific = change.key in _NODE_SPECIFIC_KEYS and change.key != ROUTES
    if source is None or source is node or is_node_specific:
        return Refusal(f"{change.key} in nats.config must be different on each node")
    if not isinstance(source.nats_config, Seen):
        return _refuse_unread(source, NATS_CONFIG)
    return location_of(source, source.nats_config.value.path)


def _describe_nats_edit(key: str, operation: str, old_value: str, value: str) -> tuple[str, str]:
    """Return the verb for the title of an edit, and its difference for the plan. For a copy, ``value`` is a node."""
    noun = "a route" if key == ROUTES else "an entry"
    descriptions = {
        "add": (f"add {noun} to", f"+ {value}"),
        "remove": (f"remove {noun} from", f"- {value}"),
        "replace": (f"replace {noun} in", f"{old_value} -> {value}"),
        "log-in": ("set the user and password in", f"the user and password of the routes, as on {value}"),
        "copy": ("set", f"as on {value}"),
        "set": ("set", f"{old_value or '(not set)'} -> {value}"),
        "unset": ("remove", "removed"),
    }
    return descriptions[operation]


def _refuse_unread(node: Node, file: str) -> Refusal:
    reason = f"was not read. Use {node_options()}" if node.directory is None else "could not be read"
    return Refusal(f"{file} on {node.name} {reason}")


def _settings_under(settings: tuple[Setting, ...], key: str) -> list[Setting]:
    """Return the setting of a key, or those in its block or list."""
    return [setting for setting in settings if setting.key == key or setting.key.startswith(f"{key}.")]


def _shown_values(settings: Sequence[Setting]) -> str:
    """Return the values of some settings as one line, with fingerprints in place of secrets."""
    return ", ".join(setting.shown for setting in settings)


def _refuse_unreachable_key(config: NatsConfig, key: str, node: str) -> Refusal | None:
    """Refuse a key that an edit of nats.config cannot change; return ``None`` if it can.

    That is a port that is not set with this key, a key of a missing cluster block, or a key that comes from an included
    file or a variable.
    """
    settings = _settings_under(config.settings, key)
    block, _, name = key.rpartition(".")
    adds_port = name == "port" and not settings
    if adds_port and not _can_add_port(config, block):
        return Refusal(f"nats.config of {node} does not set the port with {key}")
    if block == "cluster" and config.cluster is None:
        return Refusal(f"nats.config of {node} has no cluster block. Add it by hand")
    # a new key belongs in the file that has its block
    place = _place_outside_file(config, settings or _settings_under(config.settings, block))
    if place is not None:
        return Refusal(f"{key} of {node} comes from an included file or a variable. Edit {place} by hand")
    return None


def _can_add_port(config: NatsConfig, block: str) -> bool:
    """Tell whether a block, or the top level if ``block`` is empty, exists and has no ``listen`` that sets its port."""
    has_listen = bool(_settings_under(config.settings, f"{block}.listen".lstrip(".")))
    has_block = not block or bool(_settings_under(config.settings, block))
    return has_block and not has_listen


def _place_outside_file(config: NatsConfig, settings: Sequence[Setting]) -> str | None:
    """Return where the first of the ``settings`` is written, if none is in nats.config itself; otherwise ``None``."""
    file_name = posixpath.basename(config.path)
    is_in_main_file = any(f"{file_name}:" in setting.where for setting in settings)
    if settings and not is_in_main_file:
        return settings[0].where
    return None


def _is_permitted_edit(key: str, operation: str, value: str) -> bool:
    """Tell whether the doctor may make an edit of nats.config, other than a copy from another node.

    A key may be removed, unless that takes away the node's name, addresses or JetStream. A new value must be a single
    one. Routes may only be added, removed or replaced one by one, and must have no credentials. A value that is set
    must have the type of its key.
    """
    # with another store directory or encryption key, the server would lose its data
    if key.removeprefix("jetstream.") in {"store_dir", "key"}:
        return False
    if operation == "unset":
        return key not in _NODE_SPECIFIC_KEYS and key != "jetstream"
    if not _is_single_value(value):
        return False
    if key == ROUTES:
        return operation in LIST_OPERATIONS and _is_route_without_credentials(value)
    if operation == "set":
        return typed_value(key, value) is not None
    return operation in LIST_OPERATIONS


def _is_single_value(value: str) -> bool:
    """Tell whether a text is not empty and has no whitespace. An inline map such as ``{ a: 1 }`` may have some."""
    if any(character.isspace() for character in value):
        return bool(UNQUOTED_VALUE.fullmatch(value))
    return bool(value)


def _is_route_without_credentials(value: str) -> bool:
    """Tell whether a text is a valid route address that has no user or password."""
    return "@" not in value and route_address(value) is not None


def _restores_store_in_use(change: SettingChange, cluster: Cluster, node: Node) -> bool:
    """Tell whether a change puts back the store_dir with a node's data, which its nats.config has lost or changed."""
    if change.key != STORE_DIR or change.operation != "set":
        return False
    if (stores := store_change(node)) is not None:
        used_store, _ = stores
        return posixpath.dirname(used_store) == change.value
    in_use = {setting.key: setting.running for setting in separating_settings(cluster, node)}
    return in_use.get(STORE_DIR) == change.value


def _refuse_unsafe_rename(cluster: Cluster, node: Node, new_name: str) -> Refusal | None:
    """Refuse a server name that another node has, or with which a server would lose data.

    A renamed server becomes a new peer, and deletes its replica of every stream. Return ``None`` if the name is safe.
    """
    is_taken = _is_name_of_other_node(cluster, node, new_name)
    if not is_taken and _name_keeps_data(cluster, node, new_name):
        return None
    if _may_have_data(node):
        return Refusal(f"{node.name} may have data. With a new name, it would delete its replicas of all streams")
    if is_taken:
        return Refusal(f"another node already has the name {new_name}")
    return None


def _is_name_of_other_node(cluster: Cluster, node: Node, server_name: str) -> bool:
    """Tell whether a node other than ``node`` is known to have this server name."""
    other_names = [other.server_name for other in cluster.nodes if other is not node]
    return any(isinstance(name, Seen) and name.value == server_name for name in other_names)


def _name_keeps_data(cluster: Cluster, node: Node, name: str) -> bool:
    """Tell whether a node keeps its replicas if its server_name is set to ``name``.

    It does if its server runs with this name already, or if this is its former name and still a meta peer.
    """
    if isinstance(node.server, Seen) and node.server.value.server_name == name:
        return True
    # the meta peer with this name could also be another node, if the server name of that one is unknown
    are_other_names_known = all(isinstance(other.server_name, Seen) for other in cluster.nodes if other is not node)
    belongs_to_node = name == node.name or are_other_names_known
    return belongs_to_node and peer_id(name) in _meta_peer_ids(cluster)


def _may_have_data(node: Node) -> bool:
    """Tell whether a node has streams, or its store could not be read to rule that out."""
    if isinstance(node.streams, Seen) and node.streams.value:
        return True
    directories = node.stream_directories
    if isinstance(directories, Seen):
        return bool(directories.value)
    # a store that does not exist has no data; one that is unreadable may have some
    return not directories.is_absence


def _meta_peer_ids(cluster: Cluster) -> set[str]:
    """Return the ids of the meta group's peers, as any server or store has them."""
    peer_ids: set[str] = set()
    for view in meta_views(cluster).values():
        peer_ids.update(replica.peer or peer_id(replica.name) for replica in view.replicas)
    for node in cluster.nodes:
        if isinstance(node.store, Seen) and isinstance(node.store.value.meta, Seen):
            peer_ids.update(node.store.value.meta.value.peers)
    return peer_ids


def _symphony_step(change: SettingChange, cluster: Cluster, node: Node) -> ActionStep | Refusal:
    """Return the step that sets, removes or copies one key in the symphony.config of a node, or a refusal.

    For a copy, ``change.value`` is the name of the node to copy from. JWTs and seeds are never changed.
    """
    key = change.key
    operation = change.operation
    source = cluster.node(change.value) if operation == "copy" else node
    if operation not in {"copy", "set", "unset"} or source is None:
        return Refusal(f"the doctor does not change {key} in symphony.config (operation: {operation})")
    if not isinstance(node.symphony_config, Seen):
        return _refuse_unread(node, SYMPHONY_CONFIG)
    if not isinstance(source.symphony_config, Seen):
        return _refuse_unread(source, SYMPHONY_CONFIG)

    target_key = _SymphonyKey.read(node, node.symphony_config.value, key)
    source_key = _SymphonyKey.read(source, source.symphony_config.value, key)
    key_path = _json_path(change, source_key.settings)
    if key_path is None or target_key.is_duplicated():
        return Refusal(f"{key} is not exactly once in symphony.config")
    refusal = _refuse_symphony_change(operation, target_key, source_key)
    if refusal is not None:
        return refusal
    return _build_symphony_step(change, key_path, target_key, source_key)


class _SymphonyKey(NamedTuple):
    """A key in the symphony.config of one node, with the settings that are at or below it."""

    node: Node
    file_path: str
    settings: list[Setting]

    @classmethod
    def read(cls, node: Node, config: SymphonyConfig, key: str) -> _SymphonyKey:
        """Look up the dotted ``key`` in ``config``, the symphony.config of ``node``."""
        return cls(node, config.path, _settings_under(config.settings, key))

    def is_duplicated(self) -> bool:
        """Tell whether the file has one of these settings twice."""
        return len({setting.path for setting in self.settings}) < len(self.settings)


def _refuse_symphony_change(operation: str, target: _SymphonyKey, source: _SymphonyKey) -> Refusal | None:
    """Refuse a change of a JWT or a seed, a copy of the UI port, and a copy that changes nothing. Else ``None``.

    ``target`` is the key to change. ``source`` is the key to copy from, or the same key if this is not a copy.
    """
    is_copy = operation == "copy"
    if is_copy and any(setting.path == UI_PORT for setting in source.settings):
        return Refusal("network.uiport is different on each node")
    if _contains_identity(target.settings, target.node) or _contains_identity(source.settings, source.node):
        return Refusal("the value is part of the identity. Copy the whole identity by hand, after a backup of storage/")
    if is_copy and _shown_values(source.settings) == _shown_values(target.settings):
        return Refusal(f"{target.node.name} already has the value of {source.node.name}")
    return None


def _as_json(value: str) -> str:
    """Return a value as JSON: a text gets quotes, and a value that needs none, such as a number, stays as it is."""
    return value if UNQUOTED_VALUE.fullmatch(value) else json.dumps(value.strip('"'))


def _build_symphony_step(
    change: SettingChange, key_path: tuple[str, ...], target: _SymphonyKey, source: _SymphonyKey
) -> ActionStep:
    """Return the step that copies, removes or sets the key ``target`` in a symphony.config, and then needs a restart.

    ``key_path`` has the nested JSON names of the key. ``source`` is used only for a copy.
    """
    key = change.key
    node = target.node
    if change.operation == "copy":
        new_value = _shown_values(source.settings)
        summary = f"set {key} to the value of {source.node.name}"
        value_parameter = ("from", location_of(source.node, source.file_path))
    elif change.operation == "unset":
        new_value = "(not set)"
        summary = f"remove {key}"
        value_parameter = ("value", _as_json(change.value))
    else:
        new_value = _as_json(change.value)
        summary = f"set {key}"
        value_parameter = ("value", new_value)

    old_value = _shown_values(target.settings) or "(not set)"
    path = location_of(node, target.file_path)
    return ActionStep(
        action=SET,
        parameters=(
            ("file", SYMPHONY_CONFIG),
            ("path", path),
            ("key", json.dumps(key_path)),
            ("operation", change.operation),
            value_parameter,
            ("node", node.name),
        ),
        title=f"In symphony.config on {node.name}, {summary}",
        where=path,
        changes=(f"{key}: {old_value} -> {new_value}", "the old file is kept next to it"),
        risk=Risk.SAFE,
        afterwards=(Restart(node=node.name),),
        # the change takes effect only with that restart
        waits=True,
    )


def _json_path(change: SettingChange, settings: Sequence[Setting]) -> tuple[str, ...] | None:
    """Return the nested JSON names that the dotted key of a change stands for; ``None`` if ambiguous or missing.

    A name can contain dots, so the existing ``settings`` decide. Only a new key that is set is split at every dot.
    """
    paths = set()
    for setting in settings:
        for length in range(1, len(setting.path) + 1):
            prefix = setting.path[:length]
            if ".".join(prefix) == change.key:
                paths.add(prefix)
    if not paths and change.operation == "set":
        return tuple(change.key.split("."))
    return paths.pop() if len(paths) == 1 else None


def _contains_identity(settings: Sequence[Setting], node: Node) -> bool:
    """Tell whether any of these settings of a node's symphony.config is a JWT or a seed, or may be one."""
    if not isinstance(node.symphony_config, Seen):
        return bool(settings)
    config = node.symphony_config.value
    identity_places = {seed.where for seed in config.seeds} | {token.where for token in config.tokens}
    for setting in settings:
        looks_like_jwt = setting.shown.strip('"').startswith("eyJ")
        if looks_like_jwt or setting.where in identity_places:
            return True
    return False


async def apply_edit(step: ActionStep, action_io: ActionIO, source: bytes | None = None) -> str:
    """Compute the edited file, write both digests to the journal, and replace the file. The old one is kept.

    ``source`` is the content of the file that the step copies from, if that is not on a node.
    """
    path = step["path"]
    old_content, new_content = await read_and_edit(step, action_io, source)
    if new_content == old_content:
        raise RepairRefused(f"the edit would not change {path}")
    before = {
        "file": path,
        "digest": _digest(old_content),
        "new_digest": _digest(new_content),
        "kept": action_io.kept_name(path),
    }
    action_io.began(before)
    await action_io.replace(path, old_content, new_content)
    return f"changed {path}; the old file is {action_io.kept_name(path)}"


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


async def undo_edit(step: ActionStep, before: Mapping[str, Any], action_io: ActionIO) -> str:
    """Restore a file from its backup and remove the backup, unless either was changed after the repair.

    If the file already has its old content, as after an interrupted step, only the backup is removed. ``before`` is the
    state in the journal: the path of the backup (``kept``), and the digests of the old and the edited file.
    """
    path = step["path"]
    backup = str(before["kept"])
    current = await action_io.read(path)
    old_content = await action_io.read(backup)
    if current is not None and _digest(current) == before["digest"]:
        if await action_io.discard(path, backup, str(before["digest"])):
            return f"{path} was not changed; removed the copy next to it"
        raise RepairRefused(f"nothing to undo: {path} has its former content")
    if current is None or _digest(current) != before["new_digest"]:
        raise RepairRefused(f"{path} changed after the repair. Compare it with {backup} by hand")
    if old_content is None or _digest(old_content) != before["digest"]:
        raise RepairRefused(f"{backup}, the old file, was changed")
    action_io.began({"file": path, "digest": _digest(current), "new_digest": _digest(old_content)})
    await action_io.replace(path, current, old_content, keep=False)
    await action_io.discard(path, backup, _digest(old_content))
    return f"restored {path}"


set_key = Action(
    name=SET,
    title="Change one key of a configuration file",
    plan=partial(_plan, SET),
    apply=apply_edit,
    undo=undo_edit,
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
