"""JS014, JS015, JS017 and JS020: a store that is shared, temporary, not usable by its server, or on the wrong disk."""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from typing import Literal

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Command, Disk, Evidence, Health, Kind, LogEvent, LogKind, Seen, Severity, Store
from symphony_doctor.formats.logs.messages import read_message
from symphony_doctor.model.configuration import Listen
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.node.store import StoreDirectory
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.testing import NOW, USER, changed, healthy, judge, log, without

from .judging import jetstream_of, only, silent, with_streams
from .trees import Tree

ORDERS = f"JetStream stream '{USER} > KV_jobs' is not current: node write error: open storage/jetstream/x/tav.idx.tmp: "


TEMPORARY = "/tmp"  # noqa: S108 - nothing is written there


def unhealthy(problem: str) -> Cluster:
    """Let the server of node2 report a problem."""
    return changed(healthy(), "node2", health=Seen(Health(ok=False, problems=(problem,)), "HEALTHZ"))


def complaining(kind: LogKind, about: str, *, ago: float) -> Cluster:
    """Put a complaint into the log of node2, so many seconds old."""
    at = NOW - ago
    event = LogEvent(kind, about, "", 1, 1, at, at, "Critical write error: permission denied", "nats.log:7")
    return changed(healthy(), "node2", log=Seen((log("node2", event),), "/node2/nats.log"))


@pytest.mark.parametrize(
    ("problem", "title", "command"),
    [
        ("too many open files", "too many open files", "sudo systemctl edit symphony"),
        ("permission denied", "permission denied", " sh /node2/accounts /node2/storage 0 /node2/storage/jetstream 64"),
        ("read-only file system", "the file system is read-only", "findmnt --target /node2/storage/jetstream"),
        ("input/output error", "the disk has input/output errors", "sudo dmesg --level=err"),
        ("stale NFS file handle", "its NFS mount is stale", "findmnt --target /node2/storage/jetstream"),
    ],
)
def test_js017_fault_the_health_check_names_the_reason(problem: str, title: str, command: str) -> None:
    """Without logs and files the server itself tells why a replica is off."""
    finding = only("JS017", unhealthy(ORDERS + problem))
    assert finding.title == f"node2 cannot use its JetStream store: {title}"
    lines = "\n".join(finding.remedies[0].lines)
    assert command in lines
    assert "sudo systemctl restart symphony" in lines


def test_js017_fault_the_log_names_the_reason() -> None:
    """It happened this minute."""
    assert only("JS017", complaining(LogKind.STORE, "permission", ago=5)).nodes == ("node2",)


def test_js017_near_miss_a_shortage_that_is_over() -> None:
    """The server is healthy again."""
    assert silent("JS017", complaining(LogKind.STORE, "permission", ago=600))


def test_js017_near_miss_another_reason_to_be_unhealthy() -> None:
    """A replica that is catching up has a store that can be used."""
    assert judge("JS017", unhealthy(f"JetStream stream '{USER} > KV_jobs' is not current")).findings == ()


def test_js017_absent_in_a_healthy_cluster() -> None:
    """All stores can be used."""
    assert silent("JS017", healthy())


def needing(level: int) -> Cluster:
    """Let a bucket need an API level that the server of node2 does not have, nor the bucket."""

    def change(_: str, state: StreamState) -> StreamState:
        return replace(state, api_level=level) if state.config.name == "KV_symphony_business_units" else state

    cluster = with_streams(healthy(), change)
    for name in ("node1", "node2", "node3"):
        there = jetstream_of(cluster, name)
        held = tuple(
            each for each in there.streams if name != "node2" or each.config.name != "KV_symphony_business_units"
        )
        cluster = changed(
            cluster, name, jetstream=Seen(replace(there, streams=held, api_level=1 if name == "node2" else 2), "JSZ")
        )
    return changed(cluster, "node2", version=Seen("2.11.11", "VARZ"))


def test_js017_fault_the_server_is_too_old_for_a_stream() -> None:
    """One node went back to an older version."""
    finding = only("JS017", needing(2))
    assert finding.title == "NATS 2.11.11 on node2 is too old for KV_symphony_business_units"
    assert finding.remedies[0].title.startswith("Upgrade node2 to")
    assert finding.remedies[0].title.endswith(" 2.15.1")


def test_js017_near_miss_an_older_server_that_supports_the_stream() -> None:
    """Another reason keeps the replica away."""
    assert silent("JS017", needing(1))


@pytest.mark.parametrize(
    ("line", "about"),
    [
        (
            "[ERR] RAFT [LrEq5buP - S-R3F-Zq] Critical write error: open storage/x/tav.idx.tmp: read-only file system",
            "read-only file system",
        ),
        ("[ERR] Filestore [ORDERS] Critical write error: open /d/jetstream/AB/1.blk: permission denied", "permission"),
        ("[WRN]   Detected unsupported stream 'AB > COUNTS': unsupported - config error", "AB > COUNTS"),
        ("[ERR] open /etc/ssl/private/server.key: permission denied", None),
    ],
)
def test_lines_of_a_store_that_fails(line: str, about: str | None) -> None:
    """Lines of real servers, and one of another file."""
    statement = read_message(line)
    assert (statement.about if statement is not None else None) == about


def test_js015_fault_no_store_dir(tmp_path: Path) -> None:
    """Only the files of the other nodes have store_dir. No server was asked, so this is a prediction."""
    tree = Tree(tmp_path)
    path = tree.directory("node2") / "nats.config"
    path.write_text("".join(line for line in path.read_text().splitlines(keepends=True) if "store_dir" not in line))
    finding = judge("JS015", tree.cluster()).findings[0]
    assert finding.title == "node2 will store all data in a temporary directory"


def storing(store_dir: str) -> Cluster:
    """Let the server of node2 report another store, without files."""
    cluster = without(healthy(), Kind.NATS_CONFIG)
    return changed(
        cluster, "node2", jetstream=Seen(replace(jetstream_of(cluster, "node2"), store_dir=store_dir), "JSZ")
    )


@pytest.mark.parametrize("store_dir", [f"{TEMPORARY}/nats/jetstream", f"{TEMPORARY}/jetstream", "/run/nats/jetstream"])
def test_js015_fault_the_server_reports_a_temporary_directory(store_dir: str) -> None:
    """Each store is moved while its server is stopped."""
    finding = only("JS015", storing(store_dir))
    assert finding.nodes == ("node2",)
    assert any(
        "mv -T" in line and line.endswith(f" {store_dir} /var/lib/nats/jetstream") for line in finding.remedies[0].lines
    )


@pytest.mark.parametrize(
    "store_dir", ["/data/tmp/jetstream", "storage/jetstream", f"{TEMPORARY}/pytest-7/lab/node1/jetstream"]
)
def test_js015_near_miss_another_directory(store_dir: str) -> None:
    """It lasts, or it is that of a test."""
    assert silent("JS015", storing(store_dir))


def test_js015_absent_in_a_healthy_cluster() -> None:
    """store_dir is set."""
    assert silent("JS015", healthy())


def sharing(*, ports: tuple[int, int], link: bool = False) -> Cluster:
    """Let node1 and node2 have one store directory, and these client ports."""
    cluster = healthy()
    for name, port in zip(("node1", "node2"), ports, strict=True):
        node = next(each for each in cluster.nodes if each.name == name)
        path = f"/{name}/storage/jetstream" if link else "/data/jetstream"
        store = replace(node.store.get(), path=path, real_path="/data/jetstream" if link else "")
        config = replace(node.nats_config.get(), client=Listen(None, port, "nats.config:2:1"))
        cluster = changed(cluster, name, store=Seen(store, path), nats_config=Seen(config, "nats.config"))
    return replace(cluster, nodes=tuple(replace(node, directory=f"/{node.name}") for node in cluster.nodes))


@pytest.mark.parametrize("link", [False, True])
def test_js014_fault_two_servers_of_one_machine(link: bool) -> None:  # noqa: FBT001
    """Both configurations name one directory, or links lead there."""
    finding = only("JS014", sharing(ports=(4222, 4223), link=link))
    assert finding.nodes == ("node1", "node2")
    own = "/node2/storage-own" if link else "/node2/storage"
    assert any(line.endswith(f": set jetstream.store_dir to {own}") for line in finding.remedies[-1].lines)


def test_js014_the_node_with_the_link_or_without_a_server_leaves_the_store() -> None:
    cluster = sharing(ports=(4222, 4223))
    link = sharing(ports=(4222, 4223), link=True).node("node1").store
    stopped = Seen(replace(cluster.node("node1").running.get(), up=False), "")
    for sign in ({"store": link}, {"running": stopped}):
        assert only("JS014", changed(cluster, "node1", **sign)).remedies[-1].title.startswith("Give node1 its own")


def test_js014_near_miss_the_same_path_on_two_machines() -> None:
    """Each machine has its own /data, and a server there with the usual port."""
    assert silent("JS014", sharing(ports=(4222, 4222)))


@pytest.mark.parametrize(
    ("disks", "is_found"),
    [
        ((("nfs1:/js", ""), ("nfs1:/js", "")), True),
        ((("nfs1:/js", "7 99"), ("10.0.0.9:/js", "7 99")), True),
        ((("", "7 99"), ("", "7 99")), True),
        ((("nfs1:/a", ""), ("nfs1:/b", "")), False),
        ((("nfs1:/js", "7 99"), ("nfs2:/js", "7 98")), False),
        ((("", "7 99"), ("", "8 99")), False),
        ((("", ""), ("", "")), False),
    ],
    ids=["one name", "two names", "CephFS", "two directories", "two servers made alike", "containers", "nothing known"],
)
def test_js014_one_directory_of_a_file_server(disks: tuple[tuple[str, str], ...], *, is_found: bool) -> None:
    """Two machines have mounted it, each at a path of its own; two directories of one server are apart."""
    cluster = healthy()
    for name, (share, inode) in zip(("node1", "node2"), disks, strict=True):
        node = next(each for each in cluster.nodes if each.name == name)
        store = replace(node.store.get(), path="/symphony/storage", disk=Disk(2**40, 2**39, share, inode=inode))
        cluster = changed(cluster, name, store=Seen(store, store.path))
    if is_found:
        assert only("JS014", cluster).nodes == ("node1", "node2")
    else:
        assert silent("JS014", cluster)


def test_js014_absent_in_a_healthy_cluster() -> None:
    """Each node has its own store."""
    assert silent("JS014", healthy())


def without_disk(*names: str) -> Cluster:
    """Return a cluster of three in which these nodes started without the disk for /data."""
    cluster = healthy(3)
    for name in names:
        store = Store("/data/nats/jetstream", (), Disk(2**40, 2**39, mount="/"), unmounted="/data")
        cluster = changed(cluster, name, store=Seen(store, store.path))
    return cluster


def test_js020_fault_one_disk_is_not_mounted() -> None:
    """The present store is kept, and a disk without a store gets it."""
    finding = only("JS020", without_disk("node2"))
    assert finding.title == "node2 stores its data on the wrong disk: /data is not mounted"
    assert finding.severity is None
    lines = finding.remedies[0].lines
    at = lines.index("sudo mount /data")
    assert re.fullmatch(r"sudo mv -T /data/nats/jetstream /data\.before-\d{8}-\d{6}", lines[at - 1])
    assert re.search(r" sh /data\.before-\d{8}-\d{6} /data/nats/jetstream$", lines[at + 1])


def test_js020_fault_after_a_power_failure() -> None:
    """No node may start before all disks are mounted."""
    finding = only("JS020", without_disk("node1", "node2", "node3"))
    assert finding.severity is Severity.CRITICAL
    assert finding.nodes == ("node1", "node2", "node3")
    assert finding.title.endswith("/data is not mounted")
    commands = [each for each in finding.remedies[0].commands if isinstance(each, Command) and each.arguments]
    order = [each.operation.name if each.operation else each.arguments[1] for each in commands]
    assert order[:3] == ["STOP"] * 3
    assert order.index("START") > max(at for at, each in enumerate(order) if each == "mount")


def test_js020_a_majority_must_not_meet_a_newer_store() -> None:
    """The third node continued without the others' data: one side would delete the streams of the other."""
    (remedy,) = only("JS020", without_disk("node1", "node2")).remedies
    assert remedy.title.startswith("Keep these disks")
    assert remedy.preconditions[0].startswith("Do not use them while node3 uses newer stores")
    assert remedy.commands == ()


def test_js020_absent() -> None:
    """All stores are on the disks that are meant for them."""
    assert silent("JS020", healthy())


def on_a_disk_by_hand(*names: str) -> Cluster:
    """Return a cluster of three in which the disks of these nodes are not in /etc/fstab."""
    cluster = healthy(3)
    for name in names:
        store = replace(cluster.nodes[int(name[-1]) - 1].store.get(), not_at_boot="/data")
        cluster = changed(cluster, name, store=Seen(store, store.path))
    return cluster


def test_js021_fault_disks_that_were_mounted_by_hand() -> None:
    """One finding for all nodes."""
    finding = only("JS021", on_a_disk_by_hand("node1", "node2"))
    assert finding.title == ("node1 and node2 will start without their data after a reboot: /data is not in /etc/fstab")
    assert finding.remedies[0].lines.count("findmnt --output TARGET,UUID,FSTYPE,FSROOT /data") == 1


def test_js021_absent() -> None:
    """Every disk is mounted at the start of its machine."""
    assert silent("JS021", healthy())


STORE = "/data/nats/jetstream"


class Machine(DelegatingFiles):
    """This machine with another /etc/fstab, and a store on a disk that is mounted elsewhere."""

    def __init__(self, fstab: str, mount: str, device: str = "", *units: str) -> None:
        super().__init__(LOCAL)
        self._fstab = fstab
        self._mount = mount
        self._device = device
        self._units = units

    def kind(self, path: Path | str) -> Literal["file", "directory", "other"] | None:
        return "file" if str(path) in self._units else super().kind(path)

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        return Seen(self._fstab.encode(), str(path)) if str(path) == "/etc/fstab" else super().read_file(path, limit)

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        return Seen((), STORE) if str(path) == STORE else super().list_directory(path, limit)

    def disk(self, path: Path) -> Disk | None:  # noqa: ARG002 - all are on one disk
        return Disk(2**40, 2**39, mount=self._mount, device=self._device)


@pytest.mark.parametrize(
    ("fstab", "mount", "unmounted"),
    [
        ("UUID=1 / ext4 defaults 0 1\nUUID=2 /data xfs nofail 0 2\n", "/", "/data"),
        ("UUID=2\t/data/nats/\txfs\tnofail\n", "/data", "/data/nats"),
        ("UUID=2 /data xfs nofail 0 2\n", "/data", ""),
        ("UUID=2 /data xfs nofail 0 2\n", "/data/nats", ""),
        ("UUID=2 /data xfs noauto 0 2\n", "/", ""),
        ("# UUID=2 /data xfs nofail 0 2\n/swap none swap sw 0 0\nUUID=3 /da ext4\nx\n", "/", ""),
        ("", "/", ""),
    ],
)
def test_js020_near_miss_what_fstab_says(fstab: str, mount: str, unmounted: str) -> None:
    """Only a disk that is mounted at the start, around the store, and not there now."""
    directory = StoreDirectory(Path(STORE), StreamConfigReader(str), Machine(fstab, mount))
    directory.read()
    assert directory.store().get().unmounted == unmounted


ROOT_LINE = "UUID=1 / ext4 defaults 0 1\n"


@pytest.mark.parametrize(
    ("fstab", "mount", "device", "not_at_boot"),
    [
        (ROOT_LINE, "/data", "/dev/sdb1", "/data"),
        (f"{ROOT_LINE}UUID=2 /data xfs defaults 0 2\n", "/data", "/dev/sdb1", ""),
        (f"{ROOT_LINE}UUID=2 /data/ xfs noauto 0 2\n", "/data", "/dev/sdb1", ""),
        (ROOT_LINE, "/", "/dev/sda1", ""),
        (ROOT_LINE, "/data", "", ""),
        ("# UNCONFIGURED FSTAB FOR BASE SYSTEM\n", "/data", "/dev/sdb1", ""),
    ],
    ids=["by hand", "in the table", "by somebody else", "the root", "a network", "a container"],
)
def test_js021_near_miss_what_mounts_the_disk(fstab: str, mount: str, device: str, not_at_boot: str) -> None:
    """Only a disk of a machine that mounts its other disks by the table."""
    directory = StoreDirectory(Path(STORE), StreamConfigReader(str), Machine(fstab, mount, device))
    directory.read()
    assert directory.store().get().not_at_boot == not_at_boot


@pytest.mark.parametrize("unit", ["/etc/systemd/system/data.mount", "/run/systemd/generator.late/data.automount"])
def test_js021_near_miss_a_unit_mounts_the_disk(unit: str) -> None:
    """systemd mounts it without a line in the table."""
    directory = StoreDirectory(Path(STORE), StreamConfigReader(str), Machine(ROOT_LINE, "/data", "/dev/sdb1", unit))
    directory.read()
    assert directory.store().get().not_at_boot == ""


@pytest.mark.parametrize(("file", "is_empty"), [("", True), ("msgs/1.blk", False)], ids=["no files", "messages"])
def test_directories_without_files_are_no_streams(tmp_path: Path, file: str, *, is_empty: bool) -> None:
    """A script that resets a node deletes the files and leaves the directories."""
    stream = tmp_path / "jetstream" / USER / "streams" / "KV_jobs"
    (stream / "msgs").mkdir(parents=True)
    if file:
        (stream / file).write_bytes(b"x")
    directory = StoreDirectory(tmp_path / "jetstream", StreamConfigReader(str), LOCAL)
    directory.read()
    assert [each.is_empty for each in directory.found().get()] == [is_empty]


class LostHost(DelegatingFiles):
    """A host that stops responding after the streams of its store were listed, as a pod that is killed then."""

    def kind(self, path: Path | str) -> Literal["file", "directory", "other"] | None:
        return None if str(path).endswith("KV_jobs") else super().kind(path)

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        is_late = str(path).endswith("KV_jobs")
        return Missing.of(Reason.READ_TIMED_OUT) if is_late else super().list_directory(path, limit)


class DeletingServer(DelegatingFiles):
    """A server that deletes a stream after the streams of its store were listed."""

    def kind(self, path: Path | str) -> Literal["file", "directory", "other"] | None:
        if str(path).endswith("KV_jobs"):
            shutil.rmtree(path)
        return super().kind(path)


@pytest.mark.parametrize(("files", "names"), [(LostHost(LOCAL), ["KV_jobs"]), (DeletingServer(LOCAL), [])])
def test_a_stream_without_meta_inf_counts_as_gone_only_if_that_was_seen(tmp_path: Path, files, names) -> None:
    (tmp_path / "jetstream" / USER / "streams" / "KV_jobs" / "msgs").mkdir(parents=True)
    directory = StoreDirectory(tmp_path / "jetstream", StreamConfigReader(str), files)
    directory.read()
    assert [stream.name for stream in directory.found().get()] == names
