"""The journal: readable after any accident, private, and free of secrets."""

from __future__ import annotations

import hashlib
import json
import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.repairs.history import choose_steps_to_undo, folders_of, history, remote_folders_of
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.journal import Journal, JournalEntry, default_directory, open_journal
from symphony_doctor.common.errors import InputError, JournalError, LeakError, UsageError
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import SshHost


def entry(step: str, phase: str, **more: object) -> JournalEntry:
    return JournalEntry(journals.now(), step, phase, "config.set", "a title", "a file", "CF008-1", {"key": "a"}, **more)  # type: ignore[arg-type]


@pytest.fixture
def journal(tmp_path: Path) -> Journal:
    made = Journal(tmp_path / "state" / "symphony-doctor", Secrets(os.urandom(32)).leaks)
    made.prepare()
    return made


def test_only_its_owner_reads_it(journal: Journal) -> None:
    journal.append(entry("p-1", journals.PLANNED))
    assert journal.path.stat().st_mode & 0o777 == 0o600
    assert journal.directory.stat().st_mode & 0o777 == 0o700


def test_half_a_line_costs_that_line_alone(journal: Journal) -> None:
    journal.append(entry("p-1", journals.PLANNED))
    whole = journal.path.read_bytes()
    for cut in (1, 20, len(whole) - 1):
        journal.path.write_bytes(whole + whole[:cut])
        journal.append(entry("p-1", journals.BEGAN))
        assert [each.phase for each in journal.entries()][::2][:1] == [journals.PLANNED]
        assert journal.entries()[-1].phase == journals.BEGAN
        json.loads(journal.path.read_text().splitlines()[-1])


def test_a_secret_never_gets_in(tmp_path: Path) -> None:
    secrets = Secrets(os.urandom(32))
    seed = create_seed(NkeyKind.ACCOUNT)
    secrets.fingerprint(seed)
    journal = Journal(tmp_path, secrets.leaks)
    with pytest.raises(LeakError):
        journal.append(entry("p-1", journals.BEGAN, before={"value": seed}))
    with pytest.raises(LeakError):
        journal.keep(f"x {seed}".encode())
    assert not journal.path.exists()


def test_a_journal_that_cannot_be_written_says_where(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(UsageError, match="file"):
        Journal(tmp_path / "file" / "journal", lambda _: ()).prepare()
    with pytest.raises(JournalError, match=r"not/there/journal\.jsonl: no such file"):
        Journal(tmp_path / "not" / "there", lambda _: ()).append(entry("p-1", journals.BEGAN))


def test_the_state_directory_is_the_users() -> None:
    assert default_directory({"XDG_STATE_HOME": "/x"}) == Path("/x/symphony-doctor")
    assert default_directory({"HOME": "/h"}) == Path("/h/.local/state/symphony-doctor")
    assert default_directory({"HOME": "/h", "XDG_STATE_HOME": "relative"}) == Path("/h/.local/state/symphony-doctor")


def test_history_says_what_was_interrupted_and_what_can_be_undone(journal: Journal, tmp_path: Path) -> None:
    path = tmp_path / "nats.config"
    path.write_text("new")
    digests = {"file": str(path), "digest": "1" * 64, "new_digest": hashlib.sha256(b"new").hexdigest()}
    for step, phases in {
        "p-1": [journals.PLANNED, journals.BEGAN, journals.DONE],
        "p-2": [journals.PLANNED, journals.BEGAN],
        "p-3": [journals.PLANNED, journals.REFUSED],
        "p-4": [journals.PLANNED, journals.BEGAN, journals.DONE, journals.UNDONE],
    }.items():
        for phase in phases:
            journal.append(entry(step, phase, before=digests if phase == journals.BEGAN else {}))
    past = history(journal.entries())
    assert [each.state for each in past] == [
        "done", f"interrupted: {path} is the complete new file", "refused", "undone",
    ]  # fmt: skip
    for wanted, steps in ((None, ["p-2", "p-1"]), ("p", ["p-2", "p-1"]), ("p-1", ["p-1"])):
        assert [each.last.step for each in choose_steps_to_undo(past, wanted, frozenset())] == steps
    for wrong in ("p-3", "p-4", "p-9"):
        with pytest.raises(UsageError):
            choose_steps_to_undo(past, wrong, frozenset())
    with pytest.raises(UsageError):
        choose_steps_to_undo(past, None, frozenset({"config.set"}))


def test_files_of_another_host_are_put_back_as_they_were_reached() -> None:
    before = {"files": {"ssh://a@h:22/opt/x/accounts/A.jwt": None, "/opt/y/A.jwt": None}, "sudo": ["ssh://a@h:22"]}
    began = entry("p-1", journals.BEGAN, before=before)
    assert folders_of(began) == (Path("/opt/y"),)
    assert remote_folders_of(began) == (NodeDirectory(Path("/opt/x/accounts"), host=SshHost("h", "a", 22, sudo=True)),)
    (there,) = remote_folders_of(replace(began, before={**before, "sudo": []}))
    assert there.host == SshHost("h", "a", 22)


def test_a_secret_in_a_title_is_masked_and_in_what_an_undoing_needs_it_stops_the_step(tmp_path: Path) -> None:
    secrets = Secrets(os.urandom(32))
    mark = secrets.fingerprint("Tr0ub4dor&3")
    journal = open_journal(tmp_path, secrets)
    said = replace(entry("p-1", journals.PLANNED), title="in /opt/Tr0ub4dor&3/nats.config")
    journal.append(said)
    assert journal.entries()[0].title == f"in /opt/{mark}/nats.config"
    with pytest.raises(LeakError):
        journal.append(replace(said, phase=journals.BEGAN))
    assert len(journal.entries()) == 1


def test_each_line_names_its_version(journal: Journal) -> None:
    journal.append(entry("p-1", journals.PLANNED), entry("p-1", journals.BEGAN))
    assert [json.loads(line)["version"] for line in journal.path.read_text().splitlines()] == [journals.VERSION] * 2


def test_a_line_of_a_newer_version_is_not_skipped_like_a_torn_one(journal: Journal) -> None:
    journal.append(entry("p-1", journals.DONE))
    journal.path.write_text(journal.path.read_text() + json.dumps({"version": journals.VERSION + 1}) + "\n")
    with pytest.raises(InputError, match="is from a newer symphony-doctor"):
        journal.entries()
