"""Actions that edit one key of a configuration file in place. All other text, with its comments, stays.

A key is set, removed, or copied with its whole value from another node. A list can get or lose an item.
"""

from __future__ import annotations

import hashlib
import json
import posixpath
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.formats import json_edit
from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.formats.nats import edit as nats_edit
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.formats.nats.config.option_kinds import RESOLVER, TOP, block_of, scalar
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.action import Action, ActionIO, Refusal, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.configuration import NatsConfig, Setting
from symphony_doctor.model.edits import COPY_IDENTITY, IDENTITY, SET, changes_of
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.steps import Restart
from symphony_doctor.repairs.actions._words import location_of, meta_views, missing_parameters
from symphony_doctor.safety.next_start import separating_settings
from symphony_doctor.sources.remote.host import split_location

_NATS: Final = "nats.config"
_SYMPHONY: Final = "symphony.config"
_OF_ONE_NODE: Final = frozenset(
    {"server_name", "host", "net", "port", "listen", "client_advertise", "cluster", "cluster.routes", "cluster.listen"}
)
"""Keys that are never copied from another node."""

_ROUTES: Final = "cluster.routes"
_OF_LISTS: Final = frozenset({"add", "remove", "replace"})
_COPYING: Final = frozenset({"copy", "log-in"})
_LITERAL: Final = re.compile(r"[0-9]{1,18}(?:[KMGT]B)?|true|false|\{ [\w :,]+ \}")
"""A value that is written without quotation marks, if its option accepts that."""

_LOGIN: Final = re.compile(r"(://)(?:[^@/\s\"',\]]*@)?")
_FILES: Final = ("cert_file", "key_file", "ca_file")
_KEPT: Final = ("network", "uiport")


def _plan(action: str, parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    lacking = missing_parameters(parameters, "file", "key", "nodes", "operation")
    if lacking:
        return Refusal(lacking)
    one = {_NATS: _nats_step, _SYMPHONY: _symphony_step}.get(parameters["file"])
    if one is None:
        return Refusal(f"the doctor does not edit {parameters['file']}")
    changes = changes_of(parameters)
    # a server also uses its own route credentials to connect to the others
    changes += [
        (name, SettingChange(_ROUTES, "log-in", each.value))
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
    if operation in _COPYING:
        source = cluster.node(change.value)
        if source is None or source is node or key in _OF_ONE_NODE - {_ROUTES}:
            return Refusal(f"{key} in nats.config must be different on each node")
        if not isinstance(source.nats_config, Seen):
            return _unread(source, _NATS)
        origin = (("from", location_of(source, source.nats_config.value.path)),)
    elif not _is_sound(key, operation, value):
        return Refusal(f"the doctor does not change {key} in nats.config (operation: {operation})")
    if not isinstance(node.nats_config, Seen):
        return _unread(node, _NATS)
    config = node.nats_config.value
    refusal = _rename_refused(cluster, node, value) if key == "server_name" else None
    if refusal := refusal or _out_of_reach(config, key, node.name):
        return refusal
    path = location_of(node, config.path)
    old = change.old or ", ".join(each.shown for each in _below(config.settings, key) if operation == "set")
    # the server still uses the value that is restored
    is_in_use = any(each.key == key for each in separating_settings(cluster, node))
    item = "a route" if key == _ROUTES else "an entry"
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
            ("file", _NATS), ("path", path), ("key", key), ("operation", operation), ("value", value),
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
    if not value or (any(character.isspace() for character in value) and not _LITERAL.fullmatch(value)):
        return False
    if key == _ROUTES:
        return operation in _OF_LISTS and "@" not in value and route_address(value) is not None
    return operation in _OF_LISTS or (operation == "set" and _typed(key, value) is not None)


def _typed(key: str, value: str) -> nats_config.Value | None:
    """Return a value in the type that its option needs; ``None`` if the server would refuse it."""
    *blocks, name = key.split(".")
    known = TOP
    for block in blocks:
        known = block_of(known, block) or {}
    kind = (RESOLVER if blocks == ["resolver"] else known).get(name)
    for written in (*([value] if _LITERAL.fullmatch(value) else []), nats_edit.spelled(value)):
        with suppress(FormatError, UnicodeError):
            found = _parsed(f"value: {written}\n".encode(), _NATS, _Files()).entries[0].value
            if kind is not None and kind(found) is None:
                return found
    return None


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
        return _unread(source if isinstance(node.symphony_config, Seen) else node, _SYMPHONY)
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
    value = change.value if _LITERAL.fullmatch(change.value) else json.dumps(change.value.strip('"'))
    doing, after = {
        "copy": (f"set {key} to the value of {source.name}", after),
        "set": (f"set {key}", value),
        "unset": (f"remove {key}", "(not set)"),
    }[operation]
    path = location_of(node, here.path)
    return Step(
        action=SET,
        parameters=(
            ("file", _SYMPHONY), ("path", path), ("key", json.dumps(paths.pop() if paths else key.split("."))),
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
    keys = tuple(json.loads(step["key"]))
    written = step["value"] if step["operation"] == "set" else None
    if step["operation"] == "copy":
        if (source := files[step["from"]]) is None:
            raise RepairRefused(f"{step['from']} no longer exists")
        written = json_edit.written_value(source, step["from"], keys)
    return json_edit.replace_value(raw, step["path"], keys, written, adds=True)


def _edited_nats(step: Step, raw: bytes, files: _Files) -> bytes:
    if step["operation"] in _COPYING:
        return _copied_nats(step, raw, tuple(step["key"].split(".")), files)
    change = SettingChange(step["key"], step["operation"], step["value"], old=step["old"])
    return _changed_nats(raw, step["path"], change, lambda text: _parsed(text, step["path"], files))


def _text(raw: bytes) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        raise nats_edit.EditError("it is not UTF-8 text: an edit could change other bytes") from None


def _changed_nats(raw: bytes, path: str, change: SettingChange, parsed: Callable[[bytes], nats_config.Map]) -> bytes:
    """Set or remove a key, or change an item of a list. Raises ``EditError`` or ``FormatError``."""
    keys = tuple(change.key.split("."))
    text = _text(raw)
    old = parsed(raw)
    if change.operation in _OF_LISTS:
        changed, items = _changed_list(text, path, change, nats_edit.texts(nats_edit.value_at(old, keys)))
        _must_be_right(old, parsed(changed.encode()), keys, lambda _, after: nats_edit.texts(after) == items)
        return changed.encode()
    value = _typed(change.key, change.value) if change.operation == "set" else None
    if change.operation == "unset":
        changed = nats_edit.remove_key(text, path, keys)
    elif value is None or isinstance(scalar(value), str):
        changed = nats_edit.set_value(text, path, keys, change.value)
    else:
        changed = nats_edit.set_source(text, path, keys, change.value)
    _must_be_right(old, parsed(changed.encode()), keys, lambda _, after: nats_edit.is_same(after, value))
    return changed.encode()


def _changed_list(text: str, path: str, change: SettingChange, items: tuple[str, ...]) -> tuple[str, tuple[str, ...]]:
    """Return the text with a changed list, and the items that the server must read in it."""
    keys = tuple(change.key.split("."))
    value = change.value
    meaning = route_address if change.key == _ROUTES else str
    is_there = meaning(value) in map(meaning, items)
    if change.operation == "add":
        if is_there:
            raise nats_edit.EditError(f"the {'route' if change.key == _ROUTES else 'entry'} already exists")
        return nats_edit.add_item(text, path, keys, value), (value, *items)
    gone = [each for each in items if meaning(each) == meaning(change.old or value)]
    if change.operation == "remove" or is_there or len(gone) != 1:
        kept = tuple(each for each in items if each not in gone)
        return nats_edit.remove_item(text, path, keys, gone.__contains__), kept
    # a route keeps its scheme, user and password
    start = re.match(r".*@|.*://", gone[0]) if change.key == _ROUTES else None
    new = (start[0] if start else "") + value
    return nats_edit.replace_item(text, path, keys, gone[0], new), tuple(new if it in gone else it for it in items)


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
    path = step["path"]
    origin = step["from"]
    text = _text(raw)
    there, here = (posixpath.dirname(split_location(each)[1]) for each in (origin, path))
    theirs = _text(files[origin] or b"")
    if there != here:
        theirs = theirs.replace(f"{there}/", f"{here}/")
    old = _parsed(raw, path, files)
    source = _parsed(theirs.encode(), origin, files)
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
    had, store, other = (nats_edit.value_at(each, ("jetstream", "store_dir")) for each in (old, new, source))
    is_shared = split_location(origin)[0] == split_location(path)[0] and nats_edit.is_same(store, other)
    if is_shared and store is not None and str(scalar(store)).startswith("/"):
        raise nats_edit.EditError("both nodes would use the same store directory")
    if had is not None and not nats_edit.is_same(had, store):
        raise nats_edit.EditError("the node would get another store directory")
    _must_have_own_files(old, new, path, files)
    return changed.encode()


def _must_have_own_files(old: nats_config.Map, new: nats_config.Map, path: str, files: _Files) -> None:
    """Raise ``EditError`` if a certificate file that the edit adds is missing."""
    host, path = split_location(path)
    for keys in (("tls",), ("cluster", "tls"), ("websocket", "tls")):
        for name in _FILES:
            file = nats_edit.value_at(new, (*keys, name))
            if not isinstance(file, nats_config.Scalar) or nats_edit.is_same(
                file, nats_edit.value_at(old, (*keys, name))
            ):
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
