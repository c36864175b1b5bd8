"""Actions that edit one key of a configuration file in place. All other text, with its comments, stays.

In nats.config a key is set, removed, or copied with its whole value from another node.
"""

from __future__ import annotations

import hashlib
import json
import posixpath
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.formats import json_edit
from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.formats.nats import edit as nats_edit
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.formats.nats.config.option_kinds import DURATION_KEYS, duration
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.action import Action, ActionIO, Refusal, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.configuration import NatsConfig, Setting
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.steps import Restart
from symphony_doctor.remedies.actions._words import location_of, meta_views, missing_parameters
from symphony_doctor.safety.next_start import separating_settings
from symphony_doctor.sources.remote.host import split_location

_NATS: Final = "nats.config"
_SYMPHONY: Final = "symphony.config"
_KEYS: Final[Mapping[str, frozenset[str]]] = {
    "client_advertise": frozenset({"set"}),
    "cluster.advertise": frozenset({"set"}),
    "cluster.name": frozenset({"set"}),
    "cluster.routes": frozenset({"add", "remove", "log-in"}),
    "port": frozenset({"set"}),
    "server_name": frozenset({"set"}),
    "websocket.port": frozenset({"set"}),
}
_OF_ONE_NODE: Final = frozenset(
    {"server_name", "host", "net", "port", "listen", "client_advertise", "cluster", "cluster.routes", "cluster.listen"}
)
"""Keys that are never copied from another node."""

_IDENTITY: Final = frozenset({"operator", "system_account", "resolver_preload"})
_COPY_IDENTITY: Final = "config.copy-identity"
_PORTS: Final = frozenset({"port", "websocket.port"})
_LOGIN: Final = re.compile(r"(://)(?:[^@/\s\"',\]]*@)?")
_FILES: Final = ("cert_file", "key_file", "ca_file")
_KEPT: Final = ("network", "uiport")


def _plan(action: str, parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    lacking = missing_parameters(parameters, "file", "key", "nodes", "operation")
    if lacking:
        return Refusal(lacking)
    nodes = [cluster.node(name) for name in parameters["nodes"].split(",")]
    if (parameters["key"] in _IDENTITY) != (action == _COPY_IDENTITY):
        return Refusal(f"{parameters['key']} is part of the identity, which the doctor only copies as a whole")
    one = {_NATS: _nats_step, _SYMPHONY: _symphony_step}.get(parameters["file"])
    if one is None:
        return Refusal(f"the doctor does not edit {parameters['file']}")
    steps = []
    for node in nodes:
        if node is None:
            return Refusal("the remedy contains a node that is not in the cluster")
        step = one(parameters, cluster, node)
        if isinstance(step, Refusal):
            return step
        steps.append(replace(step, action=action))
        if parameters["key"] == "cluster.authorization":
            # a server also uses its own route credentials to connect to the others
            login = _nats_step({**parameters, "key": "cluster.routes", "operation": "log-in"}, cluster, node)
            steps += [login] if isinstance(login, Step) else []
    return tuple(steps)


def _nats_step(parameters: Mapping[str, str], cluster: Cluster, node: Node) -> Step | Refusal:
    key, operation, value = parameters["key"], parameters["operation"], parameters.get("value", "")
    source = cluster.node(parameters.get("from", ""))
    if operation in {"copy", "log-in"}:
        if source is None or source is node or key in _OF_ONE_NODE - {"cluster.routes"}:
            return Refusal(f"{key} in nats.config must be different on each node")
        if not isinstance(source.nats_config, Seen):
            return Refusal(f"nats.config on {source.name} could not be read")
    elif not _is_allowed(key, operation) or not _is_sound(key, value):
        return Refusal(f"the doctor does not change {key} in nats.config (operation: {operation})")
    if not isinstance(node.nats_config, Seen):
        return Refusal(f"nats.config on {node.name} could not be read")
    if key == "server_name":
        refusal = _rename_refused(cluster, node, value)
        if refusal is not None:
            return refusal
    config = node.nats_config.value
    path = location_of(node, config.path)
    if key in _PORTS and all(each.key != key for each in config.settings):
        return Refusal(f"nats.config of {node.name} does not set the port with {key}")
    old = _old_value(config, key)
    # the server still uses the value that is restored
    is_in_use = any(each.key == key for each in separating_settings(cluster, node))
    shown = {
        "add": f"{key}: + {value}",
        "remove": f"{key}: - {value}",
        "log-in": f"{key}: the user and password of the routes",
    }.get(operation, f"{key}: {old or '(not set)'} -> {value}")
    origin: tuple[tuple[str, str], ...] = ()
    if source is not None and isinstance(source.nats_config, Seen):
        origin = (("from", location_of(source, source.nats_config.value.path)),)
        shown = f"{shown}, as on {source.name}" if operation == "log-in" else f"{key}: as on {source.name}"
    return Step(
        action="config.set",
        parameters=(
            ("file", _NATS), ("path", path), ("key", key), ("operation", operation), ("value", value),
            ("old", old), ("node", node.name), *origin,
        ),
        title=f"In nats.config on {node.name}, {_doing(operation, key)}",
        where=path,
        changes=(shown, "the old file is kept next to it"),
        risk=Risk.SAFE,
        afterwards=() if is_in_use else (Restart(node=node.name),),
        waits=not is_in_use,
    )  # fmt: skip


def _doing(operation: str, key: str) -> str:
    return {
        "add": f"add a route to {key}",
        "remove": f"remove a route from {key}",
        "log-in": f"set the user and password in {key}",
    }.get(operation, f"set {key}")


def _is_allowed(key: str, operation: str) -> bool:
    return (operation == "set" and _is_duration(key)) or operation in _KEYS.get(key, frozenset())


def _is_duration(key: str) -> bool:
    return key == "resolver.interval" or key.rpartition(".")[2] in DURATION_KEYS


def _is_sound(key: str, value: str) -> bool:
    if not value or any(character.isspace() for character in value):
        return False
    if key == "cluster.routes":
        return "@" not in value and route_address(value) is not None
    if key in _PORTS:
        return value.isascii() and value.isdigit()
    return not _is_duration(key) or duration(value) is not None


def _rename_refused(cluster: Cluster, node: Node, value: str) -> Refusal | None:
    """Refuse to rename a server that holds data: it becomes a new peer and deletes its copy of every stream.

    Two names keep the data: the one that the server runs with, and its former name if that is still a peer.
    """
    taken = {
        other.server_name.value for other in cluster.nodes if other is not node and isinstance(other.server_name, Seen)
    }
    is_running_as = isinstance(node.server, Seen) and node.server.value.server_name == value
    if value not in taken and (is_running_as or (value == node.name and peer_id(value) in _peers(cluster))):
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
    """Return the ids of the meta group's peers, as any server has them."""
    return frozenset(
        replica.peer or peer_id(replica.name) for view in meta_views(cluster).values() for replica in view.replicas
    )


def _old_value(config: NatsConfig, key: str) -> str:
    located = None
    if key == "server_name":
        located = config.server_name
    elif key == "cluster.name" and config.cluster is not None:
        located = config.cluster.name
    elif key == "cluster.routes" and config.cluster is not None:
        return ", ".join(route.address for route in config.cluster.routes)
    elif key == "resolver.interval" and config.resolver is not None and config.resolver.interval is not None:
        return f"{config.resolver.interval:g}s"
    return located.value if located is not None else ""


def _symphony_step(parameters: Mapping[str, str], cluster: Cluster, node: Node) -> Step | Refusal:
    source = cluster.node(parameters.get("from", ""))
    if parameters["operation"] != "copy" or source is None or source is node:
        return Refusal("a value in symphony.config can only be copied from another node")
    if not isinstance(node.symphony_config, Seen) or not isinstance(source.symphony_config, Seen):
        return Refusal(f"symphony.config on {node.name} or {source.name} could not be read")
    old, new = (
        _setting(each.settings, parameters["key"])
        for each in (node.symphony_config.value, source.symphony_config.value)
    )
    if old is None or new is None:
        return Refusal(f"{parameters['key']} is not exactly once in both files")
    if old.path == _KEPT:
        return Refusal("network.uiport is different on each node")
    if _is_identity(old, node) or _is_identity(new, source):
        return Refusal("the value is part of the identity. Copy the whole identity by hand, after a backup of storage/")
    if old.shown == new.shown:
        return Refusal(f"{node.name} already has the value of {source.name}")
    path, origin = (
        location_of(each, config.path)
        for each, config in ((node, node.symphony_config.value), (source, source.symphony_config.value))
    )
    return Step(
        action="config.set",
        parameters=(
            ("file", _SYMPHONY), ("path", path), ("key", json.dumps(old.path)),
            ("operation", "copy"), ("from", origin), ("node", node.name),
        ),
        title=f"In symphony.config on {node.name}, set {old.key} to the value of {source.name}",
        where=path,
        changes=(f"{old.key}: {old.shown} -> {new.shown}", "the old file is kept next to it"),
        risk=Risk.SAFE,
        afterwards=(Restart(node=node.name),),
        waits=True,
    )  # fmt: skip


def _setting(settings: tuple[Setting, ...], key: str) -> Setting | None:
    found = [each for each in settings if each.key == key]
    return found[0] if len(found) == 1 else None


def _is_identity(setting: Setting, node: Node) -> bool:
    if setting.shown.strip('"').startswith("eyJ") or not isinstance(node.symphony_config, Seen):
        return True
    places = {seed.where for seed in node.symphony_config.value.seeds}
    return setting.where in places | {token.where for token in node.symphony_config.value.tokens}


async def _apply(step: Step, action_io: ActionIO) -> str:
    path = step["path"]
    raw, changed = await _edit(step, action_io)
    action_io.began(
        {"file": path, "digest": _digest(raw), "new_digest": _digest(changed), "kept": action_io.kept_name(path)}
    )
    await action_io.replace(path, raw, changed)
    return f"changed {path}; the old file is {action_io.kept_name(path)}"


class _UnreadError(Exception):
    """An edit needs a file that was not read yet."""

    def __init__(self, location: str) -> None:
        super().__init__(location)
        self.location = location


class _Files(dict[str, bytes | None]):
    """The files read for an edit. A missing one raises ``_UnreadError``; it is then read and the edit repeated."""

    def __missing__(self, location: str) -> bytes | None:
        raise _UnreadError(location)


async def _edit(step: Step, action_io: ActionIO) -> tuple[bytes, bytes]:
    """Return the content of the step's file before and after the edit."""
    files = _Files()
    while True:
        try:
            return _edited(step, files)
        except _UnreadError as unread:
            files[unread.location] = await action_io.read(unread.location)


def _edited(step: Step, files: _Files) -> tuple[bytes, bytes]:
    path = step["path"]
    raw = files[path]
    if raw is None:
        raise RepairRefused(f"{path} no longer exists")
    try:
        return raw, _edited_nats(step, raw, files) if step["file"] == _NATS else _edited_symphony(step, raw, files)
    except (FormatError, nats_edit.EditError, json_edit.JsonEditError) as error:
        raise RepairRefused(f"{path}: {error}") from None


def edited(raw: bytes, path: str, change: SettingChange) -> bytes:
    """Change one setting in the text of a nats.config. Raises ``RepairRefused`` if the result is uncertain."""

    def refuse(name: str) -> bytes:
        raise FileNotFoundError(name)

    def parsed(text: bytes) -> nats_config.Map:
        return nats_config.parse(text, path, read_include=refuse, environment={}, keep_unknown=True)

    try:
        return _changed_nats(raw, path, change, parsed)
    except (FormatError, nats_edit.EditError) as error:
        raise RepairRefused(f"{path}: {error}") from None


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def _edited_symphony(step: Step, raw: bytes, files: _Files) -> bytes:
    source = files[step["from"]]
    if source is None:
        raise RepairRefused(f"{step['from']} no longer exists")
    keys = tuple(json.loads(step["key"]))
    return json_edit.replace_value(raw, step["path"], keys, json_edit.written_value(source, step["from"], keys))


def _edited_nats(step: Step, raw: bytes, files: _Files) -> bytes:
    path, value = step["path"], step["value"]
    keys = tuple(step["key"].split("."))
    if step["operation"] in {"copy", "log-in"}:
        return _copied_nats(step, raw, keys, files)
    change = SettingChange(step["key"], step["operation"], value)
    return _changed_nats(raw, path, change, lambda text: _parsed(text, path, files))


def _changed_nats(raw: bytes, path: str, change: SettingChange, parsed: Callable[[bytes], nats_config.Map]) -> bytes:
    """Set a key, or add an item to a list or remove it. Raises ``EditError`` or ``FormatError``."""
    keys, value = tuple(change.key.split(".")), change.value
    try:
        text = raw.decode()
    except UnicodeDecodeError:
        raise nats_edit.EditError("it is not UTF-8 text: an edit could change other bytes") from None
    old = parsed(raw)
    address = route_address(value)
    if change.operation == "add":
        if any(route_address(each) == address for each in nats_edit.texts(nats_edit.value_at(old, keys))):
            raise nats_edit.EditError("the route already exists")
        changed = nats_edit.add_item(text, path, keys, value)
    elif change.operation == "remove":
        changed = nats_edit.remove_item(text, path, keys, lambda item: route_address(item) == address)
    elif change.key in _PORTS:
        changed = nats_edit.set_source(text, path, keys, value)
    else:
        changed = nats_edit.set_value(text, path, keys, value)
    wanted = _wanted(change.operation, int(value) if change.key in _PORTS else value)
    _must_be_right(old, parsed(changed.encode()), keys, wanted)
    return changed.encode()


def _must_be_right(old: nats_config.Map, new: nats_config.Map, keys: tuple[str, ...], wanted: _Wanted) -> None:
    """Raise ``EditError`` if more than the one key would change, or if the server would not start."""
    if not nats_edit.is_only_change(old, new, keys, wanted):
        raise nats_edit.EditError("the edit would change other keys, or the server would read a different value")
    known = {(each.message, each.warning) for each in nats_config.problems(old)}
    for problem in nats_config.problems(new):
        if not problem.warning and (problem.message, problem.warning) not in known:
            raise nats_edit.EditError(f"the server would refuse the result: {problem.message}")


def _copied_nats(step: Step, raw: bytes, keys: tuple[str, ...], files: _Files) -> bytes:
    """Copy a key from another node's nats.config. Paths in that node's directory are mapped to this node's."""
    path, origin, text = step["path"], step["from"], raw.decode()
    there, here = (posixpath.dirname(split_location(each)[1]) for each in (origin, path))
    theirs = (files[origin] or b"").decode()
    if there != here:
        theirs = theirs.replace(f"{there}/", f"{here}/")
    old, source = _parsed(raw, path, files), _parsed(theirs.encode(), origin, files)
    value = nats_edit.value_at(source, keys)
    if value is not None and nats_config.has_unknown(value):
        raise nats_edit.EditError(f"{step['key']} of the other node uses a variable or an included file")
    if step["operation"] == "log-in":
        return _logged_in(text, path, old, nats_edit.texts(value), files)
    written = nats_edit.source_at(theirs, origin, keys)
    changed = (
        nats_edit.remove_key(text, path, keys) if written is None else nats_edit.set_source(text, path, keys, written)
    )
    new = _parsed(changed.encode(), path, files)
    _must_be_right(old, new, keys, lambda _, after: nats_edit.is_same(after, value))
    _must_have_own_files(new, path, source, files)
    return changed.encode()


def _must_have_own_files(new: nats_config.Map, path: str, source: nats_config.Map, files: _Files) -> None:
    """Raise ``EditError`` if two nodes would share a store, or if a certificate file is missing."""
    host, path = split_location(path)
    store = nats_edit.value_at(new, ("jetstream", "store_dir"))
    place = store.value if isinstance(store, nats_config.Scalar) else ""
    if str(place).startswith("/") and nats_edit.is_same(store, nats_edit.value_at(source, ("jetstream", "store_dir"))):
        raise nats_edit.EditError("both nodes would use the same store directory")
    for keys in (("tls",), ("cluster", "tls"), ("websocket", "tls")):
        for name in _FILES:
            file = nats_edit.value_at(new, (*keys, name))
            if not isinstance(file, nats_config.Scalar):
                continue
            if files[f"{host}{posixpath.join(posixpath.dirname(path), str(file.value))}"] is None:
                raise nats_edit.EditError(f"{file.value} does not exist: install a certificate for this node first")


def _logged_in(text: str, path: str, old: nats_config.Map, model: tuple[str, ...], files: _Files) -> bytes:
    """Give all routes the user and password that the routes of another node have."""
    keys = ("cluster", "routes")
    logins = {url.partition("://")[2].rpartition("@")[0] for url in model}
    written = nats_edit.source_at(text, path, keys)
    if len(logins) != 1 or written is None:
        raise nats_edit.EditError("the routes of the other node have no user and password in common")
    login = f"{logins.pop()}@".removeprefix("@")
    changed = nats_edit.set_source(text, path, keys, _LOGIN.sub(lambda found: f"{found[1]}{login}", written))
    new = _parsed(changed.encode(), path, files)

    def wanted(before: nats_config.Value | None, after: nats_config.Value | None) -> bool:
        return nats_edit.texts(after) == tuple(
            _LOGIN.sub(lambda found: f"{found[1]}{login}", url) for url in nats_edit.texts(before)
        )

    _must_be_right(old, new, keys, wanted)
    return changed.encode()


def _parsed(raw: bytes, location: str, files: _Files) -> nats_config.Map:
    host, path = split_location(location)

    def include(included: str) -> bytes:
        content = files[f"{host}{included}"]
        if content is None:
            raise FileNotFoundError(included)
        return content

    # the server's environment is unknown here, so only settings that do not use it are changed
    return nats_config.parse(raw, path, read_include=include, environment={}, keep_unknown=True)


_Wanted = Callable[[nats_config.Value | None, nats_config.Value | None], bool]


def _wanted(operation: str, value: str | int) -> _Wanted:
    def wanted(before: nats_config.Value | None, after: nats_config.Value | None) -> bool:
        old, new = nats_edit.texts(before), nats_edit.texts(after)
        if operation == "add":
            return new == (value, *old)
        if operation == "remove":
            gone = [each for each in old if route_address(each) == route_address(str(value))]
            return len(gone) == 1 and new == tuple(each for each in old if each not in gone)
        return isinstance(after, nats_config.Scalar) and after.value == value

    return wanted


async def _undo(step: Step, before: Mapping[str, Any], action_io: ActionIO) -> str:
    path, kept = step["path"], str(before["kept"])
    current, old = await action_io.read(path), await action_io.read(kept)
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
    name="config.set",
    title="Change one key of a configuration file",
    plan=partial(_plan, "config.set"),
    apply=_apply,
    undo=_undo,
    needs_quorum=False,
)

copy_identity = Action(
    name=_COPY_IDENTITY,
    title="Copy the preloaded accounts of another node",
    plan=partial(_plan, _COPY_IDENTITY),
    apply=_apply,
    undo=_undo,
    needs_quorum=False,
    repairs_identity=True,
)
