"""Failed steps of a probe: logins, messages and the temporary bucket."""

from __future__ import annotations

from symphony_doctor.api import (
    Claim,
    ClaimKind,
    Cluster,
    Doctor,
    EvidenceEntry,
    Finding,
    Gap,
    Iterable,
    Iterator,
    Kind,
    Missing,
    ProbeClient,
    ProbeResults,
    ProbeStep,
    Reason,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    Subject,
    check,
    plural,
)
from symphony_doctor.internal_api import cluster_finding, node_finding

from ..common.causes import anywhere, on_same_node
from ..common.wording import listing

_DIAGNOSE = Remedy("Find the cause", (Doctor("run"),))
_NO_CLIENT = Missing.of(Reason.NO_CONNECTION, detail="no login succeeded")
_NO_PAIRS = Missing.of(Reason.NO_CONNECTION, detail="not all nodes were found; use --server for each node")


@check(
    "PR001",
    name="probe-login",
    severity=Severity.ERROR,
    needs=(Kind.PROBE,),
    transient=True,
    affects_requests=RequestEffect.NONE,
)
def probe_login(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A client cannot log in through a node or a public address.

    What it means: users and extensions that connect there get no connection to NATS.

    How it is seen: only by `symphony-doctor probe`. It connects to the client port of each node, and to the NATS port
    and the WebSocket of the public address, and logs in as a user of an ordinary account.

    What else it could be: a node that is starting. These are not findings, and the check is skipped: an address that is
    unreachable only from the doctor's machine, an unknown CA, an account at its limit of connections, and a credentials
    file that no server accepts.

    By hand: run `symphony-doctor run`, which looks for the cause.

    Verify: `symphony-doctor probe` shows a time in the column `login`.
    """
    results = cluster.probe.get()
    if not results.clients:
        yield Gap(None, Missing.of(Reason.NO_CONNECTION, detail="no node found"))
    yield from (_gap(each, each.login) for each in results.clients if not (each.login.is_passed or each.login.is_fault))
    if failed := [each for each in results.clients if each.login.is_fault]:
        names = [each.name for each in failed]
        direct = tuple(each.name for each in failed if not each.is_public)
        accounts = (results.account,) if results.account else ()
        yield node_finding(
            title=f"Clients cannot log in through {listing(names)}",
            detail=_sentence(failed[0].login, failed[0].name if len(failed) > 1 else ""),
            subject=_subject(failed[0]) if len(failed) == 1 else Subject("cluster", ", ".join(names)),
            nodes=_nodes(failed),
            evidence=(_entry(each.name, "login", each.login) for each in failed),
            remedies=_DIAGNOSE,
            claims=(Claim(ClaimKind.LOGIN_FAILS, direct, accounts),) if direct else (),
        )


@check(
    "PR002",
    name="probe-messages",
    severity=Severity.ERROR,
    needs=(Kind.PROBE,),
    transient=True,
    explained_by=on_same_node("PR001"),
    affects_requests=RequestEffect.NONE,
)
def probe_messages(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A message that is published through one node does not reach a subscriber on another.

    What it means: a request fails or succeeds depending on the nodes that the user and the extension are connected to.

    How it is seen: only by `symphony-doctor probe`. Each of its connections publishes to each other one, on a random
    subject below `_INBOX`, until the message arrives or the timeout is over.

    What else it could be: a route that is reconnecting.

    By hand: run `symphony-doctor run`, which examines the routes.

    Verify: `symphony-doctor probe` shows a time in each column of the messages.
    """
    results = cluster.probe.get()
    clients = {each.name: each for each in results.clients if each.login.is_passed}
    steps = [(one, clients[name], step) for one in clients.values() for name, step in one.messages]
    yield from _unknown(results, ((one, step) for one, _, step in steps))
    greetings = [node.greeting.value for node in cluster.nodes if isinstance(node.greeting, Seen)]
    if not cluster.nodes or (cluster.size == 1 and any(each.cluster for each in greetings)):
        yield Gap(None, _NO_PAIRS)
    failed = [each for each in steps if each[2].is_fault]
    # a public address fails with the node that it leads to
    failed = [each for each in failed if not (each[0].is_public or each[1].is_public)] or failed
    while failed:
        # the client with most failures explains all of its own
        counts = {name: sum(name in {one.name, other.name} for one, other, _ in failed) for name in clients}
        worst = clients[max(counts, key=counts.__getitem__)]
        own = [each for each in failed if worst in each[:2]]
        failed = [each for each in failed if worst not in each[:2]]
        others = [each for each in clients.values() if each is not worst and any(each in pair[:2] for pair in own)]
        others = [each for each in others if not each.is_public] or others
        partners = listing(each.name for each in others) if others else "each other"
        yield node_finding(
            title=f"Clients of {worst.name} cannot exchange messages with {partners}",
            detail=_sentence(own[0][2]),
            subject=_subject(worst),
            # a public address can lead to a node that the probe could not log in to
            nodes=_nodes((worst, *(_refusing(results) if worst.is_public else others))),
            evidence=(_entry(one.name, f"message to {other.name}", step) for one, other, step in own),
            remedies=_DIAGNOSE,
        )


@check(
    "PR003",
    name="probe-bucket",
    severity=Severity.ERROR,
    needs=(Kind.PROBE,),
    transient=True,
    explained_by=on_same_node("PR002", "PR001"),
    affects_requests=RequestEffect.NONE,
)
def probe_bucket(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A bucket with the cluster's replica count cannot be created, written or read.

    What it means: Symphony and its extensions cannot store data in new buckets. Existing buckets may still work.

    How it is seen: only by `symphony-doctor probe`. It creates a temporary bucket of 8 KiB. Each connection writes one
    key, and reads the key of another connection.

    What else it could be: an election that lasts longer than the timeout. If the limits of the account or the
    permissions of the user do not allow the bucket, the check is skipped.

    By hand: run `symphony-doctor run`, which examines the meta group, the stores and the limits.

    Verify: `symphony-doctor probe` shows a time in the columns `write` and `read`.
    """
    results = cluster.probe.get()
    bucket = results.bucket
    clients = [each for each in results.clients if each.login.is_passed]
    if bucket.create.is_fault:
        yield node_finding(
            title=f"A bucket with {plural(bucket.replicas, 'replica')} cannot be created",
            detail=_sentence(bucket.create),
            subject=Subject("cluster", "new bucket"),
            nodes=(node.name for node in cluster.nodes),
            evidence=_entry(bucket.name, "create", bucket.create),
            remedies=_DIAGNOSE,
        )
        return
    if not bucket.create.is_passed:
        yield Gap(None, bucket.create.failure or (Missing.of(Reason.INTERRUPTED) if clients else _NO_CLIENT))
        return
    writes = [(each, each.write) for each in clients]
    reads = [(each, each.read) for each in clients]
    yield from _unknown(results, (*writes, *reads) if any(step.is_passed for _, step in writes) else writes)
    failed = {
        verb: found
        for verb, steps in (("written", writes), ("read", reads))
        if (found := [(client, step) for client, step in steps if step.is_fault])
    }
    if failed:
        through = list(dict.fromkeys(client for steps in failed.values() for client, _ in steps))
        yield node_finding(
            title=f"A new bucket cannot be {' or '.join(failed)} through {listing(each.name for each in through)}",
            detail=_sentence(next(iter(failed.values()))[0][1]),
            subject=Subject("cluster", "new bucket"),
            # a node that is down can be the one that was to lead the bucket
            nodes=_nodes((*through, *_refusing(results))),
            evidence=(_entry(each.name, verb, step) for verb, steps in failed.items() for each, step in steps),
            remedies=_DIAGNOSE,
        )


@check(
    "PR004",
    name="probe-bucket-left",
    severity=Severity.WARNING,
    needs=(Kind.PROBE,),
    transient=True,
    explained_by=anywhere("PR003"),
    affects_requests=RequestEffect.NONE,
)
def probe_bucket_left(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The temporary bucket of a probe could not be removed.

    What it means: the bucket counts against the account's limits, with one stream and 8 KiB for each replica.

    How it is seen: only by `symphony-doctor probe`. The request to delete its own bucket, or that of a killed probe,
    returned an error or no response.

    What else it could be: only the response was lost, and the bucket is gone.

    By hand: when the cluster is healthy, run `symphony-doctor probe` with the same account. It removes the bucket.

    Verify: `nats kv ls` shows no bucket whose name begins with `symphony_doctor_probe_`.
    """
    results = cluster.probe.get()
    if not any(each.login.is_passed for each in results.clients):
        yield Gap(None, _NO_CLIENT)
    for name, step in ((results.bucket.name, results.bucket.remove), *results.bucket.leftovers):
        if step.failure is not None:
            yield cluster_finding(
                title=f"The temporary bucket {name} may remain",
                detail=_sentence(step),
                subject=Subject("bucket", name, results.account or None),
                evidence=_entry(name, "remove", step),
                remedies=Remedy("Run the probe again when the cluster is healthy", (Doctor("probe"),)),
            )


def _unknown(results: ProbeResults, steps: Iterable[tuple[ProbeClient, ProbeStep]]) -> Iterator[Gap]:
    """Yield a gap for each step without a result, or one gap if there was no connection."""
    if not any(each.login.is_passed for each in results.clients):
        yield Gap(None, _NO_CLIENT)
        return
    lacking = (each for each in results.clients if not each.is_public and not each.login.is_passed)
    yield from (Gap(each.name, each.login.failure or _NO_CLIENT) for each in lacking)
    yield from dict.fromkeys(_gap(client, step) for client, step in steps if not (step.is_passed or step.is_fault))


def _refusing(results: ProbeResults) -> list[ProbeClient]:
    return [each for each in results.clients if each.login.is_fault and not each.is_public]


def _gap(client: ProbeClient, step: ProbeStep) -> Gap:
    return Gap(None if client.is_public else client.name, step.failure or Missing.of(Reason.INTERRUPTED))


def _subject(client: ProbeClient) -> Subject:
    return Subject("address" if client.is_public else "node", client.name)


def _nodes(clients: Iterable[ProbeClient]) -> tuple[str, ...]:
    names = (each.node if each.is_public else each.name for each in clients)
    return tuple(dict.fromkeys(filter(None, names)))


def _sentence(step: ProbeStep, place: str = "") -> str:
    return f"Reason{f' for {place}' if place else ''}: {step.failure.why}." if step.failure is not None else ""


def _entry(source: str, where: str, step: ProbeStep) -> EvidenceEntry:
    return EvidenceEntry(source, where, "success", step.failure.why if step.failure is not None else "")
