"""Checks streams and accounts against the defaults of newer nats-server versions."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    RequestEffect,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import gaps_of, node_finding, one_sample, remedy_from_advice, upgrade_risks


@one_sample("it is a note on a later upgrade")
@check(
    "SV020",
    name="upgrade-defaults",
    severity=Severity.INFO,
    needs=(Kind.VERSION, Kind.JETSTREAM),
    affects_requests=RequestEffect.NONE,
)
def upgrade_defaults(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Streams or accounts exceed a default of a newer series of nats-server.

    What it means: they work now, and some of their requests fail after an upgrade. From 2.12 on, the servers refuse
    JetStream requests with unknown fields. From 2.15 on, a stream gets at most 1,000 consumers, unless it or its
    account has a positive limit.

    How it is seen: the doctor counts the consumers of each stream. Servers of 2.11 log the requests with unknown
    fields; those of 2.10 do not. `restart --run` has the same warning in its plan.

    What else it could be: you plan no upgrade.

    By hand: follow the remedy before you upgrade.

    Verify: `symphony-doctor run -v` shows no SV020.
    """
    yield from gaps_of(cluster, Kind.VERSION, Kind.JETSTREAM)
    for risk in upgrade_risks(cluster):
        default = risk.default
        expected = f"within the default of {default.versions.since[0]}"
        yield node_finding(
            title=risk.title,
            detail=risk.detail,
            subject=Subject("setting", default.key),
            nodes=risk.nodes,
            evidence=(EvidenceEntry(risk.nodes[0], default.key, expected, affected) for affected in risk.affected),
            remedies=remedy_from_advice(default.advice),
        )
