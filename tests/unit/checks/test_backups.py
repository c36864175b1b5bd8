"""BK001 on real backup directories, and the remedy that restores lost streams."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Finding, Seen
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats import backup_manifest as manifests
from symphony_doctor.model.cluster import NO_BACKUPS
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.output.reports import FORMATS
from symphony_doctor.output.reports.prometheus import to_prometheus
from symphony_doctor.sources.backup_directory import collect
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.testing import healthy, installed_checks, judge, rebuilt
from symphony_doctor.testing.parts import NOW, SYMPHONY, SYSTEM
from tests.support.made_backups import saved_stream, write_backup

BUCKET = "KV_symphony_roles"
OTHER = "A" + "Z" * 55
METRIC = "symphony_doctor_backup_timestamp_seconds"


def save(
    directory: Path,
    hours_ago: float,
    suffix: str = "",
    *,
    system: str = SYSTEM,
    streams: tuple[str, ...] = (),
    names: tuple[str, str] = ("symphony", "other"),
) -> Path:
    """Write the folder of a backup, with streams of the Symphony account. ``names`` are those of its accounts."""
    at = datetime.fromtimestamp(NOW - hours_ago * 3600, UTC)
    folder = directory / f"{at:%Y%m%dT%H%M%SZ}{suffix}"
    folder.mkdir()
    manifest = manifests.BackupManifest(
        started_at=at,
        finished_at=at,
        system_account=system,
        accounts=tuple(map(manifests.SavedAccount, (SYMPHONY, OTHER), names)),
        streams=tuple(
            manifests.SavedStream(SYMPHONY, name, {"name": name}, 0, 0, 0, 0, at, "snapshot", "", (), *files(name))
            for name in streams
        ),
        missing=(manifests.Omission(OTHER, "", "no credentials"),) if suffix == manifests.INCOMPLETE else (),
    )
    if suffix != manifests.PARTIAL:
        content = manifests.write_manifest(manifest)
        (folder / manifests.MANIFEST).write_bytes(content)
        (folder / manifests.CHECKSUM).write_bytes(manifests.checksum_of(content))
    return folder


def files(stream: str) -> tuple[manifests.SavedFile, manifests.SavedFile]:
    return manifests.SavedFile(f"{stream}/backup.json", 1, "0" * 64), manifests.SavedFile(f"{stream}/s2", 1, "0" * 64)


def with_backups(directory: Path, cluster: Cluster | None = None) -> Cluster:
    return replace(cluster or healthy(), backups=asyncio.run(collect(directory, Deadline.after(300))).backups)


def titles(directory: Path) -> list[str]:
    outcome = judge("BK001", with_backups(directory))
    assert outcome.result.status in {CheckStatus.PASSED, CheckStatus.FAILED}, outcome.result
    return [each.title.replace(str(directory), "DIR") for each in outcome.findings]


def metric(cluster: Cluster) -> list[float]:
    lines = to_prometheus(diagnose((), cluster)).splitlines()
    return [float(line.split()[-1]) for line in lines if line.startswith(METRIC)]


def test_bk001_absent(tmp_path: Path) -> None:
    """The newest of two backups is from last night."""
    save(tmp_path, 100)
    save(tmp_path, 10)
    assert (titles(tmp_path), metric(with_backups(tmp_path))) == ([], [NOW - 36000])


@pytest.mark.parametrize(("hours", "words"), [(37, "37 hours"), (100, "4 days")])
def test_bk001_fault_too_old(tmp_path: Path, hours: int, words: str) -> None:
    """Later attempts were interrupted or lack streams, so they do not count."""
    save(tmp_path, hours)
    save(tmp_path, 2, manifests.INCOMPLETE)
    save(tmp_path, 1, manifests.PARTIAL)
    assert titles(tmp_path) == [f"The newest complete backup is {words} old; expected at most 36 hours"]
    assert metric(with_backups(tmp_path)) == [NOW - hours * 3600]


def test_bk001_fault_no_complete_backup(tmp_path: Path) -> None:
    """The directory is missing, empty, or has only an interrupted backup."""
    assert titles(tmp_path / "unmounted") == ["Backup directory DIR does not exist"]
    assert titles(tmp_path) == ["DIR has no backup"]
    save(tmp_path, 1, manifests.PARTIAL)
    assert (titles(tmp_path), metric(with_backups(tmp_path))) == (["No backup in DIR was completed"], [0])


def test_bk001_fault_another_cluster(tmp_path: Path) -> None:
    """A new backup of another cluster does not protect this one."""
    save(tmp_path, 1, system=OTHER)
    assert titles(tmp_path) == ["The backups in DIR belong to another cluster"]
    save(tmp_path, 50)
    (title,) = titles(tmp_path)
    assert " 50 hours old" in title
    assert "at most 36 hours" in title


def test_bk001_fault_damaged_manifest(tmp_path: Path) -> None:
    """A restore refuses the directory, although the backup before is new enough."""
    save(tmp_path, 20)
    (save(tmp_path, 1) / manifests.MANIFEST).write_text("{")
    assert titles(tmp_path) == ["The newest backup in DIR cannot be used"]


def test_bk001_fault_time_in_the_future(tmp_path: Path) -> None:
    """A backup that was saved with a wrong clock would hide that no later one is saved."""
    save(tmp_path, -1000)
    assert titles(tmp_path) == ["The newest backup in DIR has a time in the future"]


def test_bk001_near_miss_the_next_backup_is_running(tmp_path: Path) -> None:
    """The newest backup is just new enough. An older damaged one and other files do not matter."""
    (save(tmp_path, 60) / manifests.CHECKSUM).unlink()
    save(tmp_path, 35.9)
    save(tmp_path, 0.1, manifests.PARTIAL)
    (tmp_path / "lost+found").mkdir()
    assert titles(tmp_path) == []


def test_a_directory_that_cannot_be_listed_is_not_empty(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    cluster = with_backups(tmp_path / "file")
    assert (judge("BK001", cluster).result.unproven, metric(cluster)) == (True, [])


def test_without_a_backup_directory_the_screen_is_that_without_the_check() -> None:
    cluster = replace(healthy(), backups=NO_BACKUPS)
    reports = [diagnose([each for each in installed_checks() if each.code != code], cluster) for code in ("", "BK001")]
    screens = {FORMATS["terminal"](each, verbosity=0, width=80, color=False) for each in reports}
    assert (len(screens), reports[0].is_healthy, metric(cluster)) == (1, True, [])


def without_bucket() -> Cluster:
    """Return a cluster that has lost a system bucket. A user's mirror shows that it existed."""

    def is_kept(stream) -> bool:
        return stream.config.name != BUCKET or stream.config.mirror is not None

    def lose(streams: object) -> object:
        assert isinstance(streams, Seen)
        return replace(streams, value=tuple(filter(is_kept, streams.value)))

    cluster = healthy()
    streams = tuple(filter(is_kept, cluster.streams))
    return replace(
        rebuilt(cluster, (replace(each, streams=lose(each.streams)) for each in cluster.nodes)), streams=streams
    )


def lost_bucket(cluster: Cluster) -> Finding:
    (found,) = diagnose([each for each in installed_checks() if each.code == "JS005"], cluster).findings
    return found.finding


def test_a_lost_stream_is_restored_from_the_newest_backup_that_has_it(tmp_path: Path) -> None:
    save(tmp_path, 50, streams=(BUCKET,))
    folder = save(tmp_path, 26, streams=(BUCKET,))
    save(tmp_path, 2)
    restore, restart = lost_bucket(with_backups(tmp_path, without_bucket())).remedies
    assert [" ".join(each.arguments) for each in restore.commands] == [
        f"symphony-doctor backup restore {folder} --account symphony --stream {BUCKET}"
    ]
    assert restart.title.startswith("Restart Symphony")


def test_a_remedy_takes_an_incomplete_backup_and_passes_over_an_emptied_stream(tmp_path: Path) -> None:
    def streams(messages: int) -> list[manifests.SavedStream]:
        return [saved_stream("PURGED", messages, 9), saved_stream("QUEUE", messages, 9, retention="workqueue")]

    write_backup(tmp_path, "2020-03-01", *streams(5))
    newer = write_backup(tmp_path, "2020-03-02", *streams(9), missing=(manifests.Omission("B", "", "expired"),))
    newest = write_backup(tmp_path, "2020-03-03", *streams(0))
    assert [Path(each.folder) for each in with_backups(tmp_path).backups.get().streams] == [newer.folder, newest.folder]


def test_an_account_whose_name_is_not_unique_is_named_by_its_key(tmp_path: Path) -> None:
    save(tmp_path, 2, streams=(BUCKET,), names=("twin", "twin"))
    (command,) = lost_bucket(with_backups(tmp_path, without_bucket())).remedies[0].commands
    assert command.arguments[4:6] == ("--account", SYMPHONY)


def test_without_a_known_backup_the_restore_is_not_the_first_remedy(tmp_path: Path) -> None:
    save(tmp_path, 2)
    for cluster in (with_backups(tmp_path, without_bucket()), replace(without_bucket(), backups=NO_BACKUPS)):
        _, restore = lost_bucket(cluster).remedies
        assert "backup, if you have one" in restore.title
        assert restore.commands[0].arguments[1:4] == ("backup", "restore", "DIR")
