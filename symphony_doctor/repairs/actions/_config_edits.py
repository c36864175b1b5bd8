"""Computes the new content of a configuration file, and checks that only the intended key changes."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from symphony_doctor.formats import json_edit
from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.formats.nats import edit as nats_edit
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.formats.nats.config.option_kinds import RESOLVER, TOP, block_of, scalar
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.action import ActionIO, RepairRefused, Step
from symphony_doctor.model.command import SettingChange
from symphony_doctor.sources.remote.host import split_location

NATS_CONFIG: Final = "nats.config"

SYMPHONY_CONFIG: Final = "symphony.config"

ROUTES: Final = "cluster.routes"

LIST_OPERATIONS: Final = frozenset({"add", "remove", "replace"})

COPY_OPERATIONS: Final = frozenset({"copy", "log-in"})

UNQUOTED_VALUE: Final = re.compile(r"[0-9]{1,18}(?:[KMGT]B)?|true|false|\{ [\w :,]+ \}")
"""A value that is written without quotation marks, if its option accepts that."""

_LOGIN: Final = re.compile(r"(://)(?:[^@/\s\"',\]]*@)?")

_FILES: Final = ("cert_file", "key_file", "ca_file")

_Wanted = Callable[[nats_config.Value | None, nats_config.Value | None], bool]


class _UnreadError(Exception):
    """An edit needs a file that was not read yet."""

    def __init__(self, location: str) -> None:
        super().__init__(location)
        self.location = location


class _Files(dict[str, bytes | None]):
    """The files read for an edit. A missing one raises ``_UnreadError``; it is then read and the edit repeated."""

    def __missing__(self, location: str) -> bytes | None:
        raise _UnreadError(location)


async def read_and_edit(step: Step, action_io: ActionIO) -> tuple[bytes, bytes]:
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
        return raw, _edited_nats(step, raw, files) if step["file"] == NATS_CONFIG else _edited_symphony(
            step, raw, files
        )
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


def typed_value(key: str, value: str) -> nats_config.Value | None:
    """Return a value in the type that its option needs; ``None`` if the server would refuse it."""
    *blocks, name = key.split(".")
    known = TOP
    for block in blocks:
        known = block_of(known, block) or {}
    kind = (RESOLVER if blocks == ["resolver"] else known).get(name)
    for written in (*([value] if UNQUOTED_VALUE.fullmatch(value) else []), nats_edit.spelled(value)):
        with suppress(FormatError, UnicodeError):
            found = _parsed(f"value: {written}\n".encode(), NATS_CONFIG, _Files()).entries[0].value
            if kind is not None and kind(found) is None:
                return found
    return None


def _edited_symphony(step: Step, raw: bytes, files: _Files) -> bytes:
    keys = tuple(json.loads(step["key"]))
    written = step["value"] if step["operation"] == "set" else None
    if step["operation"] == "copy":
        if (source := files[step["from"]]) is None:
            raise RepairRefused(f"{step['from']} no longer exists")
        written = json_edit.written_value(source, step["from"], keys)
    return json_edit.replace_value(raw, step["path"], keys, written, adds=True)


def _edited_nats(step: Step, raw: bytes, files: _Files) -> bytes:
    if step["operation"] in COPY_OPERATIONS:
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
    if change.operation in LIST_OPERATIONS:
        changed, items = _changed_list(text, path, change, nats_edit.texts(nats_edit.value_at(old, keys)))
        _must_be_right(old, parsed(changed.encode()), keys, lambda _, after: nats_edit.texts(after) == items)
        return changed.encode()
    value = typed_value(change.key, change.value) if change.operation == "set" else None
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
    meaning = route_address if change.key == ROUTES else str
    is_there = meaning(value) in map(meaning, items)
    if change.operation == "add":
        if is_there:
            raise nats_edit.EditError(f"the {'route' if change.key == ROUTES else 'entry'} already exists")
        return nats_edit.add_item(text, path, keys, value), (value, *items)
    gone = [each for each in items if meaning(each) == meaning(change.old or value)]
    if change.operation == "remove" or is_there or len(gone) != 1:
        kept = tuple(each for each in items if each not in gone)
        return nats_edit.remove_item(text, path, keys, gone.__contains__), kept
    # a route keeps its scheme, user and password
    start = re.match(r".*@|.*://", gone[0]) if change.key == ROUTES else None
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
