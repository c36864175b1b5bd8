"""Accounts whose requests to the JetStream API the servers mostly refuse."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    State,
    Subject,
    check,
    known,
)
from symphony_doctor.internal_api import cluster_finding, require, retention

from ..common.causes import DIVIDED, LESS_REDUNDANT, anywhere, of_same_account, of_same_subject
from ..common.samples import seconds_between
from ..common.wording import account_words
from ..remedies.commands import show

_STILL_REFUSED = 2
"""Refusals between two samples that show a client which still retries."""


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
    values = yield from require(cluster, lambda node: node.jetstream)
    for name, seen in values.items():
        if seen.value.enabled and seen.value.api is None:
            yield Gap(name, Missing(State.NOT_ASKED, "an earlier release did not read the API counters", seen.where))
    before = _counters(cluster.earlier.value) if isinstance(cluster.earlier, Seen) else None
    for account, (errors, total, node) in sorted(_counters(cluster).items()):
        if errors < least_errors or 100 * errors <= most_percent * total:
            continue
        counted = [f"{errors:,} of {total:,} refused since the servers started"]
        if before is not None:
            errors_before, total_before, _ = before.get(account, (errors, total, node))
            refused = errors - errors_before
            requests = total - total_before
            if refused < _STILL_REFUSED or 100 * refused <= most_percent * requests:
                continue
            counted.append(f"{refused:,} of {requests:,} refused in the last {seconds_between(cluster):.0f} s")
        bucket = _indirect_bucket(cluster, account)
        name = account_words(cluster, account)
        yield cluster_finding(
            title=f"The servers refuse {100 * errors // max(total, errors)} % of the JetStream API requests of account "
            f"{name}",
            detail=f"These can be reads of missing keys, which count as errors in {bucket}."
            if bucket
            else f"A client retries a request that fails: {counted[-1]}.",
            subject=Subject("account", account),
            evidence=(EvidenceEntry(node, "JSZ", f"at most {most_percent:g} % refused", each) for each in counted),
            remedies=Remedy(
                f"Show the next requests with their clients and errors, with credentials of account {name}",
                (show("sub", "--count", "10", "--wait", "30s", "--raw", "$JS.EVENT.ADVISORY.API"),),
            ),
            severity=Severity.INFO if bucket else None,
        )


def _counters(cluster: Cluster) -> dict[str, tuple[int, int, str]]:
    """Return the errors and requests of each account, and the node with these numbers.

    Each server reports the sum over all servers, with some delay, so the highest one is the newest.
    """
    found: dict[str, tuple[int, int, str]] = {}
    for node, seen in known(cluster, lambda node: node.jetstream)[0].items():
        for each in seen.value.account_api:
            found[each.account] = max(found.get(each.account, (0, 0, "")), (each.errors, each.total, node))
    return found


def _indirect_bucket(cluster: Cluster, account: str) -> str:
    """Return a bucket of an account that clients read through the API; empty if it has none."""
    for stream in cluster.streams:
        is_bucket = stream.account == account and stream.name.startswith(("KV_", "OBJ_"))
        if is_bucket and retention.setting(stream.config, "allow_direct") != "true":
            return stream.name
    return ""
