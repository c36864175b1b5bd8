"""A node's directory is read part by part: what one part costs, the others need not do without."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TypeVar

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble import RunScope, assemble
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.lab.layout import NodeAddress, write_node
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.output.reports._verdict import verdict
from symphony_doctor.sources.collect import collect as collect_all
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files import reading as files
from symphony_doctor.sources.files.file_system import LocalFiles
from symphony_doctor.sources.node.directory import NodeDirectory, NodeReader
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.progress import CollectionProgress, ProgressControl
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import judge
from symphony_doctor.workflows.check_selection import load_checks

T = TypeVar("T")

ACCOUNTS = 12
STREAMS = ("KV_a", "KV_b", "KV_c")
NODES = ("node1", "node2", "node3")


class Silent(LocalFiles):
    """Does not respond to requests for some paths, given by their ends, until the test is over."""

    def __init__(self, *ends: str) -> None:
        self.ends = ends
        self.responds = threading.Event()

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        self.request(str(path))
        return files.read_file(path, limit)

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        return (self.read_file(f"{folder}/{name}", limit) for name in names)

    def list_directory(self, path: Path | str | int, limit: int, where: str | None = None) -> Evidence[tuple[str, ...]]:
        self.request(str(path))
        return files.list_directory(path, limit, where)

    def request(self, path: str) -> None:
        if path.endswith(self.ends):
            self.responds.wait(60)


class Late(Silent):
    """The time is over for whatever waits for one of the paths, whatever the clock says."""

    def __init__(self, *ends: str) -> None:
        super().__init__(*ends)
        self.here = threading.local()

    def request(self, path: str) -> None:
        if path.endswith(self.ends):
            self.here.is_over()
        super().request(path)

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        over = asyncio.Event()
        loop = asyncio.get_running_loop()

        def noted() -> T:
            self.here.is_over = lambda: loop.call_soon_threadsafe(over.set)
            return work()

        reading = asyncio.create_task(run_in_thread(noted, deadline))
        waiting = asyncio.create_task(over.wait())
        await asyncio.wait({reading, waiting}, return_when=asyncio.FIRST_COMPLETED)
        waiting.cancel()
        if over.is_set():
            reading.cancel()
            raise TimeoutError
        return await reading


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Three directories with the same accounts and streams; a limit differs in the configuration of one."""
    folder = tmp_path_factory.mktemp("cluster")
    identity = create_identity()
    addresses = tuple(NodeAddress(name, 4222 + at, 9222 + at, 6222 + at, 8080 + at) for at, name in enumerate(NODES))
    seeds = sorted((create_seed(NkeyKind.ACCOUNT) for _ in range(ACCOUNTS)), key=nkey.public_of_seed)
    tokens = {}
    for at, seed in enumerate(seeds):
        key = nkey.public_of_seed(seed)
        claims = jwt_make.account_claims(key, f"user{at}", jetstream=jwt_make.UNLIMITED_JETSTREAM)
        tokens[key] = jwt_make.encode(claims, identity.operator_seed, issued_at=1_790_000_000)
    for node in addresses:
        directory = folder / node.name
        write_node(directory, node, addresses, identity)
        for key, token in tokens.items():
            (directory / "accounts" / f"{key}.jwt").write_text(token)
            for name in STREAMS:
                stream = directory / "storage" / "jetstream" / key / "streams" / name
                stream.mkdir(parents=True)
                (stream / "meta.inf").write_text(f'{{"name":"{name}","storage":"file","num_replicas":3}}')
    config = folder / "node2" / "nats.config"
    config.write_text(config.read_text().replace("allow_delete: true", "allow_delete: false"))
    return folder


@pytest.fixture
def keys(cluster: Path) -> list[str]:
    return sorted(path.stem for path in (cluster / "node1" / "accounts").iterdir())


def read(directory: Path, of: LocalFiles, *, seconds: float = 60.0) -> NodeFiles:
    deadline = Deadline(time.monotonic() + seconds, 5.0)
    configs = StreamConfigReader(lambda _: "x")
    try:
        return asyncio.run(
            NodeReader(NodeDirectory(directory), TokenReader(), configs, lambda _: "x", dict, of).collect(deadline)
        )
    finally:
        if isinstance(of, Silent):
            of.responds.set()


def assembled(cluster: Path, **of: LocalFiles) -> Cluster:
    found = [read(cluster / name, of.get(name, LocalFiles())) for name in NODES]
    return assemble(found, 1_790_001_000.0, RunScope(network=False))


def lacking(evidence: Evidence[object]) -> Missing:
    assert isinstance(evidence, Seen), evidence
    assert evidence.lacking is not None
    return evidence.lacking


def is_whole(evidence: Evidence[object]) -> bool:
    return isinstance(evidence, Seen) and evidence.lacking is None


def test_all_is_read_where_nothing_is_late(cluster: Path, keys: list[str]) -> None:
    found = read(cluster / "node1", LocalFiles())
    assert all(map(is_whole, (found.nats_config, found.symphony_config, found.store)))
    assert is_whole(found.account_files)
    assert is_whole(found.stream_directories)
    assert [file.account for file in found.account_files.get()] == keys
    assert len(found.stream_directories.get()) == ACCOUNTS * len(STREAMS)


def test_accounts_and_streams_are_not_read_where_only_configurations_are_wanted(cluster: Path) -> None:
    request = Request(directories=(NodeDirectory(cluster / "node1"),), network=False, read_data=False)
    (found,) = asyncio.run(collect_all(request, lambda _: "x"))

    assert isinstance(found, NodeFiles)
    assert all(map(is_whole, (found.nats_config, found.symphony_config)))
    data = (found.account_files, found.stream_directories, found.store)
    assert [each.state for each in data if isinstance(each, Missing)] == [EvidenceState.NOT_ASKED] * 3


def test_accounts_that_were_read_when_the_time_was_over(cluster: Path, keys: list[str]) -> None:
    found = read(cluster / "node1", Late(f"{keys[5]}.jwt"))
    assert all(map(is_whole, (found.nats_config, found.symphony_config, found.store, found.stream_directories)))
    why = lacking(found.account_files)
    assert why.state is EvidenceState.TIMED_OUT
    assert why.why.startswith("5 of 12 account JWTs")
    assert "within 5 s; use --timeout 20s" in why.why
    files = found.account_files.get()
    assert [file.account for file in files] == keys
    assert [isinstance(file.token, Token) for file in files] == [True] * 5 + [False] * 7
    assert [file.is_unread for file in files] == [False] * 5 + [True] * 7


def test_streams_that_were_read_when_the_time_was_over(cluster: Path, keys: list[str]) -> None:
    found = read(cluster / "node1", Late(f"{keys[2]}/streams/KV_b/meta.inf"))
    assert all(map(is_whole, (found.nats_config, found.symphony_config, found.store, found.account_files)))
    why = lacking(found.stream_directories)
    assert " 2 of 12 accounts" in why.why
    assert "within 5 s; use --timeout 60s" in why.why
    streams = found.stream_directories.get()
    known = [(each.account, each.name) for each in streams if each.config is not None]
    assert known == [*((key, name) for key in keys[:2] for name in STREAMS), (keys[2], "KV_a")]
    assert {each.account for each in streams if not each.name} == {*keys[2:]}


@pytest.mark.parametrize(
    ("silent", "lost"),
    [
        ("/accounts", {"account_files"}),
        ("/storage/jetstream", {"stream_directories", "store"}),
        ("/symphony.config", {"symphony_config"}),
    ],
)
def test_a_part_that_does_not_respond_costs_that_part(cluster: Path, silent: str, lost: set[str]) -> None:
    found = read(cluster / "node1", Late(silent))
    parts = ("nats_config", "symphony_config", "account_files", "stream_directories", "store")
    assert {part for part in parts if not is_whole(getattr(found, part))} == lost
    assert {getattr(found, part).state for part in lost} == {EvidenceState.TIMED_OUT}


def test_a_jwt_that_does_not_respond_costs_that_jwt(cluster: Path, keys: list[str]) -> None:
    silent = (f"{keys[0]}.jwt", f"{keys[7]}.jwt")
    found = read(cluster / "node1", Silent(*silent), seconds=2.0)
    why = lacking(found.account_files)
    assert why.why.startswith("10 of 12 account JWTs")
    assert "does not respond" in why.why
    assert {file.name for file in found.account_files.get() if file.is_unread} == {*silent}
    assert is_whole(found.stream_directories)


def test_a_stream_that_does_not_respond_costs_that_stream(cluster: Path, keys: list[str]) -> None:
    found = read(cluster / "node1", Silent(f"{keys[4]}/streams/KV_b/meta.inf"), seconds=2.0)
    assert "11 of 12 accounts" in lacking(found.stream_directories).why
    streams = found.stream_directories.get()
    assert len(streams) == ACCOUNTS * len(STREAMS)
    assert [(each.account, each.name) for each in streams if each.config is None] == [(keys[4], "KV_b")]
    assert is_whole(found.account_files)


def test_an_account_whose_streams_cannot_be_listed_costs_that_account(cluster: Path, keys: list[str]) -> None:
    found = read(cluster / "node1", Silent(f"{keys[4]}/streams"), seconds=2.0)
    streams = found.stream_directories.get()
    assert [(each.account, each.name) for each in streams if each.config is None] == [(keys[4], "")]
    assert len(streams) == (ACCOUNTS - 1) * len(STREAMS) + 1


def test_a_file_that_comes_late_counts_as_well(cluster: Path, keys: list[str]) -> None:
    waiting: list[threading.Thread] = []

    class Slow(Silent):
        def request(self, path: str) -> None:
            if path.endswith(f"{keys[0]}.jwt"):
                waiting.append(threading.current_thread())
            if path.endswith(f"{keys[-1]}.jwt"):
                # another thread got here in the place of the one that waits
                self.responds.set()
                waiting[0].join(60)
            super().request(path)

    found = read(cluster / "node1", Slow(f"{keys[0]}.jwt"), seconds=3.0)
    assert len(waiting) == 1
    assert is_whole(found.account_files)


def test_a_jwt_that_may_not_be_read_is_neither_broken_nor_right(cluster: Path, keys: list[str]) -> None:
    class Refusing(Silent):
        def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
            if str(path).endswith(f"{keys[3]}.jwt"):
                return Missing(EvidenceState.DENIED, "permission denied", str(path))
            return super().read_file(path, limit)

    seen = assembled(cluster, node2=Refusing())
    outcome = judge("AC003", seen)
    assert outcome.findings == ()
    assert outcome.result.reason.startswith("node2: 1 of 12 account JWTs")
    assert outcome.result.reason.endswith("permission denied")
    assert judge("AC001", seen).result.status is CheckStatus.PASSED


def test_configurations_differ_and_there_are_too_many_accounts(cluster: Path, keys: list[str]) -> None:
    late = {name: Late(f"{keys[at]}.jwt", f"{keys[at]}/streams") for at, name in enumerate(NODES, 3)}
    seen = assembled(cluster, **late)
    outcome = judge("CF009", seen)
    assert [finding.title for finding in outcome.findings] == ["resolver.allow_delete in nats.config differs on node2"]
    assert outcome.result.reason == ""
    # the names are known of all: that no account is missing is certain
    assert judge("AC001", seen).result.status is CheckStatus.PASSED


@pytest.mark.quick_cases(2)
@pytest.mark.parametrize("code", ["AC002", "AC003", "AC004", "ID006", "JS001", "JS002", "JS005", "JS010", "JS011"])
def test_what_was_read_in_part_proves_nothing_against_a_healthy_cluster(
    cluster: Path, keys: list[str], code: str
) -> None:
    seen = assembled(cluster, node2=Late(f"{keys[3]}.jwt", f"{keys[3]}/streams/KV_b/meta.inf"))
    outcome = judge(code, seen)
    assert outcome.findings == ()
    assert outcome.result.status is CheckStatus.SKIPPED
    assert "node2: " in outcome.result.reason
    assert "3 of 12 account" in outcome.result.reason
    assert outcome.result.unproven


def test_what_was_read_is_judged(cluster: Path, keys: list[str], tmp_path: Path) -> None:
    """Faults among what was read on all nodes are found, and those in the rest are not claimed."""
    seen = assembled(cluster, node2=Late(f"{keys[6]}.jwt"))
    node = seen.node("node1")
    assert node is not None
    older = [
        replace(file, token=replace(file.token, issued_at=1_780_000_000, digest="0" * 64))
        if isinstance(file.token, Token) and file.account in {keys[1], keys[9]}
        else file
        for file in node.account_files.get()
    ]
    changed = replace(node, account_files=Seen(tuple(older), str(tmp_path)))
    seen = replace(seen, nodes=(changed, *seen.nodes[1:]))
    findings = {finding.subject.name: finding.evidence for finding in judge("AC002", seen).findings}
    assert {key: [entry.source for entry in evidence] for key, evidence in findings.items()} == {
        keys[1]: ["node1", "node2", "node3"],
        keys[9]: ["node1", "node3"],
    }


def test_a_stream_is_not_missing_where_its_account_was_not_listed(cluster: Path, keys: list[str]) -> None:
    seen = assembled(cluster, node2=Late(f"{keys[3]}/streams"))
    assert judge("JS002", seen).findings == ()
    assert {stream.account for stream in seen.streams} == {*keys}


def test_an_interrupt_shows_what_was_read(cluster: Path) -> None:
    stop = asyncio.Event()
    go_on = threading.Event()

    class Stopping(CollectionProgress):
        """Interrupts once some files were read, and lets no more be read."""

        def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
            self.loop = loop

        def counts(self, who: str, files: int, share: float) -> None:  # noqa: ARG002 - of the base
            self.loop.call_soon_threadsafe(stop.set)
            go_on.wait(60)

    async def gathered() -> NodeFiles:
        request = Request(
            directories=(NodeDirectory(cluster / "node1"),),
            network=False,
            seconds=600.0,
            control=ProgressControl(Stopping(asyncio.get_running_loop()), stop),
        )
        found = await collect_all(request, lambda text: text)
        go_on.set()
        return next(each for each in found if isinstance(each, NodeFiles))

    copies = [cluster / "node1" / "accounts" / f"copy{at:03}.jwt" for at in range(100)]
    for each in copies:
        each.write_text("eyJ")
    try:
        found = asyncio.run(gathered())
    finally:
        go_on.set()
        for each in copies:
            each.unlink()
    assert isinstance(found.nats_config, Seen)
    why = lacking(found.account_files)
    assert why.state is EvidenceState.INTERRUPTED
    assert "of 112 account JWTs" in why.why
    assert "before the interrupt" in why.why


def test_owners_that_were_not_read_in_time_are_not_correct_owners(cluster: Path) -> None:
    class LateTree(Late):
        def tree(self, path: Path) -> None:
            self.request(f"{path} tree")

    checks = [check for check in load_checks(()).checks if check.code == "JS037"]
    late = diagnose(checks, assembled(cluster, node2=LateTree("tree")))
    assert late.is_unproven
    assert verdict(late).text.startswith("Reading node2 timed out")
    assert diagnose(checks, assembled(cluster)).is_healthy
