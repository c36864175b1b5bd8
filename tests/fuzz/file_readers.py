"""The readers of files, each called as a run calls it."""

from __future__ import annotations

import io
from collections.abc import Callable
from datetime import UTC
from functools import partial
from pathlib import Path
from typing import Final

from symphony_doctor.changes.repairs.history import history
from symphony_doctor.changes.repairs.saved_report import read_saved
from symphony_doctor.changes.session.journal import NAME as JOURNAL
from symphony_doctor.changes.session.journal import Journal
from symphony_doctor.cli.baseline import read_report
from symphony_doctor.cli.inventory import load_inventory, login_options_from, read_targets
from symphony_doctor.cli.login import LoginOptions
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.formats import backup_manifest, pprof, symphony_config
from symphony_doctor.formats.logs.digest import LogDigest
from symphony_doctor.formats.logs.journald import journald_lines
from symphony_doctor.formats.logs.lines import LogClock
from symphony_doctor.formats.nats import block_index, jwt, raft_state, stream_archive
from symphony_doctor.formats.nats.message_block import MessageBlock, plain_checksums
from symphony_doctor.formats.nats.raft_state import RaftStateError
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.services import systemd_unit
from symphony_doctor.formats.services.kubernetes_objects import PodObject, parse_list
from symphony_doctor.formats.services.systemctl_show import completed, loaded_units
from symphony_doctor.output.reports.comparison import compare, comparison_json, list_comparison
from symphony_doctor.sources import load_balancer
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.content.block_files import parse_listing
from symphony_doctor.sources.content.names import names_of
from symphony_doctor.sources.discovery.compose import find_docker
from symphony_doctor.sources.discovery.docker import Docker
from symphony_doctor.sources.discovery.systemd import units
from symphony_doctor.sources.host.machine import LocalMachine
from symphony_doctor.sources.nats.context import nats_context
from symphony_doctor.sources.nats.credentials import creds_file, nkey_file
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader

from . import samples
from .reader import Reader, folder, secrets, written


def _jwt(data: bytes) -> None:
    text = data.decode("utf-8", "replace")
    TokenReader()(data)
    TokenReader()(text)
    jwt.peek_kind(jwt.undecorated(text))


def _meta(data: bytes) -> None:
    StreamConfigReader(secrets().fingerprint)(data, "meta.inf")


def _symphony_config(data: bytes) -> None:
    symphony_config.parse(data, "symphony.config", secrets().fingerprint)


def _credentials(data: bytes) -> None:
    path = written(data, "a.creds")
    try:
        creds_file(path)
    finally:
        nkey_file(path)


def _context(data: bytes) -> None:
    written(data, "nats/context/a.json")
    nats_context("a", {"XDG_CONFIG_HOME": str(folder())})


def _log(data: bytes) -> None:
    known = secrets()
    for mixed in (True, False):
        digest = LogDigest("nats.log", lambda text: secret_values.mask(text, known.fingerprint), mixed=mixed)
        digest.begin("nats.log", 0, LogClock(UTC, 1.8e9))
        digest.feed(data[: len(data) // 2])
        digest.feed(data[len(data) // 2 :])
        digest.result(truncated=False)


def _load_balancer(data: bytes) -> None:
    load_balancer._read(written(data, "proxy.conf"), secrets().fingerprint)


def _compose(data: bytes) -> None:
    written(_sound("variables")()[0], "compose/.env")
    _project(written(data, "compose/compose.yaml").parent)


def _variables(data: bytes) -> None:
    written(_sound("compose")()[0], "variables/compose.yaml")
    written(data, "variables/more.env")
    _project(written(data, "variables/.env").parent)


def _project(directory: Path) -> None:
    find_docker(folder(), directory, "", {"HOME": "/root"}, Docker(None, {}))


def _unit(data: bytes) -> None:
    written(b"symphony:x:1:1::/opt/symphony:/bin/sh\n", "etc/passwd")
    written(data, "etc/default/symphony")
    written(data, "etc/systemd/system/symphony@a.service")
    units(LocalMachine(folder()))
    text = data.decode("utf-8", "replace")
    for loaded in loaded_units(f"Id=symphony.service\nLoadState=loaded\n{text}"):
        completed(loaded, systemd_unit.parse([text]))


def _inventory(data: bytes) -> None:
    path = written(data, "symphony-doctor.toml")
    (path.parent / "node1").mkdir(exist_ok=True)
    written(samples.credentials().encode(), "system.creds")
    for profile in (None, "test"):
        loaded_inventory = load_inventory(path, profile, none=False)
        assert loaded_inventory is not None
        assert loaded_inventory.judging.parameters is not None
        login_options_from(loaded_inventory, LoginOptions())
        read_targets(loaded_inventory, sudo=False)


def _archive(data: bytes) -> None:
    read_bundle(written(data, "bundle.tar.gz"))


def _report(data: bytes) -> None:
    path = written(data, "report.json")
    read_saved(path)
    now = read_report(path)
    before = read_report(written(samples.bundled("report.json")[0], "before.json"))
    found = compare(before, now)
    list_comparison(before, now, found)
    comparison_json(before, now, found)


def _journal(data: bytes) -> None:
    history(Journal(written(data, JOURNAL).parent, lambda _: ()).entries())


def _raft_snapshot(data: bytes) -> None:
    raft_state.assignments(data, ())


def _raft_log(data: bytes) -> None:
    try:
        raft_state.last_record(data)
    finally:
        raft_state.assignments(_sound("raft-snapshot")()[0], (data, data))


def _message_block(data: bytes) -> None:
    for block in (MessageBlock(data, "S", 1, each) for each in (plain_checksums, None)):
        places = range(len(block.sequences))
        subjects = [*map(block.subject, places), *(block.subject_at(each.offset) for each in block.damage)]
        names_of("OBJ_S", subjects, {})
        assert all(block.record(at) and block.find(block.sequences[at]) == at for at in places)


def _block_index(data: bytes) -> None:
    index = block_index.parse(data)
    for each in index.blocks if index is not None else ():
        next(each.messages_after(0), None)
    if index is not None:
        index.is_deleted(index.first)


_BLOCK_LISTING: Final = b"drwx------ 2 0 0 60 Jan 1 10:00 ./S/msgs\n-rw------- 1 0 0 7 Jan 1 10:00 ./S/msgs/1.blk\n+\n"


def _backup_manifest(data: bytes) -> object:
    return backup_manifest.read_manifest(data, backup_manifest.checksum_of(data), "manifest.json")


def _stream_archive(data: bytes) -> object:
    return stream_archive.flaw_of(io.BytesIO(data), stream_archive.TAR), [
        *stream_archive.Archive(io.BytesIO(data)).messages()
    ]


def _of_backup(name: str) -> Callable[[], tuple[bytes, ...]]:
    return lambda: tuple(each.read_bytes() for each in sorted((samples.FIXTURES / "released/backup-1").rglob(name)))


def _sound(kind: str) -> Callable[[], tuple[bytes, ...]]:
    return partial(samples.files, samples.SOUND / kind)


def _below(*folders: str) -> Callable[[], tuple[bytes, ...]]:
    return partial(samples.files, samples.FIXTURES.joinpath(*folders))


def _contexts() -> tuple[bytes, ...]:
    written(samples.credentials().encode(), "good.creds")
    return (b'{"url":"nats://a:1,b","creds":"%s","user":"","ca":""}' % bytes(folder() / "good.creds"), b'{"token":"x"}')


JOURNALED: Final = (
    b'{"at":"2026-11-26T18:02:05Z","step":"a-1","phase":"began","action":"config.set","title":"t","where":"w",'
    b'"finding":"f","parameters":{"a":"b"},"access":null,"before":{"file":"/nowhere","digest":"x","files":{"/a":"b"}}}\n'
)


def _pods(data: bytes) -> None:
    for pod in parse_list(data, PodObject):
        for container in pod.spec.containers:
            pod.described(container)


READERS: Final = {
    "jwt": Reader(_jwt, (), samples.tokens),
    "meta": Reader(_meta, (FormatError,), _sound("meta")),
    "symphony-config": Reader(_symphony_config, (FormatError,), samples.symphony_configs),
    "credentials": Reader(_credentials, (InputError,), lambda: (samples.credentials().encode(),)),
    "context": Reader(_context, (InputError,), _contexts),
    "log": Reader(_log, (), _sound("log")),
    "journald": Reader(journald_lines, (), lambda: (b'{"__REALTIME_TIMESTAMP":"1","MESSAGE":[65],"_PID":"7"}\n' * 2,)),
    "pprof": Reader(pprof.texts_of, (), lambda: (b"\x0a\x04\x08\x01\x10\x02\x32\x00\x32\x03cpu\x48\x96\x01",)),
    "nginx": Reader(_load_balancer, (), _below("proxies", "nginx")),
    "haproxy": Reader(_load_balancer, (), _below("proxies", "haproxy")),
    "caddy": Reader(_load_balancer, (), _below("proxies", "caddy")),
    "traefik": Reader(_load_balancer, (), _below("proxies", "traefik")),
    "traefik-labels": Reader(_load_balancer, (), _below("proxies", "traefik-labels")),
    "compose": Reader(_compose, (InputError,), _sound("compose")),
    "variables": Reader(_variables, (InputError,), _sound("variables")),
    "pods": Reader(_pods, (ValueError,), _sound("pods")),
    "unit": Reader(_unit, (), _sound("unit")),
    "inventory": Reader(_inventory, (InputError, UsageError), _sound("inventory")),
    "bundle": Reader(_archive, (InputError,), _below("bundles")),
    "report": Reader(_report, (InputError,), lambda: samples.bundled("report.json")),
    "raft-snapshot": Reader(_raft_snapshot, (RaftStateError,), _sound("raft-snapshot")),
    "raft-log": Reader(_raft_log, (RaftStateError,), _sound("raft-log")),
    "raft-peers": Reader(raft_state.parse_peers, (RaftStateError,), _sound("raft-peers")),
    "message-block": Reader(_message_block, (), _sound("message-block")),
    "block-index": Reader(_block_index, (), _sound("block-index")),
    "block-listing": Reader(parse_listing, (), lambda: (_BLOCK_LISTING,)),
    "backup-manifest": Reader(_backup_manifest, (InputError,), _of_backup("manifest.json")),
    "stream-archive": Reader(_stream_archive, (S2Error,), _of_backup("stream.arc.s2")),
    "journal": Reader(_journal, (InputError,), lambda: (JOURNALED * 2,)),
}
"""By what they read."""
