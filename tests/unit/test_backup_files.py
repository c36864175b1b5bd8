"""Manifests, backup directories, archives and the identity, without a server."""

from __future__ import annotations

import io
import json
import shutil
import tarfile
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pyrage
import pytest
from msgspec.structs import replace

from symphony_doctor.changes.backup import folder as folders
from symphony_doctor.changes.backup.digests import damaged_files
from symphony_doctor.changes.backup.identity import Encryption, decrypt_identity, encrypt_identity
from symphony_doctor.changes.backup.save import run as saving
from symphony_doctor.changes.backup.stream_copy import write_file
from symphony_doctor.common.errors import InputError
from symphony_doctor.formats import backup_manifest
from symphony_doctor.formats.backup_manifest import BadBackupError, SavedIdentity, is_safe_path, safe_name
from symphony_doctor.formats.nats.stream_archive import ENTRIES, S2_HEAD, TAR, Archive, chunks_of, flaw_of
from symphony_doctor.output.reports.stream_progress import StreamWorkProgress
from symphony_doctor.sources.backups import Backup, open_backup
from tests.support.program import call
from tests.surface import RELEASED

SAMPLE = RELEASED / "backup-1"
NOW = datetime(2030, 1, 1, tzinfo=UTC)


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    return Path(shutil.copytree(SAMPLE, tmp_path / "20260101T000000Z"))


def edit(folder: Path, change: Callable[[dict[str, Any]], object]) -> None:
    """Change a manifest, and give it a matching checksum."""
    document = json.loads((folder / "manifest.json").read_bytes())
    change(document)
    content = json.dumps(document).encode()
    (folder / "manifest.json").write_bytes(content)
    (folder / "manifest.sha256").write_bytes(backup_manifest.checksum_of(content))


def test_the_sample_of_each_format_is_read() -> None:
    assert (RELEASED / f"backup-{backup_manifest.FORMAT}").is_dir()
    backup = open_backup(SAMPLE)
    assert damaged_files(backup) == {}
    orders, sessions = backup.manifest.streams[-2:]
    assert (orders.name, orders.last_seq, orders.consumers[0].acknowledged) == ("orders", 5, 1)
    with backup.open(sessions.files[1]) as archive:
        assert [each.data for each in Archive(archive).entries() if each.sequence] == [b"0", b"1", b"2", b"3", b"4"]
    shown = call("backup", "inspect", SAMPLE)
    assert (shown.returncode, shown.stdout.splitlines()[-1]) == (0, "The backup is complete.")
    assert max(len(line) for line in shown.stdout.splitlines() if str(SAMPLE) not in line) < 80


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda it: it.update(format=2, streams="new"), "Upgrade"),
        (lambda it: it.update(kind="bundle"), "not the manifest"),
        (lambda it: it["streams"][-1]["archive"].update(path="../../etc/passwd"), "plain relative path"),
        (lambda it: it["accounts"][0]["jwt"].update(path="/etc/passwd"), "plain relative path"),
        (lambda it: it["nodes"][0]["files"][0].update(member="nodes/../../x"), "plain relative path"),
        (lambda it: it["streams"][-1].update(name="a.>"), "not a valid name"),
        (lambda it: it["streams"][-1].update(name="other"), "another stream"),
        (lambda it: it["streams"][-1].update(archive=None), "does not list the files"),
        (lambda it: it["streams"].append(it["streams"][0]), "twice"),
        (lambda it: it.update(accounts=[]), "does not list the account"),
    ],
)
def test_an_invalid_manifest_is_refused(copy: Path, change: Callable[[dict[str, Any]], object], message: str) -> None:
    edit(copy, change)
    with pytest.raises(BadBackupError, match=message):
        open_backup(copy)


def test_an_older_backup_does_not_stand_in_for_a_damaged_one(copy: Path) -> None:
    newer = Path(shutil.copytree(copy, copy.with_name(f"{copy.name}-2")))
    manifest = newer / "manifest.json"
    manifest.write_text(manifest.read_text().replace('"last_seq": 5', '"last_seq": 6'))
    with pytest.raises(BadBackupError, match="does not match"):
        open_backup(copy.parent)
    assert [each.folder for each in folders.latest_backups(copy.parent)] == [copy]


def test_a_renamed_incomplete_backup_is_not_whole(copy: Path) -> None:
    edit(copy, lambda it: it.update(missing=[{"account": "A", "stream": "", "reason": "no"}]))
    with pytest.raises(BadBackupError, match="no complete backup"):
        open_backup(copy.parent)
    assert call("backup", "verify", copy).returncode == 1


def test_verify_names_each_damaged_file(copy: Path, tmp_path: Path) -> None:
    changed, cut, gone, linked = (
        copy / each.files[1].path for each in open_backup(copy).manifest.streams if each.files
    )
    changed.write_bytes(bytes(changed.stat().st_size))
    cut.write_bytes(cut.read_bytes()[:-1])
    gone.unlink()
    linked.parent.symlink_to(linked.parent.rename(tmp_path / "outside"))
    wanted = [changed, cut, gone, linked.with_name("backup.json"), linked]
    done = call("backup", "verify", copy, "--json")
    assert done.returncode == 1
    assert [copy / each["path"] for each in json.loads(done.stdout)["damaged"]] == wanted


def test_names_become_distinct_plain_paths() -> None:
    names = ("..", "../x", "/", "-rf", "a b", "a_b", "a\nb", "\udc80", "x" * 255, "x" * 254, "")
    paths = {safe_name(each) for each in names}
    assert len(paths) == len(names)
    assert all(is_safe_path(each) and "/" not in each for each in paths)


def _tar(name: str) -> bytes:
    """Return a snapshot with one file, which ends as the server's does."""
    member = tarfile.TarInfo(name)
    member.size = 4
    return S2_HEAD + chunks_of(member.tobuf() + b"text".ljust(512, b"\0")) + chunks_of(bytes(1024))


def test_a_snapshot_that_ended_early_is_recognized() -> None:
    whole = _tar("msgs/1.blk")
    assert flaw_of(io.BytesIO(whole), TAR) == ""
    assert flaw_of(io.BytesIO(_tar("errors.txt")), TAR) == "text"
    assert "cut off" in flaw_of(io.BytesIO(whole.removesuffix(chunks_of(bytes(1024)))), TAR)
    assert "cut off" in flaw_of(io.BytesIO(whole[:-1]), ENTRIES)


@pytest.mark.parametrize("has_recipient", [True, pytest.param(False, marks=pytest.mark.thorough)])
def test_the_identity_needs_its_secret(copy: Path, *, has_recipient: bool) -> None:
    key = pyrage.x25519.Identity.generate()
    other = pyrage.x25519.Identity.generate()
    encryption = Encryption((str(key.to_public()),)) if has_recipient else Encryption(passphrase=str(key))
    manifest = open_backup(copy).manifest
    files = {each.member: b"a seed" for each in manifest.nodes[0].files}
    file = write_file(copy, "identity.age", encrypt_identity(files, encryption))
    backup = Backup(copy, replace(manifest, identity=SavedIdentity(file, encryption.recipients)))
    assert b"a seed" not in backup.read(file)
    assert decrypt_identity(backup, str(key)) == files
    with pytest.raises(InputError, match="wrong"):
        decrypt_identity(backup, str(other))
    with pytest.raises(InputError) as refusal:
        Encryption((str(key),))
    assert str(key) not in str(refusal.value)


def test_a_reserve_of_the_disk_is_not_usable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=2000, free=130))
    assert saving.usable_space(tmp_path / "new" / "directory") == 30


def test_linked_streams_do_not_count_for_the_estimate() -> None:
    now = 0.0
    gigabyte = 2**30
    progress = StreamWorkProgress(2, 104 * gigabyte, lambda: now)
    progress.end("linked", 100 * gigabyte)
    progress.advance("copied", gigabyte, 4 * gigabyte)
    now = 10.0
    assert progress.line() == "1 of 2 streams, 101 GB of 104 GB, about 30 s left"
