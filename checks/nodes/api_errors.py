"""Accounts whose requests to the JetStream API the servers mostly refuse."""

from __future__ import annotations

from typing import NamedTuple

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    Subject,
    check,
    known,
)
from symphony_doctor.internal_api import cluster_finding, require, retention

from ..common.causes import DIVIDED, LESS_REDUNDANT, anywhere, of_same_account, of_same_subject
from ..common.samples import seconds_between
from ..common.wording import account_text
from ..remedies.commands import show

_STILL_REFUSED = 2
"""Refusals between two samples that show a client which still retries."""


class _ApiCounters(NamedTuple):
    """The refused and the total JetStream API requests of an account, and the node that reported these numbers."""

    errors: int
    total: int
    node: str


@check(
    "SV015",
    name="api-requests-refused",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM,),
    must_last=True,
    is_fallback=True,
    explained_by=(
        *DIVIDED,
        *LESS_REDUNDANT,
        *anywhere("QU001", "JS006", "JS019", "RT006", "CF002", "CF013"),
        *anywhere("JS009", "JS017", "SV006", severity=Severity.ERROR),
        *of_same_account("JS004", "JS005", "CO002"),
        *of_same_subject("LG005", severity=Severity.WARNING),
    ),
    link="client",
    affects_requests=RequestEffect.LIKELY,
)
def api_requests_refused(
    cluster: Cluster, *, most_percent: float = 60, least_errors: float = 100
) -> Iterator[Finding | Gap]:
    """The servers refuse most JetStream API requests of an account, and no other finding explains it.

    What it means: a client retries something that cannot succeed, such as a consumer on a stream that does not exist.
    The servers do not log these errors.

    How it is seen: the servers count the requests and errors of each account since their start (JSZ). There are at
    least least_errors errors, and they are more than most_percent of the requests. The same share of the requests
    between two samples is refused.

    What else it could be: a client that polls for a message or a key that does not exist yet. The servers count 'not
    found' as an error, except for direct reads. If the account has a bucket without allow_direct, the finding is
    information only.

    By hand: subscribe to $JS.EVENT.ADVISORY.API in the account. Each message contains a request, its client and the
    error.

    Verify: the number of errors in `nats account info` no longer grows.
    """
    jetstreams = yield from require(cluster, lambda node: node.jetstream)
    for name, seen in jetstreams.items():
        if seen.value.enabled and seen.value.api is None:
            yield Gap(
                name, Missing(EvidenceState.NOT_ASKED, "an earlier release did not read the API counters", seen.where)
            )
    earlier_counters = _counters(cluster.earlier.value) if isinstance(cluster.earlier, Seen) else None
    for account, counters in sorted(_counters(cluster).items()):
        if not _is_mostly_refused(counters, least_errors, most_percent):
            continue
        measurements = [f"{counters.errors:,} of {counters.total:,} refused since the servers started"]
        # the errors may be old, so if there is an earlier sample, requests must have been refused since then too
        if earlier_counters is not None:
            recent = _increase(counters, earlier_counters.get(account))
            if not _is_mostly_refused(recent, _STILL_REFUSED, most_percent):
                continue
            seconds = seconds_between(cluster)
            measurements.append(f"{recent.errors:,} of {recent.total:,} refused in the last {seconds:.0f} s")
        yield _refusals_finding(cluster, account, counters, measurements, most_percent)


def _is_mostly_refused(counters: _ApiCounters, least_errors: float, most_percent: float) -> bool:
    return counters.errors >= least_errors and 100 * counters.errors > most_percent * counters.total


def _increase(counters: _ApiCounters, earlier: _ApiCounters | None) -> _ApiCounters:
    """Return the errors and requests since an earlier sample. Both are 0 for an account that the sample lacks."""
    if earlier is None:
        return counters._replace(errors=0, total=0)
    return counters._replace(errors=counters.errors - earlier.errors, total=counters.total - earlier.total)


def _refusals_finding(
    cluster: Cluster, account: str, counters: _ApiCounters, measurements: list[str], most_percent: float
) -> Finding:
    """Return the finding for an account whose requests are mostly refused. The last measurement is the most recent.

    It is only information if the account has a bucket without direct reads, where a missing key counts as an error.
    """
    name = account_text(cluster, account)
    # the maximum keeps the result at or below 100
    refused_percent = 100 * counters.errors // max(counters.total, counters.errors)
    bucket = _indirect_bucket(cluster, account)
    if bucket:
        detail = f"These can be reads of missing keys, which count as errors in {bucket}."
    else:
        detail = f"A client retries a request that fails: {measurements[-1]}."
    return cluster_finding(
        title=f"The servers refuse {refused_percent} % of the JetStream API requests of account {name}",
        detail=detail,
        subject=Subject("account", account),
        evidence=(
            EvidenceEntry(counters.node, "JSZ", f"at most {most_percent:g} % refused", text) for text in measurements
        ),
        remedies=Remedy(
            f"Show the next requests with their clients and errors, with credentials of account {name}",
            (show("sub", "--count", "10", "--wait", "30s", "--raw", "$JS.EVENT.ADVISORY.API"),),
        ),
        severity=Severity.INFO if bucket else None,
    )


def _counters(cluster: Cluster) -> dict[str, _ApiCounters]:
    """Return the API counters of each account.

    Each server reports the sum over all servers, with some delay, so the highest one is the newest.
    """
    jetstreams, _ = known(cluster, lambda node: node.jetstream)
    highest: dict[str, _ApiCounters] = {}
    for node, seen in jetstreams.items():
        for usage in seen.value.account_api:
            counters = _ApiCounters(usage.errors, usage.total, node)
            highest[usage.account] = max(highest.get(usage.account, counters), counters)
    return highest


def _indirect_bucket(cluster: Cluster, account: str) -> str:
    """Return a bucket of an account that clients read through the API; empty if it has none."""
    for stream in cluster.streams:
        is_bucket = stream.account == account and stream.name.startswith(("KV_", "OBJ_"))
        if is_bucket and retention.setting(stream.config, "allow_direct") != "true":
            return stream.name
    return ""
