"""The temporary keys of a backup that gets a signal, and AC013."""

import asyncio
import signal
import subprocess
from contextlib import contextmanager

import pytest

from symphony_doctor.changes.jetstream.resolvers import UPDATE
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.lab import buckets
from tests.support.account_writer import held_claims
from tests.support.backups import PATIENCE, ask, save_words
from tests.support.diagnosing import Doctor
from tests.support.fixing import Repairer
from tests.support.program import PROGRAM
from tests.support.terminal import on_terminal

pytestmark = pytest.mark.cluster


def has_key(lab):
    return "symphony-doctor-temporary" in str(held_claims(lab, lab.keys.users[0].key))


@contextmanager
def frozen_backup(lab, tmp_path, journal=None):
    """Yield a backup that is stopped just after it has added its key. By default, it has a journal of its own."""
    journal = journal or tmp_path / "other"
    words = save_words(lab, tmp_path / "backups", "--temporary-keys", "--yes", "--journal", str(journal))

    async def begin():
        async with lab.client("alice") as client:
            await ask(client, "STREAM.CREATE.large", {"name": "large", "num_replicas": len(lab.nodes)})
            for _ in range(20):
                await buckets.put(client, "large", bytes(500_000), within=PATIENCE)
        async with lab.system_client() as system:
            pushes = await system.subscribe(UPDATE)
            await system.flush()
            process = subprocess.Popen([PROGRAM, *words])  # noqa: ASYNC220
            assert decode((await pushes.next_msg(PATIENCE)).data).temporary_keys
            process.send_signal(signal.SIGSTOP)
            return process

    with asyncio.run(begin()) as process:
        try:
            yield process
        finally:
            process.kill()


def status_of(lab, mode="both"):
    _, report = Doctor(lab).run(mode, "--select", "AC013")
    return next(check["status"] for check in report["checks"] if check["code"] == "AC013")


@pytest.mark.extended
def test_ac013_fault_a_killed_backup_leaves_its_key_and_fix_removes_it(start, tmp_path):
    """A backup is killed while its key is in an account. `fix` has another journal, and removes the key."""
    lab = start(user_accounts=1)
    before = held_claims(lab, lab.keys.users[0].key)
    with frozen_backup(lab, tmp_path) as process:
        process.kill()
    assert (status_of(lab), status_of(lab, "nats")) == ("failed", "failed")
    done = Repairer(lab).fix("--yes")
    assert done.returncode == 0, done.stdout
    assert held_claims(lab, lab.keys.users[0].key) == before


def answer_fix(doctor, answers):
    """Run `fix` at a terminal, and give each answer to the question that it is the key of."""
    with on_terminal(PROGRAM, "fix", *doctor.arguments("both"), "--journal", doctor.journal) as terminal:
        for question, answer in answers.items():
            terminal.wait(lambda question=question: f"{question} [y/N]" in terminal.text, PATIENCE)
            terminal.press(answer)
        return terminal.end(PATIENCE)


@pytest.mark.extended
def test_fix_removes_the_keys_of_its_own_journal_only_when_asked(start, tmp_path):
    lab = start(user_accounts=1)
    doctor = Repairer(lab)
    with frozen_backup(lab, tmp_path, doctor.journal) as process:
        process.kill()

    doctor.fix()
    assert has_key(lab)
    answer_fix(doctor, {"Remove these keys first?": b"n\n", "Apply this plan?": b"n\n"})
    assert has_key(lab)
    assert answer_fix(doctor, {"Remove these keys first?": b"y\n"}) == 0
    assert not has_key(lab)


@pytest.mark.extended
def test_ac013_near_miss_the_key_of_a_running_backup(start, tmp_path):
    """The backup that has added the key is still connected."""
    lab = start(user_accounts=1)
    with frozen_backup(lab, tmp_path):
        assert status_of(lab) == "passed"
        assert has_key(lab)


def test_without_the_servers_a_key_is_neither_reported_nor_passed(start, tmp_path):
    lab = start(nodes=1, user_accounts=1)
    with frozen_backup(lab, tmp_path) as process:
        process.kill()
    assert status_of(lab, "files") == "skipped"


@pytest.mark.parametrize(
    "number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.extended), signal.SIGHUP]
)
def test_ac013_absent_after_a_signal(number, start, tmp_path):
    """A backup removes its key after Ctrl-C, SIGTERM and SIGHUP."""
    lab = start(nodes=1, user_accounts=1)
    with frozen_backup(lab, tmp_path) as process:
        process.send_signal(number)
        process.send_signal(signal.SIGCONT)
        assert process.wait(PATIENCE) == 128 + number
    assert not has_key(lab)
    assert status_of(lab) == "passed"
