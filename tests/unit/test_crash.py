"""A crash of the doctor: a message with a path, a log without secrets, and a traceback with --debug."""

from __future__ import annotations

import stat
from collections.abc import Callable, Iterator
from pathlib import Path

import click
import pytest

from symphony_doctor.cli import main
from symphony_doctor.common.errors import InputError
from symphony_doctor.diagnosis.engine.run import run as run_checks
from symphony_doctor.formats.nats.config import parse
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Finding, Gap
from symphony_doctor.workflows.diagnose import new_secrets

from .engine.builder import CLUSTER, check

LONG = "hunter2-Zq9fXw31LmT8"
WORD = "orange"
SEED = "SUAIBDPBAUTWCWBKIO6XHQNINK5FWJW4OHLXC3HQ2KFE4PEJUA44CNHTC4"


def crash(monkeypatch: pytest.MonkeyPatch, work: Callable[[], object], *options: str) -> int:
    """Let ``symphony-doctor checks`` do this work."""

    @click.command(context_settings={"ignore_unknown_options": True})
    @click.argument("words", nargs=-1)
    def command(words: tuple[str, ...]) -> None:
        work()

    monkeypatch.setattr("symphony_doctor.cli.commands.checks.command", command)
    return main.run([*options, "checks", "--node", "/srv/acme", "--login=alice:pw"])


@pytest.fixture
def home(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    monkeypatch.delenv("SYMPHONY_DOCTOR_DEBUG", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


def logs(home: Path) -> list[Path]:
    return sorted(home.rglob("crash-*.log"))


def missing_key() -> None:
    secrets = new_secrets()
    secrets.fingerprint(LONG)
    secrets.fingerprint(WORD)
    dict[str, int]()["server_id"]


def test_the_message_names_the_place_and_the_log(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert crash(monkeypatch, missing_key) == main.FAILED

    (log,) = logs(home)
    out, err = capsys.readouterr()
    assert out == ""
    assert "internal error: KeyError in missing_key (test_crash.py, line " in err
    assert str(log) in err
    assert "Traceback" not in err
    text = log.read_text()
    assert "Command: symphony-doctor checks --node --login\n" in text
    assert "in missing_key\n" in text
    assert "KeyError: 'server_id'\n" in text
    assert (stat.S_IMODE(log.stat().st_mode), stat.S_IMODE(log.parent.stat().st_mode)) == (0o600, 0o700)


@pytest.mark.parametrize("by_variable", [False, True])
def test_debug_shows_the_traceback(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], *, by_variable: bool
) -> None:
    if by_variable:
        monkeypatch.setenv("SYMPHONY_DOCTOR_DEBUG", "1")

    assert crash(monkeypatch, missing_key, *([] if by_variable else ["--debug"])) == main.FAILED

    out, err = capsys.readouterr()
    assert out == ""
    assert "Traceback (most recent call last):" in err
    assert "KeyError: 'server_id'" in err


def refuse() -> None:
    raise InputError("Cannot read x")


def test_an_expected_error_has_a_traceback_with_debug_alone_and_no_log(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert crash(monkeypatch, refuse) == InputError.exit_code
    assert "Traceback" not in capsys.readouterr().err
    assert crash(monkeypatch, refuse, "--debug") == InputError.exit_code
    assert "in refuse\n" in capsys.readouterr().err
    assert logs(home) == []


def raising(error: Callable[[str], BaseException], secret: str) -> Callable[[], None]:
    def work() -> None:
        new_secrets().fingerprint(secret)
        raise error(secret)

    return work


def unread(secret: str) -> Callable[[], None]:
    """Return work that fails at a value which no registry has yet."""
    return lambda: print(int(secret))  # noqa: T201 - it is not reached


def chained(secret: str) -> BaseException:
    error = RuntimeError("later")
    error.__cause__ = ValueError(f"bad value {secret}")
    return error


def grouped(secret: str) -> BaseException:
    return ExceptionGroup("several", [KeyError(secret), ValueError(secret)])


@pytest.mark.parametrize("secret", [LONG, WORD, SEED, "it's", 'a"b', "a b c", "päss\\wörd", "%41%42-x"])
@pytest.mark.parametrize(
    "work",
    [
        lambda secret: raising(KeyError, secret),
        lambda secret: raising(RuntimeError, secret),
        lambda secret: raising(lambda value: ValueError(f"cannot use {value} here"), secret),
        lambda secret: raising(lambda value: ValueError(f"cannot use {value!r}"), secret),
        lambda secret: raising(lambda value: OSError(5, "failed", value), secret),
        lambda secret: raising(chained, secret),
        lambda secret: raising(grouped, secret),
        unread,
    ],
)
def test_no_secret_is_in_the_log_or_the_traceback(
    work: Callable[[str], Callable[[], None]],
    secret: str,
    home: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert crash(monkeypatch, work(secret), "--debug") == main.FAILED

    (log,) = logs(home)
    for text in (log.read_text(), capsys.readouterr().err):
        assert secret not in text
        assert repr(secret)[1:-1] not in text
        assert "Traceback" in text


def test_the_same_crash_has_one_log(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(3):
        crash(monkeypatch, missing_key)
    assert len(logs(home)) == 1


@pytest.mark.parametrize("file", ["nats.config", "symphony.config"])
def test_nothing_is_written_in_the_directory_of_a_node(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], file: str
) -> None:
    (home / file).touch()

    assert crash(monkeypatch, missing_key) == main.FAILED

    assert list(home.iterdir()) == [home / file]
    assert "symphony-doctor --debug" in capsys.readouterr().err


def test_a_log_that_cannot_be_written_is_not_named(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (home / ".local").write_text("a file")

    assert crash(monkeypatch, missing_key) == main.FAILED
    assert "crash log" not in capsys.readouterr().err


def test_debug_shows_the_traceback_of_a_check_that_crashes(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        yield from ()
        parse(b"a: 1", "x", read_include=None, environment=None)  # type: ignore[arg-type]
        raise ValueError(LONG)

    def work() -> None:
        new_secrets().fingerprint(LONG)
        run_checks([check("XY001", function)], CLUSTER)

    assert crash(monkeypatch, work) == 0
    assert "Traceback" not in capsys.readouterr().err
    assert crash(monkeypatch, work, "--debug") == 0
    err = capsys.readouterr().err
    assert "in function\n" in err
    assert LONG not in err
