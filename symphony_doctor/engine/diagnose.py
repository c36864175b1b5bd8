"""From a snapshot and checks to a report: the whole of the engine in one call."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from symphony_doctor import __version__
from symphony_doctor.engine.expiry import certificate_expiries, jwt_expiries
from symphony_doctor.engine.explain import explain
from symphony_doctor.engine.fallback import without_explained
from symphony_doctor.engine.ineffective import Ineffective, with_earlier_attempts
from symphony_doctor.engine.lasting import run_lasting
from symphony_doctor.engine.mute import mute
from symphony_doctor.engine.overview import overview_of
from symphony_doctor.engine.pending_edits import with_pending_edits
from symphony_doctor.engine.rebuilds import with_rebuilds
from symphony_doctor.engine.run import DEADLINE, Outcome
from symphony_doctor.engine.safeguard import safeguard
from symphony_doctor.engine.shared_files import merge_shared_files, name_shared_files
from symphony_doctor.engine.timeouts import timeouts_of
from symphony_doctor.engine.waits import with_waits
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, Kind, Node
from symphony_doctor.model.evidence import Missing, Reason, Seen, State
from symphony_doctor.model.judging import DEFAULT_JUDGING, Judging
from symphony_doctor.model.lookup import account_name
from symphony_doctor.model.report import CheckResult, CustomThreshold, NodeCoverage, Report
from symphony_doctor.steps.render import Renderer
from symphony_doctor.steps.shared_restart import share_restart
from symphony_doctor.steps.surroundings import Surroundings

_SOURCES: tuple[tuple[str, tuple[Kind, ...]], ...] = (
    ("files", (Kind.SYMPHONY_CONFIG, Kind.NATS_CONFIG, Kind.ACCOUNT_FILES, Kind.STREAM_DIRECTORIES, Kind.STORE)),
    (
        "nats",
        (Kind.SERVER, Kind.ROUTES, Kind.JETSTREAM, Kind.META_GROUP, Kind.HEALTH, Kind.RESOLVER_ACCOUNTS),
    ),
    ("account", (Kind.PING,)),
    ("info", (Kind.GREETING,)),
    ("logs", (Kind.LOG,)),
    ("http", (Kind.UI,)),
)


def diagnose(
    checks: Iterable[Check],
    cluster: Cluster,
    *,
    problems: Iterable[str] = (),
    deadline: float = DEADLINE,
    judging: Judging = DEFAULT_JUDGING,
    surroundings: Surroundings | None = None,
    ineffective: Ineffective | None = None,
) -> Report:
    """Run ``checks`` over ``cluster`` and return the report, root causes first, and without what is muted."""
    outcomes = run_lasting(checks, cluster, deadline=deadline, parameters=judging.parameters)
    return report_of(
        outcomes, cluster, problems=problems, judging=judging, surroundings=surroundings, ineffective=ineffective
    )


def report_of(
    outcomes: Sequence[Outcome],
    cluster: Cluster,
    *,
    later: Cluster | None = None,
    problems: Iterable[str] = (),
    judging: Judging = DEFAULT_JUDGING,
    surroundings: Surroundings | None = None,
    ineffective: Ineffective | None = None,
) -> Report:
    """Return the report of checks that have run. A second sample, ``later``, decides which remedies are safe."""
    outcomes = without_explained(merge_shared_files(outcomes, cluster), cluster)
    selected_checks = tuple(each.check for each in outcomes)
    report = Report(
        doctor_version=__version__,
        generated_at=cluster.observed_at,
        cluster_name=cluster.name,
        nodes=coverage(cluster),
        results=tuple(outcome.result for outcome in outcomes),
        findings=safeguard(
            name_shared_files(with_rebuilds(explain(outcomes), cluster if later is None else later), cluster),
            cluster if later is None else later,
            {each.code for each in selected_checks if each.protects_data},
            {each.code for each in selected_checks if each.repairs_start},
        ),
        problems=tuple(problems),
        unseen=(*cluster.unseen, *_refused(cluster, [outcome.result for outcome in outcomes])),
        timeouts=timeouts_of(cluster, (outcome.result for outcome in outcomes)),
        overview=overview_of(cluster),
        thresholds=_thresholds(selected_checks, judging),
        has_unread_config=any(
            isinstance(each, Missing) and each.state not in {State.NOT_ASKED, State.ABSENT}
            for node in cluster.nodes
            for each in (node.nats_config, node.symphony_config)
        ),
        access=tuple(
            replace(each, account=account_name(cluster, each.account) or each.account[:8]) for each in cluster.access
        ),
        certificates=certificate_expiries(cluster),
        jwts=jwt_expiries(cluster),
    )
    if ineffective:
        reviewed = (with_earlier_attempts(reported, cluster, ineffective) for reported in report.findings)
        report = replace(report, findings=tuple(reviewed))
    report = share_restart(with_waits(mute(report, selected_checks, judging.mutes)))
    report = replace(report, findings=with_pending_edits(report.findings, cluster))
    renderer = Renderer(cluster, surroundings)
    findings, muted = (
        tuple(each.with_remedies(renderer.remedies(each.finding)) for each in some)
        for some in (report.findings, report.muted)
    )
    return replace(report, findings=findings, muted=muted)


def _refused(cluster: Cluster, results: Iterable[CheckResult]) -> tuple[str, ...]:
    """Name the credentials that were refused, where no check that ran needed them: they were given to be used."""
    if any(gap.missing.reason in _REFUSALS for result in results for gap in result.gaps):
        return ()
    found = [getattr(node, kind) for node in cluster.nodes for kind in dict(_SOURCES)["nats"]]
    found += (each.failure for each in cluster.access)
    refused = [each for each in found if isinstance(each, Missing) and each.reason in _REFUSALS]
    return tuple(each.why for each in refused[:1])


_REFUSALS = frozenset({Reason.CREDENTIALS_REFUSED, Reason.CREDENTIALS_EXPIRED, Reason.NOT_SYSTEM_ACCOUNT})


def _thresholds(checks: Iterable[Check], judging: Judging) -> tuple[CustomThreshold, ...]:
    """Return what was judged by other than the usual thresholds."""
    usual = {(check.code, each.name): each.default for check in checks for each in check.parameters}
    return tuple(
        CustomThreshold(code, name, value, usual[code, name])
        for code, named in judging.parameters.items()
        for name, value in named.items()
        if (code, name) in usual and value != usual[code, name]
    )


def coverage(cluster: Cluster) -> tuple[NodeCoverage, ...]:
    """Return what each node was looked at by, and what could not be had of it."""
    return tuple(map(_coverage, cluster.nodes))


def _coverage(node: Node) -> NodeCoverage:
    sources = []
    missing = []
    for name, kinds in _SOURCES:
        evidence = [getattr(node, kind) for kind in kinds]
        # an ordinary account sees routes, too
        if any(isinstance(each, Seen) and not each.is_inferred for each in evidence):
            sources.append(name)
        lacking = (each for each in evidence if isinstance(each, Missing))
        missing += [f"{name}: {each.why}" for each in lacking if each.state not in {State.NOT_ASKED, State.ABSENT}]
    config = node.nats_config.where if node.nats_config.where.endswith("nats.config") else ""
    is_pod = isinstance(node.pod, Seen) and bool(node.pod.value.namespace)
    return NodeCoverage(node.name, tuple(sources), tuple(dict.fromkeys(missing)), config, is_pod)
