"""Which backups the keep options remove, and the warnings about the data that goes with them."""

import math
import random
import time
from datetime import datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.backup.folder import seal
from symphony_doctor.changes.backup.retention.losses import ExpectedStreams
from symphony_doctor.changes.backup.retention.policy import (
    BackupRetention,
    plan_removal,
    remove_backups,
    settle_removal,
)
from symphony_doctor.changes.backup.retention.text import removal_document, removal_plan_lines, removal_result_lines
from symphony_doctor.changes.backup.stream_copy import write_file
from symphony_doctor.formats.backup_manifest import Omission, SavedFile, SavedIdentity
from symphony_doctor.formats.nats.stream_archive import END, MAGIC, S2_HEAD, ArchiveEntry, chunks_of
from symphony_doctor.sources.backups import Backup
from tests.support.made_backups import saved_stream, write_backup

OMITTED = (Omission("B", "", "no credentials"),)
IDENTITY = SavedIdentity(SavedFile("identity.age", 0, "0" * 64))
DELETED = b"NATS/1.0\r\nKV-Operation: DEL\r\n\r\n"


@pytest.fixture
def directory(tmp_path):
    (tmp_path / "backups").mkdir()
    return tmp_path / "backups"


def day(number):
    return f"2020-03-{number:02}T12:00"


def days_in(directory):
    return sorted(int(folder.name[6:8]) for folder in directory.iterdir())


def save(directory, keep, new, expected=None):
    """Move a backup into the directory as ``backup save`` would. Return the plan and the result of the removal."""
    expected = expected or new.manifest
    expected_streams = ExpectedStreams({stream.key: stream.messages for stream in expected.streams})
    planned = plan_removal(directory, keep, expected, expected_streams)
    done = settle_removal(planned, keep, Backup(new.folder.rename(directory / new.folder.name), new.manifest))
    remove_backups(directory, done.folders)
    return planned, done


def with_bucket(directory, number, keys, deleted=(), age=0, **config):
    """Write a backup with a real archive of one bucket."""
    writes = [*((key, b"") for key in keys), *((key, DELETED) for key in deleted)]
    at = time.time_ns() - age * 10**9
    entries = [ArchiveEntry(b"$KV.cfg.%d" % key, at, n, headers, b"") for n, (key, headers) in enumerate(writes, 1)]
    backup = write_backup(directory, day(number), saved_stream("KV_cfg", len(writes), max_msgs_per_subject=1, **config))
    content = S2_HEAD + chunks_of(MAGIC + b"".join(entry.encode() for entry in entries) + END)
    stream = backup.manifest.streams[0]
    stream = replace(stream, archive=write_file(backup.folder, stream.archive.path, content))
    seal(backup.folder, manifest := replace(backup.manifest, streams=(stream,)))
    return Backup(backup.folder, manifest)


@pytest.mark.parametrize(
    ("rule", "kept"),
    [
        (BackupRetention(2), "ab"),
        (BackupRetention(daily=4), "acde"),
        (BackupRetention(weekly=3), "ace"),
        (BackupRetention(monthly=3), "adf"),
        (BackupRetention(monthly=4), "adfg"),
        (BackupRetention(monthly=math.inf), "adfg"),
        (BackupRetention(2, 1, 1, 2), "abd"),
    ],
)
def test_each_rule_keeps_the_last_backup_of_its_periods_that_have_one(rule, kept):
    """a and b are of a Monday. c and d are of one week, in two years."""
    days = ("2021-01-04T14", "2021-01-04T02", "2021-01-03", "2020-12-29", "2020-12-02", "2020-08-09", "2020-08-08")
    times = {Path(name): datetime.fromisoformat(day).astimezone() for name, day in zip("abcdefg", days, strict=True)}
    assert {each.name for each in rule.kept(times)} == {*kept}


@pytest.mark.parametrize(
    ("keep", "left"),
    [
        (BackupRetention(daily=math.inf), [1, 2, 3, 4, 5, 6]),
        (BackupRetention(14), [1, 2, 3, 4, 5, 6]),
        (BackupRetention(2), [2, 5, 6]),
        (BackupRetention(1), [6]),
    ],
)
def test_the_options_keep_incomplete_backups_too(tmp_path, directory, keep, left):
    for number in range(1, 7):
        save(directory, keep, write_backup(tmp_path, day(number), missing=OMITTED if 3 <= number <= 5 else ()))
    assert days_in(directory) == left


@pytest.mark.quick_cases(2)
@pytest.mark.parametrize("seed", range(8))
def test_incomplete_backups_displace_no_complete_one_and_the_plan_names_each_removal(tmp_path, directory, seed):
    draw = random.Random(seed)  # noqa: S311
    keep = BackupRetention(draw.randint(1, 3), draw.randint(0, 3), draw.randint(0, 2))
    (only_complete := tmp_path / "complete").mkdir()
    for number in range(1, 21):
        is_whole = draw.random() < 0.5
        new = write_backup(tmp_path, day(number), missing=() if is_whole else OMITTED)
        before = set(directory.iterdir())
        planned, _ = save(directory, keep, new, replace(new.manifest, missing=()))
        assert before - set(directory.iterdir()) <= set(planned.folders)
        assert set(range(max(1, number - keep.newest + 1), number + 1)) <= set(days_in(directory))
        if is_whole:
            save(only_complete, keep, write_backup(tmp_path, day(number)))
        assert set(days_in(only_complete)) <= set(days_in(directory))


def test_the_last_identity_and_the_backups_of_other_clusters_stay(tmp_path, directory):
    write_backup(directory, day(1), cluster="other")
    write_backup(directory, day(2), identity=IDENTITY)
    write_backup(directory, day(3), identity=IDENTITY)
    write_backup(directory, day(4), identity=IDENTITY, missing=OMITTED)
    write_backup(directory, day(5))
    save(directory, BackupRetention(1), write_backup(tmp_path, day(6)))
    assert days_in(directory) == [1, 3, 4, 6]


def test_the_plan_warns_of_a_stream_that_goes(tmp_path, directory):
    write_backup(directory, day(1), saved_stream("GONE", 3), saved_stream("STAYS", 3), missing=OMITTED)
    planned, done = save(directory, BackupRetention(1), write_backup(tmp_path, day(2), saved_stream("STAYS", 4)))
    plan = " ".join(" ".join(removal_plan_lines(BackupRetention(1), planned)).split())
    assert "To be removed: 20200301T120000Z.incomplete" in plan
    assert "The only saved copy of stream alice/GONE will be lost with 20200301T120000Z.incomplete" in plan
    assert removal_document(planned)["dropped_streams"] == removal_document(done)["dropped_streams"] == ["GONE"]


@pytest.mark.parametrize(
    ("keys", "deleted", "lost"),
    [
        pytest.param((), (), [10], id="purged"),
        pytest.param(range(4), range(4, 10), [6], id="deleted"),
        pytest.param(range(10, 30), (), [10], id="purged and filled again"),
        pytest.param(range(5), range(5, 10), [], id="half"),
        pytest.param(range(12), (), [], id="grown"),
    ],
)
def test_the_plan_warns_if_most_keys_go(tmp_path, directory, keys, deleted, lost):
    with_bucket(directory, 1, range(10))
    with_bucket(directory, 2, keys, deleted)
    planned, done = save(directory, BackupRetention(2), with_bucket(tmp_path, 3, keys, deleted))
    assert [loss.lost for loss in planned.losses] == [loss.lost for loss in done.losses] == lost
    assert ("of 10 keys of alice/KV_cfg" in " ".join(removal_plan_lines(BackupRetention(2), planned))) == bool(lost)
    assert days_in(directory) == [2, 3]


def test_keys_that_an_older_backup_keeps_are_no_loss(tmp_path, directory):
    with_bucket(directory, 1, range(11))
    with_bucket(directory, 2, range(10))
    planned, _ = save(directory, BackupRetention(1, monthly=2), with_bucket(tmp_path, 3, ()))
    assert (planned.losses, days_in(directory)) == ([], [1, 3])


def test_expired_keys_and_finished_jobs_are_no_loss(tmp_path, directory):
    with_bucket(directory, 1, range(10), age=100, max_age=60 * 10**9)
    write_backup(directory, day(2), saved_stream("JOBS", 100, retention="workqueue"))
    new = write_backup(tmp_path, day(3), saved_stream("KV_cfg", 0, 10), saved_stream("JOBS", 1, retention="workqueue"))
    planned, _ = save(directory, BackupRetention(1), new)
    assert (planned.losses, days_in(directory)) == ([], [3])


def test_large_streams_are_compared_by_their_counts(tmp_path, directory):
    write_backup(directory, day(1), saved_stream("ORDERS", 1000), saved_stream("KV_large", 10**6))
    new = write_backup(tmp_path, day(2), saved_stream("ORDERS", 10, 1010), saved_stream("KV_large", 5, 10**7))
    planned, _ = save(directory, BackupRetention(1), new)
    assert {(loss.noun, loss.lost) for loss in planned.losses} == {("message", 990), ("key", 10**6 - 5)}


def test_a_loss_that_the_plan_could_not_see_waits_for_the_next_plan(tmp_path, directory):
    with_bucket(directory, 1, range(10))
    planned, done = save(directory, BackupRetention(1), with_bucket(tmp_path, 2, (), range(10)))
    assert (planned.losses, days_in(directory)) == ([], [1, 2])
    assert "stays until the next run" in " ".join(removal_result_lines(done))
    planned, _ = save(directory, BackupRetention(1), with_bucket(tmp_path, 3, (), range(10)))
    assert ([loss.lost for loss in planned.losses], days_in(directory)) == ([10], [3])


def test_a_copy_whose_file_is_missing_does_not_count(tmp_path, directory):
    with_bucket(directory, 1, range(10))
    damaged = with_bucket(directory, 2, range(10))
    (damaged.folder / damaged.manifest.streams[0].archive.path).unlink()
    planned, _ = save(directory, BackupRetention(2), with_bucket(tmp_path, 3, ()))
    assert [loss.lost for loss in planned.losses] == [10]
