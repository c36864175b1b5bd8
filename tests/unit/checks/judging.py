"""What the tests of checks ask of a check: that it is silent, or what it found."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats.logs.digest import LogDigest
from symphony_doctor.formats.logs.lines import LogClock
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.finding import Finding
from symphony_doctor.model.identity import Flaw
from symphony_doctor.model.jetstream import JetStream, StreamState
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import NOW, changed, installed_checks, judge, rebuilt


def silent(code: str, cluster: Cluster) -> bool:
    """Tell whether the check looked at everything and found nothing; what it said instead is in the failure."""
    outcome = judge(code, cluster)
    said = [(finding.title, finding.evidence) for finding in outcome.findings]
    assert outcome.result.status is CheckStatus.PASSED, (outcome.result.status, outcome.result.reason, said)
    return True


def found(code: str, cluster: Cluster) -> tuple[Finding, ...]:
    """Return the check's findings, of which there must be some."""
    outcome = judge(code, cluster)
    assert outcome.result.status is CheckStatus.FAILED, (outcome.result.status, outcome.result.reason)
    return outcome.findings


def only(code: str, cluster: Cluster) -> Finding:
    """Return the one finding of the check."""
    (finding,) = found(code, cluster)
    return finding


def skipped(code: str, cluster: Cluster) -> str:
    """Return the reason for which the check decided nothing."""
    outcome = judge(code, cluster)
    assert outcome.result.status is CheckStatus.SKIPPED, (outcome.result.status, outcome.findings)
    return outcome.result.reason


def with_log(cluster: Cluster, *lines: tuple[float, str], node: str = "node2", truncated: bool = False) -> Cluster:
    """Give a node a log with these lines, each with its age in seconds."""
    text = "".join(
        f"[7] {datetime.fromtimestamp(NOW - ago, UTC).strftime('%Y/%m/%d %H:%M:%S')} {line}\n" for ago, line in lines
    )
    reading = LogDigest("nats.log", lambda text: text)
    reading.begin(f"/{node}/nats.log", 0, LogClock(UTC))
    reading.feed(text.encode())
    return changed(cluster, node, log=Seen(reading.result(truncated=truncated), f"/{node}/nats.log"))


def with_server(cluster: Cluster, node: str, **changes: object) -> Cluster:
    """Change what a node's server reports about itself."""
    server = replace(cluster.node(node).server.get(), **changes)
    return changed(cluster, node, server=Seen(server, "VARZ"))


def value_of(evidence: Evidence[object]) -> object:
    """Return what was seen."""
    assert isinstance(evidence, Seen)
    return evidence.value


def jetstream_of(cluster: Cluster, node: str) -> JetStream:
    """Return what a node's server says of its JetStream."""
    there = cluster.node(node)
    assert there is not None
    evidence = there.jetstream
    assert isinstance(evidence, Seen)
    return evidence.value


def with_streams(cluster: Cluster, change: Callable[[str, StreamState], StreamState | None]) -> Cluster:
    """Change the streams in each server's answer; ``change`` gets the node's name, ``None`` takes the stream away."""
    from symphony_doctor.model.cluster import HeldStream

    nodes: list[Node] = []
    for node in cluster.nodes:
        reported = jetstream_of(cluster, node.name)
        streams = tuple(new for old in reported.streams if (new := change(node.name, old)) is not None)
        nodes.append(
            replace(
                node,
                jetstream=Seen(replace(reported, streams=streams), "JSZ"),
                streams=Seen(tuple(HeldStream(each.account, each.config, each) for each in streams), "JSZ"),
            )
        )
    return rebuilt(cluster, nodes)


def from_files(cluster: Cluster) -> Cluster:
    """Return the snapshot as a run with --offline has it: what only servers tell is not asked for."""
    from symphony_doctor.model.cluster import HeldStream, Kind
    from symphony_doctor.model.evidence import EvidenceState, Missing

    offline = Missing(EvidenceState.NOT_ASKED, "no network (--offline)")
    live = (
        Kind.GREETING, Kind.SERVER, Kind.ROUTES, Kind.JETSTREAM, Kind.META_GROUP, Kind.HEALTH, Kind.RESOLVER_ACCOUNTS,
        Kind.RUNNING, Kind.LOST_CLIENTS,
    )  # fmt: skip
    for node in cluster.nodes:
        directories = node.stream_directories
        assert isinstance(directories, Seen)
        held = tuple(HeldStream(each.account, each.config, None) for each in directories.value if each.config)
        evidence: dict[str, Evidence[object]] = {kind.value: offline for kind in live}
        cluster = changed(cluster, node.name, **evidence, streams=Seen(held, directories.where))
    return cluster


def causes(cluster: Cluster, code: str, *others: str) -> dict[str, str]:
    """Return what each finding of a check is folded under among the others: their codes by subject, '' for none."""
    report = diagnose([each for each in installed_checks() if each.code in {code, *others}], cluster)
    codes = {each.id: each.code for each in report.findings}
    return {
        each.finding.subject.name: codes[each.cause] if each.cause else ""
        for each in report.findings
        if each.code == code
    }


def without_account(cluster: Cluster, node: str, account: str) -> Cluster:
    """Take an account from one node's resolver, and leave its file there damaged."""
    there = cluster.node(node)
    assert there is not None
    files = tuple(
        replace(each, token=Flaw("truncated", "it ends early")) if each.account == account else each
        for each in there.account_files.get()
    )
    return changed(
        cluster,
        node,
        accounts=Seen(there.accounts.get() - {account}, "accounts"),
        account_files=Seen(files, "accounts"),
    )
