"""A failure in a log is marked as corrected only if its cause has changed since, on real files."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.formats.logs.messages import fatal_reason
from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.model.jetstream import Store
from symphony_doctor.model.log import FatalLine, LogEvent, LogKind
from symphony_doctor.model.log_history import History
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.logs.corrections import Corrections
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.remote.script import HostFacts, Query, add_answers
from symphony_doctor.testing import healthy, log

CONFIG = healthy().nodes[0].nats_config
SYSTEM = CONFIG.get().system_account.value
DENIED = "Can't start JetStream: storage directory is not a directory"
CORRUPT = "Can't start JetStream: raft: snapshot corrupt"
TAKEN = "Error listening on port: 0.0.0.0:8443: bind: address already in use"
BEFORE_THE_CHANGE = -600.0
AFTER_THE_CHANGE = 600.0


class Host:
    """The directory of a node, whose files were all changed just now."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = directory / "storage" / "jetstream"
        self.meta = self.store / SYSTEM / "_js_" / "_meta_"
        (self.meta / "snapshots").mkdir(parents=True)
        for file in (self.meta / "snapshots" / "snap.1.9", directory / "nats.config", directory / "nats.log"):
            file.touch()
        if os.geteuid() == 0:
            for path in (directory, *directory.rglob("*")):
                os.chown(path, 990, 990)

    def corrections(self, ports: frozenset[int] | None = None) -> Corrections:
        store = Seen(Store(str(self.store), (), None), "")
        read = NodeFiles(None, str(self.directory), NOT_ASKED, CONFIG, NOT_ASKED, NOT_ASKED, store=store)
        return Corrections(NodeDirectory(self.directory), read, LOCAL, ports)

    def is_corrected(self, text: str, logged_in: float, ports: frozenset[int] | None = None) -> bool:
        fatal = FatalLine(fatal_reason(text), text, "log:1", time.time() + logged_in)
        marked = self.corrections(ports).mark(replace(log("node1"), fatal=fatal)).fatal
        assert marked is not None
        return marked.is_corrected


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    """Return a node to which the private directories of pytest let every user through."""
    entry = type(LOCAL).entry

    def open_above(files, path):
        found = entry(files, path)
        return replace(found, mode=found.mode | 0o111) if path in tmp_path.parents else found

    monkeypatch.setattr(type(LOCAL), "entry", open_above)
    return Host(tmp_path)


@pytest.mark.parametrize("text", [DENIED, CORRUPT, TAKEN, "Can't start JetStream: message authentication failed"])
def test_only_a_change_after_the_line_can_have_corrected_it(host: Host, text: str) -> None:
    assert host.is_corrected(text, BEFORE_THE_CHANGE)
    assert not host.is_corrected(text, AFTER_THE_CHANGE)


@pytest.mark.parametrize("reason", ["read-only file system", "input/output error", "too many open files"])
def test_no_file_shows_the_end_of_some_causes(host: Host, reason: str) -> None:
    assert not host.is_corrected(f"Can't start JetStream: {reason}", BEFORE_THE_CHANGE)


@pytest.mark.parametrize("path", ["storage/jetstream", f"storage/jetstream/{SYSTEM}/_js_/_meta_"])
def test_a_directory_that_still_cannot_be_written_keeps_the_line(host: Host, path: str) -> None:
    (host.directory / path).chmod(0o500)
    assert not host.is_corrected(DENIED, BEFORE_THE_CHANGE)
    (host.directory / path).chmod(0o700)
    assert host.is_corrected(DENIED, BEFORE_THE_CHANGE)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
@pytest.mark.parametrize("path", ["storage", f"storage/jetstream/{SYSTEM}"])
def test_a_directory_that_still_belongs_to_root_keeps_the_line(host: Host, path: str) -> None:
    for given in (host.directory / path, *(host.directory / path).rglob("*")):
        os.chown(given, 0, 0)
    assert not host.is_corrected(DENIED, BEFORE_THE_CHANGE)


def test_a_running_server_is_judged_by_its_first_complaint_and_the_file_that_it_names(host: Host) -> None:
    file = host.meta / "snapshots" / "snap.1.9"
    text = f"RAFT [x] open {file.relative_to(host.directory)}: permission denied"
    first_at = time.time() + BEFORE_THE_CHANGE
    last_at = time.time() + AFTER_THE_CHANGE
    complaining = log("node1", LogEvent(LogKind.STORE, "permission", "", 2, 2, first_at, last_at, text, "log:1"))
    assert host.corrections().mark(complaining).events[0].is_corrected
    file.chmod(0o400)
    assert not host.corrections().mark(complaining).events[0].is_corrected


def test_a_damaged_state_that_was_moved_aside_is_corrected(host: Host) -> None:
    host.meta.rename(host.directory / "aside")
    assert host.is_corrected(CORRUPT, BEFORE_THE_CHANGE)


def test_a_port_on_which_nothing_listens_is_free_again(host: Host) -> None:
    assert host.is_corrected(TAKEN, AFTER_THE_CHANGE, frozenset({22}))
    assert not host.is_corrected(TAKEN, AFTER_THE_CHANGE, frozenset({22, 8443}))
    assert not host.is_corrected(TAKEN, AFTER_THE_CHANGE, frozenset())


def test_a_log_of_another_time_zone_does_not_make_files_look_new(host: Host) -> None:
    written_at = time.time() + 60
    fatal = FatalLine(fatal_reason(CORRUPT), CORRUPT, "log:1", written_at - 5 * 3600)
    path = str(host.directory / "nats.log")
    history = History(written_at=written_at)
    misread = replace(log("node1"), path=path, fatal=fatal, last_at=fatal.at, history=history)
    assert host.corrections().mark(misread).fatal == fatal


@pytest.mark.parametrize(
    ("answer", "changed_at"),
    [(b"1795645394 2026-11-25 22:23:14.250000000 +0000", 1795645394.25), (b"1795645394", 1795645394.0), (b"", None)],
    ids=["GNU", "BSD", "no stat"],
)
def test_a_remote_host_tells_when_a_path_changed(answer: bytes, changed_at: float | None) -> None:
    facts = HostFacts()
    add_answers(facts, (Query("M", "/store"),), answer + b"\n")
    assert facts.changed == {"/store": changed_at}
