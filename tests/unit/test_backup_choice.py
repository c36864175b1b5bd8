"""Which backup is listed, opened, kept and offered, without a server."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from symphony_doctor.cli.commands.backup import command
from symphony_doctor.formats.backup_manifest import MANIFEST, Omission
from tests.support.made_backups import saved_stream, write_backup

OMITTED = (Omission("B", "", "no credentials"),)


def backup(*words: object) -> Result:
    return CliRunner().invoke(command, [*map(str, words)], standalone_mode=False)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (write_backup(tmp_path, "2020-03-01T02:00:07").folder / MANIFEST).write_text("{")
    write_backup(tmp_path, "2020-03-02T02:00:07", saved_stream("S", 5), saved_stream("S", 2, account="B"))
    write_backup(tmp_path, "2020-03-03T02:00:07.5", saved_stream("OTHER", 1))
    write_backup(tmp_path, "2020-03-04T02:00:07", saved_stream("S", 1_000_000_000), missing=OMITTED)
    (tmp_path / "20200305T020007Z.partial").mkdir()
    return tmp_path


def test_the_list_has_every_folder_with_its_state_and_count(directory: Path) -> None:
    def rows(*words: str) -> list[tuple[str, int | None]]:
        found = json.loads(backup("list", directory, "--json", *words).output)["backups"]
        return [(each["state"], each["messages"]) for each in found]

    middle = [("complete", 7), ("complete", 0), ("incomplete", 1_000_000_000)]
    assert rows("--stream", "S") == [("damaged", None), *middle, ("unfinished", None)]
    assert rows("--account", "bob")[1] == rows("--account", "B")[1] == ("complete", 2)
    (directory / "20200302T020007Z/B/S/archive").unlink()
    assert (rows()[1], rows("--account", "alice")[1]) == (("damaged", 7), ("complete", 5))


def test_the_table_fits_the_screen_and_tells_absent_from_empty(directory: Path) -> None:
    table = backup("list", directory, "--stream", "S").output.splitlines()[:6]
    assert table[3].split() == ["20200303T020007Z", "complete", "-", "-", "-"]
    assert max(map(len, table)) < 80
    assert backup("list", directory, "--stream", "NONE").return_value == 1


@pytest.mark.parametrize(
    ("at", "day"),
    [
        ("2020-03-03", 3),
        ("2020-03-03 02:00", 3),
        ("2020-03-03T02:00:06", 2),
        ("2020-03-03T02:30+01:00", 2),
        ("20200303T020007Z", 3),
        ("2020-03-04", 3),
        ("20200304T020007Z.incomplete", 4),
        ("2020-03-04T02:00:07.250000+00:00", 4),
        ("2020-03-03 02:00:07 UTC", 3),
        ("20200302", 2),
        ("2d", 3),
        ("1h30m", 3),
        ("yesterday", 3),
    ],
)
def test_at_chooses_the_last_backup_up_to_a_time(directory: Path, at: str, day: int) -> None:
    for verb in ("inspect", "verify"):
        assert json.loads(backup(verb, directory, "--at", at, "--json").output)["started_at"][:10] == f"2020-03-0{day}"


@pytest.mark.parametrize(
    ("at", "message"),
    [
        ("2020-03-01", "is damaged"),
        ("2020-02-01", "no complete backup up to 2020-02-01 23:59:59 UTC"),
        ("20200305T020007Z", "unfinished"),
        *((each, "not a valid time") for each in ("soon", "", "2020", "0d", "99999999999d")),
    ],
)
def test_at_takes_no_other_backup_in_place_of_the_chosen_one(directory: Path, at: str, message: str) -> None:
    assert message in str(backup("inspect", directory, "--at", at).exception)
