"""Text files of a bundle for human readers, one folder for each node; secrets are fingerprints."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Final, NamedTuple, TypeVar

from msgspec.structs import replace

from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import Setting
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.model.jetstream import OWN_NAME, Store, StreamDirectory
from symphony_doctor.model.log import Log
from symphony_doctor.model.server import Server
from symphony_doctor.sources.bundles.files import BundleText

T = TypeVar("T")

_UNSAFE_CHARACTERS: Final = re.compile(r"[^A-Za-z0-9._-]+")


def readable_files(cluster: Cluster, folders: Mapping[str, str]) -> Iterator[BundleText]:
    """Yield the text files of all nodes, the most useful kind first. ``folders`` maps each node to its folder."""
    for build_file in (_symphony_config, _nats_config, _figures, _streams, _log, _accounts):
        for node in cluster.nodes:
            name, text, origin = build_file(node)
            yield BundleText(f"nodes/{folders[node.name]}/{name}", text, origin)


def server_folders(cluster: Cluster, folders: Mapping[str, str]) -> dict[str, str]:
    """Return the folder of each server's node by the server's id."""
    return {node.server.value.server_id: folders[node.name] for node in cluster.nodes if isinstance(node.server, Seen)}


def node_folders(cluster: Cluster, show: Callable[[str], str] = str) -> dict[str, str]:
    """Return a distinct and safe folder name for each node. ``show`` converts a name, for example to a pseudonym."""
    folders: dict[str, str] = {}
    for node in cluster.nodes:
        safe_name = _UNSAFE_CHARACTERS.sub("_", show(node.name)).strip("._-")[:60] or "node"
        folder = safe_name
        number = 2
        while folder in folders.values():
            folder = f"{safe_name}_{number}"
            number += 1
        folders[node.name] = folder
    return folders


def _evidence_text(evidence: Evidence[T], lines: Callable[[T], Iterator[str]]) -> str:
    """Return the ``lines`` of some evidence below a comment with its source, or else the reason why it is missing."""
    if isinstance(evidence, Missing):
        return f"({evidence.state}) {evidence.why}\n"
    gap = () if evidence.lacking is None else (f"# incomplete ({evidence.lacking.state}): {evidence.lacking.why}",)
    return "\n".join((f"# {evidence.where}", *gap, *lines(evidence.value), ""))


def _setting_lines(settings: tuple[Setting, ...]) -> Iterator[str]:
    for setting in settings:
        place_without_directory = setting.where.rpartition("/")[2]
        yield f"{place_without_directory}  {setting.key} = {setting.shown}"


class _NodeFile(NamedTuple):
    """A file in the folder of a node. ``origin`` is the source of its text."""

    name: str
    text: str
    origin: str


def _symphony_config(node: Node) -> _NodeFile:
    text = _evidence_text(node.symphony_config, lambda config: _setting_lines(config.settings))
    return _NodeFile("symphony.config.txt", text, node.symphony_config.where)


def _nats_config(node: Node) -> _NodeFile:
    text = _evidence_text(node.nats_config, lambda config: _setting_lines(config.settings))
    return _NodeFile("nats.config.txt", text, node.nats_config.where)


def _accounts(node: Node) -> _NodeFile:
    return _NodeFile("accounts.txt", _evidence_text(node.account_files, _account_lines), node.account_files.where)


def _account_lines(files: tuple[AccountFile, ...]) -> Iterator[str]:
    """Yield each account file with the claims of its JWT, or with the reason why it has none.

    Thousands of accounts differ only in their names, so claims are listed only if they differ from the previous ones.
    """
    yield "omitted values are the same as for the account before"
    previous_claims = None
    for file in files:
        token = file.token
        if file.is_unread:
            yield f"{file.name}, not read"
        elif isinstance(token, Flaw):
            yield f"{file.name}, {file.size} bytes"
            yield f"  {token.reason}: {token.detail}"
        else:
            yield f"{file.name}, {file.size} bytes, {token.name}, made {_time(token.issued_at)}"
            yield f"  SHA-256 {token.digest}"
            # the claims without those that identify one account or one JWT
            common_claims = replace(token, subject="", name="", issued_at=None, token_id="", digest="")
            if common_claims != previous_claims:
                previous_claims = common_claims
                yield from _claim_lines(token)
            # the file contains the JWT of another account than its name says
            if token.subject != file.account:
                yield f"  of {token.subject}"


def _claim_lines(token: Token) -> Iterator[str]:
    signature = "valid" if token.signature_valid else "INVALID"
    yield f"  {token.kind}, by {token.issuer}, signature {signature}"
    yield f"  not before {_time(token.not_before)}, until {_time(token.expires_at)}"
    yield f"  signing keys {', '.join(token.signing_keys) or 'none'}"
    if token.grants_jetstream is not None:
        yield "  JetStream granted" if token.grants_jetstream else "  JetStream not granted"


def _streams(node: Node) -> _NodeFile:
    text = _evidence_text(node.stream_directories, _stream_lines)
    return _NodeFile("streams.txt", text, node.stream_directories.where)


def _stream_lines(directories: tuple[StreamDirectory, ...]) -> Iterator[str]:
    """Yield the settings that most streams share, and then the streams of each account with their deviations."""
    # streams with equal settings share one tuple, so the work is done once for each tuple, found by its identity
    all_settings = [directory.config.settings for directory in directories if directory.config is not None]
    settings_by_id = {id(settings): settings for settings in all_settings}
    stream_counts = Counter(map(id, all_settings))
    defaults = _majority_settings([(settings_by_id[key], count) for key, count in stream_counts.items()])
    deviations_by_id = {
        key: tuple(_deviation_lines(dict(settings), defaults)) for key, settings in settings_by_id.items()
    }
    if defaults:
        yield "defaults for all streams:"
        yield from (f"  {path} = {_with_name_placeholder(value)}" for path, value in sorted(defaults.items()))

    yield from _lines_by_account(directories, deviations_by_id)


def _lines_by_account(
    directories: tuple[StreamDirectory, ...], deviations_by_id: dict[int, tuple[str, ...]]
) -> Iterator[str]:
    """Yield the name of each account, followed by an indented line for each of its streams.

    Below a stream come the lines with its unusual settings. ``deviations_by_id`` has them by the ``id()`` of the
    stream's tuple of settings.
    """
    current_account = None
    for directory in sorted(directories, key=lambda directory: (directory.account, directory.name)):
        if directory.account != current_account:
            current_account = directory.account
            yield current_account
        config = directory.config
        if config is not None:
            yield f"  {directory.name}: {config.storage}, {config.num_replicas} replicas"
            yield from deviations_by_id[id(config.settings)]
        elif directory.flaw is not None:
            yield f"  {directory.name}: meta.inf: {directory.flaw}"
        else:
            # an entry without a name stands for the directories of the account that were not listed
            yield f"  {directory.name or 'further streams'}: not read"


def _majority_settings(settings_with_counts: list[tuple[tuple[tuple[str, str], ...], int]]) -> dict[str, str]:
    """Return the settings that more than half of the streams share. Each input comes with its number of streams."""
    counts = Counter[tuple[str, str]]()
    for settings, count in settings_with_counts:
        for setting in settings:
            counts[setting] += count
    stream_count = sum(count for _, count in settings_with_counts)
    return {path: value for (path, value), count in counts.items() if count * 2 > stream_count > 1}


def _deviation_lines(settings: dict[str, str], defaults: dict[str, str]) -> Iterator[str]:
    yield from (
        f"    {path} = {_with_name_placeholder(value)}"
        for path, value in settings.items()
        if defaults.get(path) != value
    )
    yield from (f"    {path}: not set" for path in defaults if path not in settings)


def _with_name_placeholder(value: str) -> str:
    return value.replace(OWN_NAME, "NAME")


def _log(node: Node) -> _NodeFile:
    return _NodeFile("log.txt", _evidence_text(node.log, _log_lines), node.log.where)


def _log_lines(logs: tuple[Log, ...]) -> Iterator[str]:
    """Yield the period of each log, and its events and repeated lines with their counts."""
    for log in logs:
        yield f"{log.path} from {_time(log.first_at)} to {_time(log.last_at)}, start {_time(log.started_at)}"
        for event in log.events:
            yield f"  {event.kind} {event.about}: {event.total} times, last {_time(event.last_at)}, {event.where}"
            yield f"    {event.text}"
        for line in log.repeated or ():
            yield f"  repeated: {line.count} times, last {_time(max(line.times, default=None))}, {line.where}"
            yield f"    {line.text}"


def _figures(node: Node) -> _NodeFile:
    """Return the file with the disk space, the server's version and clock, and the usage of JetStream."""
    text = _evidence_text(node.store, _disk_lines) + _evidence_text(node.server, _server_lines)
    if isinstance(node.jetstream, Missing):
        text += f"jetstream: {node.jetstream.why}\n"
    else:
        usage = node.jetstream.value
        text += f"jetstream memory {usage.memory} of {usage.max_memory} bytes,"
        text += f" storage {usage.storage} of {usage.max_storage} bytes\n"
    return _NodeFile("figures.txt", text, "statvfs, VARZ, JSZ")


def _disk_lines(store: Store) -> Iterator[str]:
    if store.disk is not None:
        yield f"disk {store.disk.size} bytes, {store.disk.free} free, {store.disk.used_percent:.0f} % used"


def _server_lines(server: Server) -> Iterator[str]:
    yield f"nats-server {server.version}, {server.server_name} {server.server_id}, start {_time(server.started_at)}"
    yield f"clock {server.clock_offset:+.3f} s, round trip {server.round_trip:.3f} s"


def _time(unix_time: float | None) -> str:
    if unix_time is None:
        return "(no time)"
    try:
        return datetime.fromtimestamp(unix_time, UTC).isoformat(timespec="seconds")
    except (OverflowError, ValueError, OSError):
        return "(no time)"
