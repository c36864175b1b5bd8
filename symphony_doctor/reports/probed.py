"""The results of `probe` for people: the matrix of clients and steps, and the lines below it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing
from symphony_doctor.model.probe import NOT_TRIED, OidcProvider, ProbeBucket, ProbeClient, ProbeResults, ProbeStep
from symphony_doctor.reports._words import listing, plural

FAILED = "✗"
UNKNOWN = "?"
NOT_MADE = "\N{EN DASH}"
LEGEND: Final = 'Times are in ms. "to N" is a message to a subscriber on node N.'

_MAX_COLUMNS: Final = 5
"""Nodes that get a column each. With more, one column has the worst delivery."""
_MAX_REASONS: Final = 3
_PRECISE_BELOW: Final = 99.95


def matrix(results: ProbeResults) -> list[list[str]]:
    """Return the headers, then a row for each client. Times are in milliseconds."""
    nodes = [each for each in results.clients if not each.is_public]
    columns = [[each] for each in nodes] if len(nodes) <= _MAX_COLUMNS else [nodes]
    titles = [f"to {at}" for at in range(1, len(nodes) + 1)] if len(nodes) <= _MAX_COLUMNS else ["worst"]
    rows = [["  through", "login", *titles, "write", "read"]]
    for at, client in enumerate(results.clients, 1):
        steps = (client.login, *(_worst(client, each) for each in columns), client.write, client.read)
        rows.append([f"{' ' if client.is_public else at} {one_line(client.name)}", *map(_cell, steps)])
    return rows if results.clients else []


def _worst(client: ProbeClient, nodes: list[ProbeClient]) -> ProbeStep:
    """Return the worst delivery to some nodes. A public address has no column, so its row has both directions."""
    steps = [dict(client.messages).get(each.name, NOT_TRIED) for each in nodes]
    steps += (dict(each.messages).get(client.name, NOT_TRIED) for each in nodes if client.is_public)
    return max(steps, key=lambda each: (each.is_fault, each.failure is not None, each.seconds or 0.0))


def _cell(step: ProbeStep) -> str:
    if step.seconds is not None:
        return _milliseconds(step.seconds)
    return FAILED if step.is_fault else UNKNOWN if step.failure is not None else NOT_MADE


def _milliseconds(seconds: float) -> str:
    return f"{seconds * 1000:.{1 if seconds * 1000 < _PRECISE_BELOW else 0}f}"


def probe_lines(results: ProbeResults | None) -> Iterator[tuple[str, str]]:
    """Yield the label and the text of each line: the bucket, the OIDC provider, and why steps are unknown."""
    if results is None:
        return
    if words := _bucket_words(results.bucket):
        yield "Bucket", words
    yield from (("OIDC", each) for each in _provider_words(results.providers))
    unknown: dict[str, dict[str, None]] = {}
    for client in results.clients:
        for step in (client.login, *(step for _, step in client.messages), client.write, client.read):
            if step.failure is not None and not step.is_fault:
                unknown.setdefault(step.failure.why, {})[client.name] = None
    for why, names in list(unknown.items())[:_MAX_REASONS]:
        is_obvious = len(names) == len(results.clients) or all(each in why for each in names)
        yield "Unknown", one_line(why if is_obvious else f"{listing(names, 3)}: {why}")


def _provider_words(providers: Evidence[tuple[OidcProvider, ...]]) -> Iterator[str]:
    if isinstance(providers, Missing) and providers != NOT_ASKED:
        yield f"skipped: {one_line(providers.why)}"
    for each in () if isinstance(providers, Missing) else providers.value:
        if each.fetch.seconds is not None:
            yield f"document of {one_line(each.issuer)} read in {_milliseconds(each.fetch.seconds)} ms"
        elif each.fetch.is_fault:
            yield f"document of {one_line(each.issuer)} not read"
        elif each.fetch.failure is not None:
            yield f"skipped: {one_line(each.fetch.failure.why)}"


def _bucket_words(bucket: ProbeBucket) -> str:
    words = []
    if bucket.create.seconds is not None:
        words.append(f"{plural(bucket.replicas, 'replica')}{' in memory' if bucket.storage == 'memory' else ''}")
        words.append(f"created in {_milliseconds(bucket.create.seconds)} ms")
        took = bucket.remove.seconds
        words.append("not removed" if took is None else f"removed in {_milliseconds(took)} ms")
    elif bucket.create.failure is not None:
        words.append("not created" if bucket.create.is_fault else f"skipped: {one_line(bucket.create.failure.why)}")
    if removed := sum(step.is_passed for _, step in bucket.leftovers):
        words.append(f"{plural(removed, 'leftover')} removed")
    return ", ".join(words)


def passed_words(results: ProbeResults) -> str:
    """Say what a probe without findings has shown; empty if no login succeeded."""
    clients = [each for each in results.clients if each.login.is_passed]
    public = sum(each.is_public for each in clients)
    places = [plural(len(clients) - public, "node")] if len(clients) > public else []
    places += [f"{public} public {'address' if public == 1 else 'addresses'}"] if public else []
    return f"through {' and '.join(places)}" if places else ""
