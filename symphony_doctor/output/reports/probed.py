"""The results of `probe` for people: the matrix of clients and steps, and the lines below it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing
from symphony_doctor.model.probe import NOT_TRIED, OidcProvider, ProbeBucket, ProbeClient, ProbeResults, ProbeStep
from symphony_doctor.output.reports._words import listing, plural

FAILED = "✗"
UNKNOWN = "?"
NOT_MADE = "\N{EN DASH}"
LEGEND: Final = 'Times are in ms. "to N" is a message to a subscriber on node N.'

_MAX_COLUMNS: Final = 5
"""Nodes that get a column each. With more, one column has the worst delivery."""
_MAX_REASONS: Final = 3
_PRECISE_BELOW: Final = 99.95


def matrix(results: ProbeResults) -> list[list[str]]:
    """Return the table of a probe: the header, then a row for each client, with times in milliseconds.

    Each node has a column for the messages to it. Many nodes share one column, with the worst delivery.
    Without clients, the table is empty.
    """
    if not results.clients:
        return []
    nodes = [client for client in results.clients if not client.is_public]
    if len(nodes) <= _MAX_COLUMNS:
        receivers_by_title = {f"to {number}": [node] for number, node in enumerate(nodes, 1)}
    else:
        receivers_by_title = {"worst": nodes}
    rows = [["  through", "login", *receivers_by_title, "write", "read"]]
    for number, client in enumerate(results.clients, 1):
        # the titles of the columns refer to these numbers, and a public address has no column
        label = " " if client.is_public else number
        deliveries = [_worst_delivery(client, receivers) for receivers in receivers_by_title.values()]
        steps = (client.login, *deliveries, client.write, client.read)
        rows.append([f"{label} {one_line(client.name)}", *map(_cell, steps)])
    return rows


def _worst_delivery(client: ProbeClient, nodes: list[ProbeClient]) -> ProbeStep:
    """Return the worst delivery to some nodes. A public address has no column, so its row has both directions."""
    deliveries = [dict(client.messages).get(node.name, NOT_TRIED) for node in nodes]
    if client.is_public:
        deliveries += [dict(node.messages).get(client.name, NOT_TRIED) for node in nodes]
    return max(deliveries, key=lambda step: (step.is_fault, step.failure is not None, step.seconds or 0.0))


def _cell(step: ProbeStep) -> str:
    if step.seconds is not None:
        return _milliseconds(step.seconds)
    if step.is_fault:
        return FAILED
    return UNKNOWN if step.failure is not None else NOT_MADE


def _milliseconds(seconds: float) -> str:
    milliseconds = seconds * 1000
    decimals = 1 if milliseconds < _PRECISE_BELOW else 0
    return f"{milliseconds:.{decimals}f}"


def probe_lines(results: ProbeResults | None) -> Iterator[tuple[str, str]]:
    """Yield the label and the text of each line below the table: the bucket, OIDC, and why steps are unknown."""
    if results is None:
        return
    if bucket_text := _bucket_text(results.bucket):
        yield "Bucket", bucket_text
    yield from (("OIDC", text) for text in _provider_words(results.providers))
    yield from (("Unknown", text) for text in _unknown_step_reasons(results))


def _unknown_step_reasons(results: ProbeResults) -> Iterator[str]:
    """Yield the first few reasons why steps failed through no fault of the cluster, each with its clients."""
    clients_by_reason: dict[str, dict[str, None]] = {}
    for client in results.clients:
        deliveries = [step for _, step in client.messages]
        for step in (client.login, *deliveries, client.write, client.read):
            if step.failure is not None and not step.is_fault:
                clients_by_reason.setdefault(step.failure.why, {})[client.name] = None
    for reason, names in list(clients_by_reason.items())[:_MAX_REASONS]:
        are_clients_obvious = len(names) == len(results.clients) or all(name in reason for name in names)
        yield one_line(reason if are_clients_obvious else f"{listing(names, 3)}: {reason}")


def _provider_words(providers: Evidence[tuple[OidcProvider, ...]]) -> Iterator[str]:
    """Yield for each OIDC provider whether its discovery document was read; nothing if this was not requested."""
    if isinstance(providers, Missing):
        if providers != NOT_ASKED:
            yield f"skipped: {one_line(providers.why)}"
        return
    for provider in providers.value:
        fetch = provider.fetch
        if fetch.seconds is not None:
            yield f"document of {one_line(provider.issuer)} read in {_milliseconds(fetch.seconds)} ms"
        elif fetch.is_fault:
            yield f"document of {one_line(provider.issuer)} not read"
        elif fetch.failure is not None:
            yield f"skipped: {one_line(fetch.failure.why)}"


def _bucket_text(bucket: ProbeBucket) -> str:
    """Say whether the temporary bucket was created and removed, and how many buckets of earlier probes were removed."""
    parts = []
    if bucket.create.seconds is not None:
        storage = " in memory" if bucket.storage == "memory" else ""
        parts.append(f"{plural(bucket.replicas, 'replica')}{storage}")
        parts.append(f"created in {_milliseconds(bucket.create.seconds)} ms")
        removal_seconds = bucket.remove.seconds
        parts.append("not removed" if removal_seconds is None else f"removed in {_milliseconds(removal_seconds)} ms")
    elif bucket.create.failure is not None:
        parts.append("not created" if bucket.create.is_fault else f"skipped: {one_line(bucket.create.failure.why)}")
    if removed_count := sum(step.is_passed for _, step in bucket.leftovers):
        parts.append(f"{plural(removed_count, 'leftover')} removed")
    return ", ".join(parts)


def passed_text(results: ProbeResults) -> str:
    """Say where a probe could log in: ``through 3 nodes and 1 public address``; empty if no login succeeded."""
    logged_in = [client for client in results.clients if client.login.is_passed]
    public_count = sum(client.is_public for client in logged_in)
    node_count = len(logged_in) - public_count
    places = []
    if node_count:
        places.append(plural(node_count, "node"))
    if public_count:
        noun = "address" if public_count == 1 else "addresses"
        places.append(f"{public_count} public {noun}")
    return f"through {' and '.join(places)}" if places else ""
