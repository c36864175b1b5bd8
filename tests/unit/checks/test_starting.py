"""The fatal line that a log ends with decides how a node is started."""

from __future__ import annotations

from datetime import UTC

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    Cluster,
    Disk,
    EvidenceState,
    FatalReason,
    Finding,
    Missing,
    Port,
    PortCertificate,
    Reason,
    Running,
    Seen,
)
from symphony_doctor.formats.logs.digest import LogDigest
from symphony_doctor.formats.logs.lines import LogClock
from symphony_doctor.testing import changed, healthy
from tests.unit.held_streams import with_meta_log

from .judging import causes, only, silent

STORE = "/node2/storage/jetstream"
FATAL = "[7] 2026/12/17 10:00:00.5 [FTL] {}\n"
JETSTREAM = "Can't start JetStream: "

# what nats-server 2.15.1 wrote where it could not start
REASONS = {
    JETSTREAM + "storage directory is not a directory": (FatalReason.PERMISSION, "chown -h"),
    JETSTREAM + f"mkdir {STORE}/$SYS: permission denied": (FatalReason.PERMISSION, f"{STORE}"),
    JETSTREAM + f"could not create storage directory - mkdir {STORE}: read-only file system": (
        FatalReason.READ_ONLY,
        "findmnt",
    ),
    'Error listening on port: 0.0.0.0:4222, "listen tcp 0.0.0.0:4222: bind: address already in use"': (
        FatalReason.ADDRESS_IN_USE,
        "sport = :4222",
    ),
    'Error listening on port: 0.0.0.0:80, "listen tcp 0.0.0.0:80: bind: permission denied"': (
        FatalReason.PERMISSION,
        "nats.config",
    ),
    "Unable to listen for websocket connections: listen tcp 0.0.0.0:222: bind: permission denied": (
        FatalReason.PERMISSION,
        "nats.config",
    ),
    'Error listening on port: 10.9.9.9:4222, "listen tcp 10.9.9.9:4222: bind: cannot assign requested address"': (
        FatalReason.FOREIGN_ADDRESS,
        "ip -brief address",
    ),
    "Error listening on router port: 6222 - listen tcp 0.0.0.0:6222: socket: too many open files": (
        FatalReason.OPEN_FILES,
        "systemctl edit symphony",
    ),
    JETSTREAM + f"write {STORE}/meta.inf.tmp: no space left on device": (FatalReason.DISK, f"df -h {STORE}"),
    JETSTREAM + "raft: snapshot corrupt": (FatalReason.SNAPSHOT, "/_js_/_meta_ "),
    JETSTREAM + "encrypted store encountered with no main key": (FatalReason.ENCRYPTION, "grep -nE key|cipher"),
    JETSTREAM + "chacha20poly1305: message authentication failed": (FatalReason.ENCRYPTION, "nats.config"),
    "Could not write pidfile: strange": (FatalReason.OTHER, "journalctl"),
}


TAKEN = next(text for text, (reason, _) in REASONS.items() if reason is FatalReason.ADDRESS_IN_USE)


def down(log: str, name: str = "node2", cluster: Cluster | None = None) -> Cluster:
    """Let a node be down, and its log be this one."""
    reading = LogDigest("nats.log", lambda text: text)
    reading.begin(f"/{name}/nats.log", 0, LogClock(UTC))
    reading.feed(log.encode())
    return changed(
        cluster or healthy(3),
        name,
        running=Seen(Running(up=False, how="connection refused"), "INFO"),
        log=Seen(reading.result(truncated=False), f"/{name}/nats.log"),
    )


def lines(finding: Finding) -> str:
    return "\n".join(line for remedy in finding.remedies for line in remedy.lines)


@pytest.mark.parametrize("text", REASONS)
def test_the_reason_is_quoted_and_removed_before_the_start(text: str) -> None:
    reason, command = REASONS[text]
    cluster = down(FATAL.format(text))
    node = cluster.node("node2")
    assert node is not None
    fatal = node.log.get()[0].fatal
    assert fatal is not None
    assert (fatal.reason, fatal.text) == (reason, text)

    finding = only("QU002", cluster)
    assert f"The log of node2 ends with: {text}." in finding.detail
    (remedy,) = finding.remedies
    assert remedy.follow_ups == ("Start Symphony on node2",)
    commands = lines(finding).replace("'", "")
    assert commands.index(command) < commands.index("systemctl start symphony")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("nats-server: nats.config:4:1: unknown field", FatalReason.CONFIGURATION),
        ("Dec 17 10:00:00 host nats-server[7]: panic: runtime error: index out of range", FatalReason.OTHER),
        ("symphony.service: A process of this unit has been killed by the OOM killer.", FatalReason.MEMORY),
        ('{"level":"fatal","msg":"listen: address already in use"}', FatalReason.ADDRESS_IN_USE),
    ],
    ids=["before there is a log", "panic", "no memory", "JSON"],
)
def test_fatal_lines_of_other_writers(line: str, reason: FatalReason) -> None:
    node = down(f"{line}\n").node("node2")
    assert node is not None
    fatal = node.log.get()[0].fatal
    assert fatal is not None
    assert fatal.reason is reason


@pytest.mark.parametrize(
    "log",
    [
        FATAL.format(JETSTREAM + "raft: snapshot corrupt") + "[8] 2026/12/17 11:00:00.5 [INF] Server is ready\n",
        "[7] 2026/12/17 10:00:00.5 [INF] Starting nats-server\n",
        "[7] 2026/12/17 10:00:00.5 [ERR] http: panic serving 10.0.0.1: broken pipe\n",
    ],
    ids=["ready since", "nothing fatal", "a panic that was caught"],
)
def test_without_a_reason_the_node_is_started(log: str) -> None:
    finding = only("QU002", down(log))
    assert "ends with" not in finding.detail
    assert finding.remedies[0].title.startswith("Start Symphony on node2 and check")


def test_another_process_on_the_port_is_no_server_that_hangs() -> None:
    """Something accepts connections and does not respond: the log of the server tells that it is not the server."""
    taken = FATAL.format(
        'Error listening on port: 0.0.0.0:4222, "listen tcp 0.0.0.0:4222: bind: address already in use"'
    )
    hangs = Seen(Running(up=False, how="does not respond", hangs=True), "INFO")
    finding = only("QU002", changed(down(taken), "node2", running=hangs))
    assert finding.remedies[0].title.startswith("Stop the process")
    assert "port 4222 on node2" in finding.remedies[0].title
    started = changed(down(taken + "[8] 2026/12/17 11:00:00.5 [INF] Starting nats-server\n"), "node2", running=hangs)
    assert only("QU002", with_meta_log(started, "node2")).remedies[0].title.startswith("Restart Symphony on node2")


def test_a_port_that_is_free_again_is_no_reason() -> None:
    """Nothing listens where the server found another process before."""
    taken = FATAL.format(
        'Error listening on port: 0.0.0.0:4222, "listen tcp 0.0.0.0:4222: bind: address already in use"'
    )
    cluster = changed(down(taken), "node2", greeting=Missing.of(Reason.REFUSED, "node2:4222"))
    assert only("QU002", cluster).remedies[0].title.startswith("Start Symphony on node2")


def test_a_missing_certificate_keeps_a_server_from_starting() -> None:
    """It fails before it has a log: the file that nats.config names is not there."""
    missing = Missing(EvidenceState.UNREADABLE, "", "/node2/tls/server.pem", Reason.NOT_FOUND)
    entries = Seen((PortCertificate(Port.CLIENT, "/node2/tls/server.pem", missing, live=False),), "")
    cluster = changed(down(""), "node2", certificates=entries)
    assert "The certificate file /node2/tls/server.pem does not exist" in only("CF001", cluster).detail
    assert only("QU002", cluster).remedies == ()
    assert causes(cluster, "QU002", "CF001") == {"quorum": "CF001"}


def test_an_orderly_shutdown_is_told() -> None:
    """Somebody stopped the node: nothing is wrong with it."""
    finding = only("QU002", down("[7] 2026/12/17 10:00:00.5 [INF] Initiating Shutdown...\n"))
    assert "log of node2" in finding.detail
    assert "clean shutdown" in finding.detail


def test_the_reason_of_systemd_follows_an_orderly_shutdown() -> None:
    """The restart has stopped the server, and systemd has failed before the next one ran."""
    prefix = "2026-12-17T10:00:0{}+00:00 node2 "
    lines = (
        prefix.format("0.500") + "symphony[7]: [7] 2026/12/17 10:00:00.5 [INF] Initiating Shutdown...",
        prefix.format("1.000") + "(true)[8]: symphony.service: Failed at step GROUP spawning true: No such process",
        prefix.format("1.010") + "systemd[1]: symphony.service: Control process exited, code=exited, status=216/GROUP",
    )
    finding = only("QU002", down("".join(f"{line}\n" for line in lines)))
    assert "Failed at step GROUP" in finding.detail
    assert "clean shutdown" not in finding.detail


def test_a_disk_that_is_full_is_one_finding() -> None:
    """The node that is down has it as its reason; the check on disks does not repeat it."""
    cluster = down(FATAL.format(f"{JETSTREAM}write {STORE}/meta.inf.tmp: no space left on device"))
    node = cluster.node("node2")
    assert node is not None
    full = replace(node.store.get(), disk=Disk(2**40, 0))
    assert silent("JS009", changed(cluster, "node2", store=Seen(full, STORE), jetstream=healthy(3).nodes[1].jetstream))
    assert only("QU002", cluster).remedies[0].title.startswith(f"Free disk space for {STORE} on node2")


def test_damaged_states_of_a_majority_are_replaced_by_that_of_the_last_node() -> None:
    """Moved aside on both, their empty meta groups would outvote the one that is whole."""
    log = FATAL.format(JETSTREAM + "raft: snapshot corrupt")
    finding = only("QU001", down(log, "node3", down(log)))
    title = finding.remedies[0].title
    assert title.startswith("Replace")
    assert "on node2 and node3 with" in title
    assert "state of node1" in title
    assert not any("move the damaged" in remedy.text.lower() for remedy in finding.remedies)
