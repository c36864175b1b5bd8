"""Computes the new content of a configuration file, and checks that only the intended key changes."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

from symphony_doctor.formats import json_edit
from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.formats.nats import edit as nats_edit
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.formats.nats.config.option_kinds import RESOLVER, TOP, block_of, scalar
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.action import ActionIO, ActionStep, RepairRefused
from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.edits import IDENTITY
from symphony_doctor.sources.remote.host import split_location

NATS_CONFIG: Final = "nats.config"

SYMPHONY_CONFIG: Final = "symphony.config"

ROUTES: Final = "cluster.routes"

LIST_OPERATIONS: Final = frozenset({"add", "remove", "replace"})

COPY_OPERATIONS: Final = frozenset({"copy", "log-in"})

TAKE_IDENTITY: Final = "take-identity"
"""The operation that gives a file the whole identity of another one."""

UI_PORT: Final = ("network", "uiport")

UNQUOTED_VALUE: Final = re.compile(r"[0-9]{1,18}(?:[KMGT]B)?|true|false|\{ [\w :,]+ \}")
"""A value that is written without quotation marks, if its option accepts that."""

_LOGIN: Final = re.compile(r"(://)(?:[^@/\s\"',\]]*@)?")

_TLS_FILE_KEYS: Final = ("cert_file", "key_file", "ca_file")

_ValueCheck = Callable[[nats_config.Value | None, nats_config.Value | None], bool]
"""A function that checks the value of the edited key. It takes the value before and after the edit."""


class _UnreadFileError(Exception):
    """An edit needs a file that was not read yet."""

    def __init__(self, location: str) -> None:
        super().__init__(location)
        self.location = location


class _FileCache(dict[str, bytes | None]):
    """The files read for an edit. A missing one raises ``_UnreadFileError``; it is then read and the edit repeated."""

    def __missing__(self, location: str) -> bytes | None:
        raise _UnreadFileError(location)


async def read_and_edit(step: ActionStep, action_io: ActionIO, source: bytes | None = None) -> tuple[bytes, bytes]:
    """Return the content of the step's file before and after the edit. Nothing is written.

    ``source`` is the content of the file that the step copies from, if that is not on a node.
    The parser cannot await, so the edit is repeated until every file that it needs has been read.
    """
    files = _FileCache() if source is None else _FileCache({step["from"]: source})
    while True:
        try:
            return _edit_cached(step, files)
        except _UnreadFileError as unread:
            files[unread.location] = await action_io.read(unread.location)


def _edit_cached(step: ActionStep, files: _FileCache) -> tuple[bytes, bytes]:
    """Return the old and the new content of a step's file. Raises ``_UnreadFileError`` if ``files`` lacks a file."""
    path = step["path"]
    content = files[path]
    if content is None:
        raise RepairRefused(f"{path} no longer exists")
    try:
        if step["operation"] == TAKE_IDENTITY:
            return content, _take_identity(step, content, files)
        if step["file"] == NATS_CONFIG:
            return content, _edit_nats_config(step, content, files)
        return content, _edit_symphony_config(step, content, files)
    except (FormatError, nats_edit.EditError, json_edit.JsonEditError) as error:
        raise RepairRefused(f"{path}: {error}") from None


def edited(content: bytes, path: str, change: SettingChange) -> bytes:
    """Change one setting in the text of a nats.config. Raises ``RepairRefused`` if the result is uncertain.

    Included files are not read. ``path`` only names the file for the parser and in errors.
    """

    def refuse_include(name: str) -> bytes:
        raise FileNotFoundError(name)

    def parse(text: bytes) -> nats_config.Map:
        return nats_config.parse(text, path, read_include=refuse_include, environment={}, keep_unknown=True)

    try:
        return _change_setting(content, path, change, parse)
    except (FormatError, nats_edit.EditError) as error:
        raise RepairRefused(f"{path}: {error}") from None


def typed_value(key: str, value: str) -> nats_config.Value | None:
    """Parse a value into the type that its option in nats.config needs; ``None`` if the server would refuse it."""
    *blocks, name = key.split(".")
    # descend to the table of the key's block, which has a validating function for each known option
    options = TOP
    for block in blocks:
        options = block_of(options, block) or {}
    if blocks == ["resolver"]:
        options = RESOLVER
    find_problem = options.get(name)

    # a number, a boolean or a map is preferred to a string
    spellings = []
    if UNQUOTED_VALUE.fullmatch(value):
        spellings.append(value)
    spellings.append(nats_edit.format_config_string(value))
    for spelling in spellings:
        with suppress(FormatError, UnicodeError):
            config = _parse(f"value: {spelling}\n".encode(), NATS_CONFIG, _FileCache())
            candidate = config.entries[0].value
            if find_problem is not None and find_problem(candidate) is None:
                return candidate
    return None


def _take_identity(step: ActionStep, content: bytes, files: _FileCache) -> bytes:
    """Return the new content of a configuration file that gets the identity of another node's file, ``step["from"]``.

    A nats.config gets only the keys that define the identity, such as the operator and the system account. A
    symphony.config becomes a copy of the source, except for its own UI port, which differs on each node.
    """
    source = files[step["from"]]
    if source is None:
        raise RepairRefused(f"{step['from']} no longer exists")
    if step["file"] == NATS_CONFIG:
        for key in sorted(IDENTITY):
            content = _copy_setting(step, key, content, files)
        return content
    try:
        ui_port = json_edit.written_value(content, step["path"], UI_PORT)
    except json_edit.JsonEditError:
        ui_port = None  # the file has no readable port, so the copy gets none either
    return json_edit.replace_value(source, step["from"], UI_PORT, ui_port, adds=True)


def _edit_symphony_config(step: ActionStep, content: bytes, files: _FileCache) -> bytes:
    """Return a symphony.config in which the key of a step is set, copied from another file, or removed."""
    keys = tuple(json.loads(step["key"]))
    new_json = None  # removes the key
    if step["operation"] == "set":
        new_json = step["value"]
    elif step["operation"] == "copy":
        source_content = files[step["from"]]
        if source_content is None:
            raise RepairRefused(f"{step['from']} no longer exists")
        new_json = json_edit.written_value(source_content, step["from"], keys)
    return json_edit.replace_value(content, step["path"], keys, new_json, adds=True)


def _edit_nats_config(step: ActionStep, content: bytes, files: _FileCache) -> bytes:
    """Return a nats.config with the edit of a step, whose value comes from another node or from the step itself."""
    if step["operation"] in COPY_OPERATIONS:
        return _copy_setting(step, step["key"], content, files)
    change = SettingChange(step["key"], step["operation"], step["value"], old=step["old"])
    return _change_setting(content, step["path"], change, lambda text: _parse(text, step["path"], files))


def _decode(content: bytes) -> str:
    try:
        return content.decode()
    except UnicodeDecodeError:
        raise nats_edit.EditError("it is not UTF-8 text: an edit could change other bytes") from None


def _change_setting(
    content: bytes, path: str, change: SettingChange, parse: Callable[[bytes], nats_config.Map]
) -> bytes:
    """Return the ``content`` of a nats.config after a change that sets or removes a key, or edits an item of a list.

    The result is parsed with ``parse``, to verify that the key has the intended value and nothing else has changed.
    Raises ``EditError`` or ``FormatError``.
    """
    keys = tuple(change.key.split("."))
    text = _decode(content)
    old_config = parse(content)
    if change.operation in LIST_OPERATIONS:
        old_items = nats_edit.texts(nats_edit.value_at(old_config, keys))
        new_text, new_items = _change_list(text, path, change, old_items)
        new_config = parse(new_text.encode())
        _verify_edit(old_config, new_config, keys, lambda _, after: nats_edit.texts(after) == new_items)
        return new_text.encode()

    # the parsed value that the key must have afterwards; None for "unset", and for a value that the server would refuse
    expected = typed_value(change.key, change.value) if change.operation == "set" else None
    if change.operation == "unset":
        new_text = nats_edit.remove_key(text, path, keys)
    elif expected is None or isinstance(scalar(expected), str):
        new_text = nats_edit.set_value(text, path, keys, change.value)
    else:
        # other types are written verbatim, without quotation marks
        new_text = nats_edit.set_source(text, path, keys, change.value)
    new_config = parse(new_text.encode())
    _verify_edit(old_config, new_config, keys, lambda _, after: nats_edit.is_same(after, expected))
    return new_text.encode()


def _change_list(text: str, path: str, change: SettingChange, items: tuple[str, ...]) -> tuple[str, tuple[str, ...]]:
    """Add, remove or replace one of the ``items`` of a list. Return the new text, and the items that it must have.

    ``text`` is the content of the nats.config at ``path``. A replacement puts ``change.value`` in place of
    ``change.old``. If the new value is in the list already, the replacement only removes the old one.
    """
    has_new_value = _has_entry(change.key, items, change.value)
    if change.operation == "add":
        if has_new_value:
            noun = "route" if change.key == ROUTES else "entry"
            raise nats_edit.EditError(f"the {noun} already exists")
        return nats_edit.add_item(text, path, tuple(change.key.split(".")), change.value), (change.value, *items)

    old_entries = _equal_entries(change.key, items, change.old or change.value)
    is_replacement = change.operation != "remove" and not has_new_value
    if is_replacement and len(old_entries) == 1:
        return _replace_entry(text, path, change, items, old_entries[0])
    # this also reports a replacement whose old entry is missing or ambiguous
    return _remove_single_entry(text, path, change.key, items, old_entries)


def _remove_single_entry(
    text: str, path: str, key: str, items: tuple[str, ...], matches: Collection[str]
) -> tuple[str, tuple[str, ...]]:
    """Remove the entry that is among ``matches`` from the list ``key``. Return the new text and the remaining items.

    ``text`` is the content of the nats.config at ``path``. Raises ``EditError`` unless exactly one entry matches.
    """
    new_text = nats_edit.remove_item(text, path, tuple(key.split(".")), lambda entry: entry in matches)
    return new_text, tuple(entry for entry in items if entry not in matches)


def _has_entry(key: str, items: tuple[str, ...], value: str) -> bool:
    """Tell whether the ``items`` of the list ``key`` contain ``value``. Routes are equal if their addresses are."""
    normalize = route_address if key == ROUTES else str
    return normalize(value) in map(normalize, items)


def _equal_entries(key: str, items: tuple[str, ...], value: str) -> list[str]:
    """Return those ``items`` of the list ``key`` that equal ``value``. Routes are equal if their addresses are."""
    return [entry for entry in items if _has_entry(key, (entry,), value)]


def _replace_entry(
    text: str, path: str, change: SettingChange, items: tuple[str, ...], old_entry: str
) -> tuple[str, tuple[str, ...]]:
    """Put ``change.value`` in place of ``old_entry`` in a list of nats.config. Return the new text and items.

    A route keeps its scheme, user and password: ``nats://user:pw@old:6222`` becomes ``nats://user:pw@new:6222``.
    """
    prefix = re.match(r".*@|.*://", old_entry) if change.key == ROUTES else None
    new_entry = prefix.group() + change.value if prefix else change.value
    new_text = nats_edit.replace_item(text, path, tuple(change.key.split(".")), old_entry, new_entry)
    return new_text, tuple(new_entry if entry == old_entry else entry for entry in items)


def _verify_edit(old: nats_config.Map, new: nats_config.Map, keys: tuple[str, ...], is_intended: _ValueCheck) -> None:
    """Raise ``EditError`` unless only the key at ``keys`` has changed, as intended, and without a new error."""
    if not nats_edit.is_only_change(old, new, keys, is_intended):
        raise nats_edit.EditError("the edit would change other keys, or the server would read a different value")
    old_errors = {problem.message for problem in nats_config.problems(old) if not problem.warning}
    for problem in nats_config.problems(new):
        if not problem.warning and problem.message not in old_errors:
            raise nats_edit.EditError(f"the server would refuse the result: {problem.message}")


def _copy_setting(step: ActionStep, key: str, content: bytes, files: _FileCache) -> bytes:
    """Copy a key from another node's nats.config, or remove it if that lacks it. Return the verified result.

    The operation ``log-in`` copies only the user and password in the route URLs.
    """
    keys = tuple(key.split("."))
    location = step["path"]
    source_location = step["from"]
    host, path = split_location(location)
    source_host, source_path = split_location(source_location)
    text = _decode(content)
    source_text = _decode(files[source_location] or b"")
    # paths in the directory of the other node become paths in that of this node
    source_text = source_text.replace(f"{posixpath.dirname(source_path)}/", f"{posixpath.dirname(path)}/")

    old_config = _parse(content, location, files)
    source_config = _parse(source_text.encode(), source_location, files)
    value = nats_edit.value_at(source_config, keys)
    if value is not None and nats_config.has_unknown(value):
        raise nats_edit.EditError(f"{key} of the other node uses a variable or an included file")
    if step["operation"] == "log-in":
        return _copy_route_login(text, location, old_config, nats_edit.texts(value), files)

    value_text = nats_edit.source_at(source_text, source_location, keys)
    if value_text is None:
        new_text = nats_edit.remove_key(text, location, keys)
    else:
        new_text = nats_edit.set_source(text, location, keys, value_text)
    new_config = _parse(new_text.encode(), location, files)
    _verify_edit(old_config, new_config, keys, lambda _, after: nats_edit.is_same(after, value))
    _verify_store_directory(old_config, new_config, source_config, is_same_host=host == source_host)
    _verify_tls_files(old_config, new_config, location, files)
    return new_text.encode()


def _verify_store_directory(
    old: nats_config.Map, new: nats_config.Map, source: nats_config.Map, *, is_same_host: bool
) -> None:
    """Raise ``EditError`` if a copy from the ``source`` configuration makes a node share or change its store."""
    old_store, new_store, source_store = (
        nats_edit.value_at(config, ("jetstream", "store_dir")) or nats_edit.value_at(config, ("store_dir",))
        for config in (old, new, source)
    )
    is_absolute = new_store is not None and str(scalar(new_store)).startswith("/")
    if is_same_host and is_absolute and nats_edit.is_same(new_store, source_store):
        raise nats_edit.EditError("both nodes would use the same store directory")
    if old_store is not None and not nats_edit.is_same(old_store, new_store):
        raise nats_edit.EditError("the node would get another store directory")


def _verify_tls_files(old: nats_config.Map, new: nats_config.Map, location: str, files: _FileCache) -> None:
    """Raise ``EditError`` if a certificate or key file that the edit adds is missing on the node.

    ``old`` and ``new`` are the nats.config at ``location``, before and after the edit.
    """
    host, config_path = split_location(location)
    for block in (("tls",), ("cluster", "tls"), ("websocket", "tls")):
        for name in _TLS_FILE_KEYS:
            new_file = nats_edit.value_at(new, (*block, name))
            old_file = nats_edit.value_at(old, (*block, name))
            if not isinstance(new_file, nats_config.Scalar) or nats_edit.is_same(new_file, old_file):
                continue  # the key names no file, or the edit has not changed it
            path = posixpath.join(posixpath.dirname(config_path), str(new_file.value))
            if files[f"{host}{path}"] is None:
                raise nats_edit.EditError(f"{new_file.value} does not exist: install a certificate for this node first")


def _copy_route_login(
    text: str, path: str, old_config: nats_config.Map, source_routes: tuple[str, ...], files: _FileCache
) -> bytes:
    """Give all routes in a nats.config the user and password that the routes of another node have, or none.

    ``text`` and ``old_config`` are the file at ``path``, raw and parsed. Return its new content, which is verified.
    """
    keys = ("cluster", "routes")
    logins = {_login_of(url) for url in source_routes}
    routes_text = nats_edit.source_at(text, path, keys)
    if len(logins) != 1 or routes_text is None:
        raise nats_edit.EditError("the routes of the other node have no user and password in common")
    # an empty login needs no separator
    login_prefix = f"{logins.pop()}@".removeprefix("@")

    def with_login(urls: str) -> str:
        """Replace the user and password of each URL in a text."""
        return _LOGIN.sub(lambda _: f"://{login_prefix}", urls)

    def has_only_new_logins(before: nats_config.Value | None, after: nats_config.Value | None) -> bool:
        return nats_edit.texts(after) == tuple(with_login(url) for url in nats_edit.texts(before))

    new_text = nats_edit.set_source(text, path, keys, with_login(routes_text))
    new_config = _parse(new_text.encode(), path, files)
    _verify_edit(old_config, new_config, keys, has_only_new_logins)
    return new_text.encode()


def _login_of(url: str) -> str:
    """Return the ``user:password`` of a URL; empty if it has none."""
    _, _, after_scheme = url.partition("://")
    login, _, _ = after_scheme.rpartition("@")
    return login


def _parse(content: bytes, location: str, files: _FileCache) -> nats_config.Map:
    """Parse a nats.config. The files that it includes come from ``files``, and are on the same host."""
    host, path = split_location(location)

    def read_include(included_path: str) -> bytes:
        included = files[f"{host}{included_path}"]
        if included is None:
            raise FileNotFoundError(included_path)
        return included

    # the server's environment is unknown here, so only settings that do not use it are changed
    return nats_config.parse(content, path, read_include=read_include, environment={}, keep_unknown=True)
