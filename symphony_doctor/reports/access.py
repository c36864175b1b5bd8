"""The page of `self-test`: what this access can see, which checks are blind, and what would open their eyes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import CLUSTER_KINDS, Cluster, Kind, Node
from symphony_doctor.model.command import with_doctor_commands
from symphony_doctor.model.evidence import Missing, State
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, Status
from symphony_doctor.model.words import wrap
from symphony_doctor.reports._coverage import access_words
from symphony_doctor.reports._words import ascii_only, plural

_ROWS: Final[tuple[tuple[str, tuple[Kind, ...], str], ...]] = (
    (
        "files",
        (Kind.SYMPHONY_CONFIG, Kind.NATS_CONFIG, Kind.ACCOUNT_FILES, Kind.STREAM_DIRECTORIES, Kind.STORE),
        "--ssh or --node DIR",
    ),
    ("log", (Kind.LOG,), "--ssh or --log NAME=FILE"),
    ("INFO", (Kind.GREETING,), "--server URL or --node DIR"),
    (
        "NATS",
        (Kind.SERVER, Kind.ROUTES, Kind.JETSTREAM, Kind.META_GROUP, Kind.HEALTH, Kind.RESOLVER_ACCOUNTS),
        "`symphony-doctor credentials`, or --creds FILE of the system account",
    ),
    ("HTTP", (Kind.UI,), "--ssh or --node DIR, on a machine with access to the UI port"),
)
"""A row of the table, the kinds of evidence in it, and what gives them."""

_OF_THE_CLUSTER: Final = {
    Kind.LOAD_BALANCERS: "--load-balancer FILE",
    Kind.CLIENT_PATHS: "--url URL, without --offline",
    Kind.CLUSTER_INFO: "a second --creds FILE for an account with access to cirata.services.cluster.info",
    Kind.CREDENTIALS: "--creds FILE",
    Kind.EARLIER: "--samples 2",
}
_NARROWEST: Final = 20


def access_page(cluster: Cluster, report: Report, checks: tuple[Check, ...], *, width: int = 80) -> str:
    """Return the page as plain text: a table of nodes by sources, the missing evidence, and the skipped checks."""
    columns = max(width, _NARROWEST)
    means = _wrapped(f"Access: {words}", columns, 0) if (words := access_words(report)) else ()
    heading = f"Access to {one_line(cluster.name) or 'an unnamed cluster'}, {plural(cluster.size, 'node')}"
    lines = [heading, *means, "", *_table(cluster), *_reasons(cluster, columns)]
    blind = {result.code for result in report.applicable if result.status is Status.SKIPPED}
    seeing = len(report.applicable) - len(blind)
    partly = sum(bool(each.passed_on) for each in report.applicable)
    some = f", and {partly} more on some nodes" if partly else ""
    lines += ["", f"{seeing} of {plural(len(report.applicable), 'check')} can run{some}"]
    for hint, codes in _blind(cluster, [check for check in checks if check.code in blind]):
        lines += _wrapped(f"skipped: {' '.join(codes)}", columns, 2)
        lines += _wrapped(
            f"use {with_doctor_commands(hint)}" if hint.startswith(("-", "a ", "`")) else hint, columns, 4
        )
    return ascii_only("\n".join(lines)) + "\n"


def _table(cluster: Cluster) -> list[str]:
    from tabulate import tabulate  # noqa: PLC0415 - it is imported only where a table is drawn

    if not cluster.nodes:
        return ["no node found", *map(one_line, cluster.unseen)]
    rows = [[source, *(_seen(node, kinds) for node in cluster.nodes)] for source, kinds, _ in _ROWS]
    text = tabulate(
        rows, ["", *(one_line(node.name) for node in cluster.nodes)], tablefmt="simple", disable_numparse=True
    )
    return [*(line.rstrip() for line in text.split("\n")), *map(one_line, cluster.unseen)]


def _seen(node: Node, kinds: tuple[Kind, ...]) -> str:
    missing = _lacking(node, kinds)
    if not missing:
        return "yes"
    worst = next((each for each in missing if each.state is not State.NOT_ASKED), missing[0])
    part = f"{len(kinds) - len(missing)} of {len(kinds)}, " if len(missing) < len(kinds) else ""
    return f"{part}{'not read' if worst.state is State.NOT_ASKED else worst.state.value}"


def _reasons(cluster: Cluster, columns: int) -> Iterator[str]:
    """Yield each reason once, with the nodes that it holds for."""
    pairs = ((each.why, node.name) for _, kinds, _ in _ROWS for node in cluster.nodes for each in _lacking(node, kinds))
    nodes_by_why = by_key(dict.fromkeys(pairs))
    if nodes_by_why:
        yield ""
    for why, names in nodes_by_why.items():
        yield from _wrapped(f"{', '.join(names)}: {why}", columns, 0)


def _blind(cluster: Cluster, checks: list[Check]) -> Iterator[tuple[str, list[str]]]:
    """Yield what would let checks decide, and the codes of those checks, the most checks first."""
    by_hint = by_key((_hint(cluster, check), one_line(check.code)) for check in checks)
    yield from sorted(by_hint.items(), key=lambda pair: (-len(pair[1]), pair[1]))


def _hint(cluster: Cluster, check: Check) -> str:
    lacking = [kind for kind in check.needs if _is_missing(cluster, kind)]
    hints = [_OF_THE_CLUSTER[kind] for kind in lacking if kind in _OF_THE_CLUSTER]
    hints += [hint for _, kinds, hint in _ROWS if set(kinds) & set(lacking)]
    if hints:
        return ", and ".join(hints)
    # what is merged of several sources: whichever of them is missing would help
    either = [
        hint
        for source, kinds, hint in _ROWS
        if source in {"files", "NATS"} and any(_is_missing(cluster, kind) for kind in kinds)
    ]
    return ", or ".join(either) if either else "no option helps; see the reasons above"


def _is_missing(cluster: Cluster, kind: Kind) -> bool:
    holders = (cluster,) if kind in CLUSTER_KINDS else cluster.nodes
    return not holders or any(_lacking(each, (kind,)) for each in holders)


def _lacking(holder: Node | Cluster, kinds: tuple[Kind, ...]) -> list[Missing]:
    return [found for kind in kinds if isinstance(found := getattr(holder, kind), Missing) and not found.is_absence]


def _wrapped(text: str, columns: int, indent: int) -> list[str]:
    return wrap(one_line(text), columns, " " * indent, " " * (indent + 2))
