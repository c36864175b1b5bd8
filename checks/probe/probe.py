"""Failed steps of a probe: logins, messages and the temporary bucket."""

from __future__ import annotations

from typing import NamedTuple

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


class _ClientStep(NamedTuple):
    """A step of the probe, and the client that took it."""

    client: ProbeClient
    step: ProbeStep


class _Exchange(NamedTuple):
    """A message of the probe between two clients, and its result."""

    client: ProbeClient
    partner: ProbeClient
    step: ProbeStep

    def involves(self, client: ProbeClient) -> bool:
        """Tell whether a client is at either end of the exchange."""
        return client in (self.client, self.partner)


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
    for client in results.clients:
        if _is_inconclusive(client.login):
            yield _gap(client, client.login)
    failed_clients = [client for client in results.clients if client.login.is_fault]
    if failed_clients:
        yield _failed_login_finding(results, failed_clients)


def _failed_login_finding(results: ProbeResults, failed_clients: list[ProbeClient]) -> Finding:
    """Return one finding for all clients of the probe that could not log in. Its detail shows the first failure."""
    names = [client.name for client in failed_clients]
    first_client = failed_clients[0]
    if len(failed_clients) == 1:
        subject = _subject(first_client)
        detail = _failure_sentence(first_client.login)
    else:
        subject = Subject("cluster", ", ".join(names))
        detail = _failure_sentence(first_client.login, first_client.name)
    # a public address can lead to any node, so only a direct connection proves that a node refuses logins
    refusing_nodes = tuple(client.name for client in failed_clients if not client.is_public)
    accounts = (results.account,) if results.account else ()
    return node_finding(
        title=f"Clients cannot log in through {listing(names)}",
        detail=detail,
        subject=subject,
        nodes=_node_names(failed_clients),
        evidence=(_step_evidence(client.name, "login", client.login) for client in failed_clients),
        remedies=_DIAGNOSE,
        claims=(Claim(ClaimKind.LOGIN_FAILS, refusing_nodes, accounts),) if refusing_nodes else (),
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
    clients_by_name = {client.name: client for client in results.clients if client.login.is_passed}
    exchanges = _exchanges_between(clients_by_name)
    # a message that could not be tried proves nothing, so it is a gap
    yield from _gaps_of_steps(results, [_ClientStep(exchange.client, exchange.step) for exchange in exchanges])
    # the probe cannot test the pairs with a node that it has not found
    if _may_lack_nodes(cluster):
        yield Gap(None, _NO_PAIRS)
    yield from _blame_clients(results, list(clients_by_name.values()), _failures_to_report(exchanges))


def _exchanges_between(clients_by_name: dict[str, ProbeClient]) -> list[_Exchange]:
    """Return one exchange for each message that a client was to send to another, with the result of sending it."""
    exchanges: list[_Exchange] = []
    for client in clients_by_name.values():
        exchanges += [_Exchange(client, clients_by_name[name], step) for name, step in client.messages]
    return exchanges


def _failures_to_report(exchanges: list[_Exchange]) -> list[_Exchange]:
    """Return the failed exchanges of messages between nodes, or, if there are none, those with public addresses.

    A public address leads to one of the nodes. While nodes cannot reach each other, its failures say nothing new.
    """
    failures = [exchange for exchange in exchanges if exchange.step.is_fault]
    between_nodes = [failure for failure in failures if not failure.client.is_public and not failure.partner.is_public]
    return between_nodes or failures


def _blame_clients(results: ProbeResults, clients: list[ProbeClient], failures: list[_Exchange]) -> Iterator[Finding]:
    """Group lost messages into few findings, each of which blames one client.

    The client that takes part in the most failures is blamed for all of those. That is repeated with the remaining
    failures. If node1 reaches neither node2 nor node3, there is thus one finding, about node1.
    """
    unexplained = failures
    while unexplained:
        culprit = _client_with_most_failures(clients, unexplained)
        its_failures = [failure for failure in unexplained if failure.involves(culprit)]
        yield _lost_messages_finding(results, clients, culprit, its_failures)
        unexplained = [failure for failure in unexplained if not failure.involves(culprit)]


def _may_lack_nodes(cluster: Cluster) -> bool:
    """Tell whether the probe found no node, or only one although its server belongs to a cluster."""
    is_clustered = any(isinstance(node.greeting, Seen) and node.greeting.value.cluster for node in cluster.nodes)
    return not cluster.nodes or (cluster.size == 1 and is_clustered)


def _client_with_most_failures(clients: list[ProbeClient], failures: list[_Exchange]) -> ProbeClient:
    """Return the client that is involved in the most failed exchanges; the first one in a tie."""

    def failure_count(client: ProbeClient) -> int:
        return sum(failure.involves(client) for failure in failures)

    return max(clients, key=failure_count)


def _lost_messages_finding(
    results: ProbeResults, clients: list[ProbeClient], culprit: ProbeClient, failures: list[_Exchange]
) -> Finding:
    """Return the finding that the client ``culprit`` cannot exchange messages with the other ends of its ``failures``.

    Each client of the probe is connected to one node, or to a public address. If the culprit is connected to a node,
    the finding also concerns the nodes of its partners. If it is connected to a public address, the finding concerns
    the nodes that refused the probe's login, because the address may lead to one of them.
    """
    partners = _partners_to_name(clients, culprit, failures)
    partner_names = listing(partner.name for partner in partners) if partners else "each other"
    other_suspects = _nodes_refusing_login(results) if culprit.is_public else partners
    return node_finding(
        title=f"Clients of {culprit.name} cannot exchange messages with {partner_names}",
        detail=_failure_sentence(failures[0].step),
        subject=_subject(culprit),
        nodes=_node_names((culprit, *other_suspects)),
        evidence=(
            _step_evidence(client.name, f"message to {partner.name}", step) for client, partner, step in failures
        ),
        remedies=_DIAGNOSE,
    )


def _partners_to_name(clients: list[ProbeClient], culprit: ProbeClient, failures: list[_Exchange]) -> list[ProbeClient]:
    """Return the clients at the other end of the culprit's failures. Public addresses count only if none is a node."""
    partners = []
    for client in clients:
        is_involved = any(failure.involves(client) for failure in failures)
        if is_involved and client is not culprit:
            partners.append(client)
    return [partner for partner in partners if not partner.is_public] or partners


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
    clients = [client for client in results.clients if client.login.is_passed]
    if bucket.create.is_fault:
        yield node_finding(
            title=f"A bucket with {plural(bucket.replicas, 'replica')} cannot be created",
            detail=_failure_sentence(bucket.create),
            subject=Subject("cluster", "new bucket"),
            nodes=(node.name for node in cluster.nodes),
            evidence=_step_evidence(bucket.name, "create", bucket.create),
            remedies=_DIAGNOSE,
        )
        return
    # the creation was not tried, or its failure is not the cluster's fault, such as a limit of the account
    if not bucket.create.is_passed:
        why_not_tried = Missing.of(Reason.INTERRUPTED) if clients else _NO_CLIENT
        yield Gap(None, bucket.create.failure or why_not_tried)
        return
    yield from _judge_writes_and_reads(results, clients)


def _judge_writes_and_reads(results: ProbeResults, clients: list[ProbeClient]) -> Iterator[Finding | Gap]:
    """Report the clients that could not write or read a key of the probe's bucket. An inconclusive step is a gap."""
    writes = [_ClientStep(client, client.write) for client in clients]
    reads = [_ClientStep(client, client.read) for client in clients]
    # without any written key there is nothing to read, so the reads are not gaps then
    has_written_key = any(write.step.is_passed for write in writes)
    expected_steps = writes + reads if has_written_key else writes
    yield from _gaps_of_steps(results, expected_steps)

    failed_writes = [write for write in writes if write.step.is_fault]
    failed_reads = [read for read in reads if read.step.is_fault]
    if failed_writes or failed_reads:
        yield _unusable_bucket_finding(results, failed_writes, failed_reads)


def _unusable_bucket_finding(
    results: ProbeResults, failed_writes: list[_ClientStep], failed_reads: list[_ClientStep]
) -> Finding:
    """Return the finding that the probe's bucket was created, but that some clients cannot write or read it."""
    operations = []
    evidence: list[EvidenceEntry] = []
    for operation, failed_steps in (("written", failed_writes), ("read", failed_reads)):
        if failed_steps:
            operations.append(operation)
            evidence += [_step_evidence(client.name, operation, step) for client, step in failed_steps]
    failures = failed_writes + failed_reads
    clients = list(dict.fromkeys(failure.client for failure in failures))
    client_names = listing(client.name for client in clients)
    return node_finding(
        title=f"A new bucket cannot be {' or '.join(operations)} through {client_names}",
        detail=_failure_sentence(failures[0].step),
        subject=Subject("cluster", "new bucket"),
        # a node that is down can be the one that was to lead the bucket
        nodes=_node_names((*clients, *_nodes_refusing_login(results))),
        evidence=evidence,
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
    if not any(client.login.is_passed for client in results.clients):
        yield Gap(None, _NO_CLIENT)
    # the probe removes its own bucket, and those that killed probes have left
    removals = [(results.bucket.name, results.bucket.remove), *results.bucket.leftovers]
    for name, removal in removals:
        if removal.failure is not None:
            yield cluster_finding(
                title=f"The temporary bucket {name} may remain",
                detail=_failure_sentence(removal),
                subject=Subject("bucket", name, results.account or None),
                evidence=_step_evidence(name, "remove", removal),
                remedies=Remedy("Run the probe again when the cluster is healthy", (Doctor("probe"),)),
            )


def _is_inconclusive(step: ProbeStep) -> bool:
    """Tell whether a step shows neither that the cluster works nor that it is faulty."""
    return not step.is_passed and not step.is_fault


def _gaps_of_steps(results: ProbeResults, steps: Iterable[_ClientStep]) -> Iterator[Gap]:
    """Yield a gap for each node without a login, and for each inconclusive step; only one if no login succeeded."""
    if not any(client.login.is_passed for client in results.clients):
        yield Gap(None, _NO_CLIENT)
        return
    for client in results.clients:
        if not client.is_public and not client.login.is_passed:
            yield Gap(client.name, client.login.failure or _NO_CLIENT)
    yield from dict.fromkeys(_gap(client, step) for client, step in steps if _is_inconclusive(step))


def _nodes_refusing_login(results: ProbeResults) -> list[ProbeClient]:
    """Return the clients that connect directly to a node, and whose login has failed."""
    return [client for client in results.clients if client.login.is_fault and not client.is_public]


def _gap(client: ProbeClient, step: ProbeStep) -> Gap:
    return Gap(None if client.is_public else client.name, step.failure or Missing.of(Reason.INTERRUPTED))


def _subject(client: ProbeClient) -> Subject:
    return Subject("address" if client.is_public else "node", client.name)


def _node_names(clients: Iterable[ProbeClient]) -> tuple[str, ...]:
    """Return the distinct nodes of some clients. A public address counts as the node that it led to, if known."""
    names = (client.node if client.is_public else client.name for client in clients)
    return tuple(dict.fromkeys(filter(None, names)))


def _failure_sentence(step: ProbeStep, place: str = "") -> str:
    """Return the reason of a failed step as a sentence that can name the ``place``; empty if it has not failed."""
    if step.failure is None:
        return ""
    label = f"Reason for {place}" if place else "Reason"
    return f"{label}: {step.failure.why}."


def _step_evidence(source: str, where: str, step: ProbeStep) -> EvidenceEntry:
    return EvidenceEntry(source, where, "success", step.failure.why if step.failure is not None else "")
