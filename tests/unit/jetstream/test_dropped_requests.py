"""The n-th request of a scaling or a restore is lost, for every n: the command finishes, or stops with nothing lost."""

import asyncio
import itertools
import os
from contextlib import nullcontext
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.plan import RestoreSelection
from symphony_doctor.changes.backup.stream_copy import save_stream
from symphony_doctor.changes.jetstream import login, snapshots
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.changes.jetstream.scaling import scale
from symphony_doctor.changes.repairs.actions.streams import set_replicas
from symphony_doctor.changes.repairs.executor import Executor
from symphony_doctor.changes.repairs.plan import make_plan
from symphony_doctor.changes.session.access import RepairAccess, temporary_user
from symphony_doctor.formats.backup_manifest import MANIFEST, BackupManifest, SavedAccount
from symphony_doctor.formats.nats import nkey
from symphony_doctor.model.action import Access
from symphony_doctor.model.cluster import HeldStream
from symphony_doctor.model.finding import Finding, Remedy, Severity, Subject
from symphony_doctor.model.plan import StepVerdict
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.safety.ledger import settings_changed
from symphony_doctor.sources.backups import Backup, open_backup
from symphony_doctor.testing import changed, healthy
from symphony_doctor.testing.parts import NOW, OPERATOR, SYSTEM, USER, stream_state
from symphony_doctor.workflows.backup.restore import restore
from tests.support import virtual_time
from tests.support.fake_jetstream import CONFIG, NAME, READER, FakeServers, read_archive
from tests.support.sessions import NO_FINDINGS, FakeSession, carry_out

SAVED = ["saved1", "saved2", "saved3"]
LOSSES = ("request", "response", "all later requests")


class ChangeSession(FakeSession):
    access = RepairAccess(
        {
            key: temporary_user(Access(key, ("a",)), nkey.create_seed(nkey.NkeyKind.ACCOUNT), NOW)
            for key in (SYSTEM, USER)
        },
        {},
    )


@pytest.fixture(autouse=True)
def _without_threads(monkeypatch):
    async def inline(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", inline)
    monkeypatch.setattr(os, "fsync", lambda _: None)


@pytest.fixture
def for_every_request(monkeypatch, tmp_path):
    """Run a scenario once for each request. It calls ``begin`` when its preparations are done."""

    def run(scenario, loss, version="2.15.1"):
        for number in itertools.count():
            servers = FakeServers(version)
            monkeypatch.setattr(login, "DoctorClient", lambda servers=servers: servers)

            def begin(servers=servers, number=number):
                servers.requests = []
                servers.writes = True
                servers.acts = loss == "response"
                servers.lost = range(number, 10**9) if loss == LOSSES[2] else {number}

            try:
                virtual_time.run(scenario(servers, begin, tmp_path / str(number)))
            except BaseException as error:
                error.add_note(f"lost: request {number}, {servers.requests[number : number + 1]}")
                raise
            if number >= len(servers.requests):
                assert number > 8, "the command has hardly begun"
                return

    return run


async def fix(servers, folder):
    """Scale the stream to three replicas as `fix` does, and return the outcome."""
    seen = healthy().nodes[0].streams
    stream = stream_state(NAME, USER, ["node1"])
    streams = replace(seen, value=(*seen.value, HeldStream(USER, stream.config, stream)))
    cluster = changed(healthy(), "node1", streams=streams)
    remedy = Remedy(
        "", (), action=set_replicas.name, parameters=(("account", USER), ("replicas", "3"), ("stream", NAME))
    )
    finding = Finding(NAME, "", Subject("stream", NAME), (), (), (remedy,))
    report = replace(NO_FINDINGS, findings=(ReportedFinding(NAME, "JS001", "x", Severity.ERROR, finding, None, ""),))
    session = ChangeSession(folder, look=lambda: (NO_FINDINGS if len(servers.stream.members) == 3 else report, cluster))
    plan = make_plan("p", report, cluster, [set_replicas], session.access)
    assert plan.steps, plan
    async with session.change() as change:
        executor = Executor(change, {set_replicas.name: set_replicas}, session.access)
        (outcome,) = await carry_out(executor, plan)
    return outcome


def assert_whole(stream, messages, settings):
    assert stream.messages == messages
    assert not settings_changed({**CONFIG, **settings, "num_replicas": 3}, stream.config)
    config, position = stream.consumers["reader"]
    assert (settings_changed(READER, config), position) == ([], 2)


@pytest.mark.quick_cases(2)
@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize(
    ("version", "settings"),
    [
        ("2.15.1", {}),
        ("2.15.1", {"retention": "interest"}),
        ("2.12.1", {"retention": "interest"}),
        ("2.11.1", {"sources": [{"name": "ORIGIN"}]}),
    ],
    ids=["plain", "held", "pinned", "in stages"],
)
def test_a_scaling(for_every_request, version, settings, loss):
    async def scenario(servers, begin, folder):
        servers.create(SAVED, **settings)
        begin()
        outcome = await fix(servers, folder)
        if outcome.verdict is not StepVerdict.FIXED:
            assert loss == LOSSES[2], outcome.words
            servers.lost = ()
            await scale(JetStreamClient(servers), NAME, 3)
        assert_whole(servers.stream, SAVED + servers.acknowledged, settings)

    for_every_request(scenario, loss, version)


async def backup_of(servers, folder):
    servers.create(SAVED, num_replicas=3)
    saved = await save_stream(JetStreamClient(servers), USER, NAME, folder, "stream")
    at = datetime.now(UTC)
    identity = {"operators": (OPERATOR,), "system_account": SYSTEM, "accounts": (SavedAccount(USER, "alice"),)}
    servers.stream = None
    await asyncio.sleep(60)
    return Backup(folder, BackupManifest(started_at=at, finished_at=at, streams=(saved,), **identity))


def replaced_messages(journal):
    """Yield the messages in the complete copies of replaced streams."""
    for path in sorted(journal.glob(f"replaced/*/{MANIFEST}")):
        backup = open_backup(path.parent)
        with backup.open(backup.manifest.streams[0].archive) as file:
            yield from read_archive(file)[0]


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize("case", ["new", "replacing", pytest.param("a client declares it", marks=pytest.mark.thorough)])
def test_a_restore(for_every_request, case, loss):
    existing = [] if case == "new" else ["old1", "old2"]

    async def scenario(servers, begin, folder):
        backup = await backup_of(servers, folder / "backup")
        session = ChangeSession(folder / "journal")
        selection = RestoreSelection(confirmed=frozenset([NAME] if existing else ()))
        if existing:
            servers.create(existing, num_replicas=3)
        begin()
        servers.declares = "declares" in case
        try:
            status = await restore(backup, selection, session)
        except RequestFailed as error:
            status = error.exit_code
        if status:
            assert loss == LOSSES[2], session.said
            servers.lost = ()
            assert await restore(backup, selection, session) == 0, session.said
        kept = set(replaced_messages(folder / "journal"))
        assert kept >= set(existing)
        assert servers.trial.stream is None
        assert_whole(servers.stream, SAVED + [each for each in servers.acknowledged if each not in kept], {})

    for_every_request(scenario, loss)


_BLOCK = "write /data/jetstream/A/streams/ORDERS/msgs/1.blk"
upload_errors = pytest.mark.parametrize(
    ("reason", "is_repeated"),
    [
        (f"{_BLOCK}: disk quota exceeded", False),
        (f"{_BLOCK}: no space left on device", False),
        (f"{_BLOCK}: read-only file system", False),
        ("failed to store message sequence 7: error", False),
        ("unexpected EOF", True),
    ],
)


@pytest.mark.safety
@upload_errors
def test_a_restore_repeats_no_upload_that_a_server_could_not_write(monkeypatch, tmp_path, reason, is_repeated):
    """The second upload would succeed. Without it, the former stream comes back."""
    servers = FakeServers()
    monkeypatch.setattr(login, "DoctorClient", lambda: servers)

    async def scenario():
        backup = await backup_of(servers, tmp_path / "backup")
        servers.create(["old1", "old2"], num_replicas=3)
        servers.upload_errors = [reason]
        return await restore(backup, RestoreSelection(confirmed=frozenset([NAME])), ChangeSession(tmp_path / "journal"))

    assert virtual_time.run(scenario()) == (0 if is_repeated else 1)
    assert_whole(servers.stream, SAVED if is_repeated else ["old1", "old2"], {})


@upload_errors
def test_an_undo_repeats_no_upload_that_a_server_could_not_write(tmp_path, reason, is_repeated):
    servers = FakeServers()
    client = JetStreamClient(servers)

    async def scenario():
        servers.create(SAVED, num_replicas=3)
        await snapshots.back_up(client, await client.stream(NAME), tmp_path / "backup")
        servers.stream = None
        servers.upload_errors = [reason]
        with nullcontext() if is_repeated else pytest.raises(RequestFailed, match=reason):
            await snapshots.restore(client, CONFIG, tmp_path / "backup")

    virtual_time.run(scenario())
    assert (servers.stream is not None) == is_repeated
