"""The page of `self-test`: what the current access can read, which checks it skips, and which options would help."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import CLUSTER_KINDS, Cluster, Kind, Node
from symphony_doctor.model.command import with_doctor_commands
from symphony_doctor.model.evidence import EvidenceState, Missing
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import CheckStatus, Report
from symphony_doctor.model.words import wrap
from symphony_doctor.output.reports._coverage import access_text
from symphony_doctor.output.reports._words import ascii_only, plural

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
"""Each row of the table: its name, its kinds of evidence, and the options that provide them."""

_CLUSTER_HINTS: Final = {
    Kind.LOAD_BALANCERS: "--load-balancer FILE",
    Kind.CLIENT_PATHS: "--url URL, without --offline",
    Kind.CLUSTER_INFO: "a second --creds FILE for an account with access to cirata.services.cluster.info",
    Kind.CREDENTIALS: "--creds FILE",
    Kind.EARLIER: "--samples 2",
}
_MIN_WIDTH: Final = 20


def access_page(cluster: Cluster, report: Report, checks: tuple[Check, ...], *, width: int = 80) -> str:
    """Return the page as plain text: a table of nodes by sources, the missing evidence, and the skipped checks."""
    columns = max(width, _MIN_WIDTH)
    lines = [f"Access to {one_line(cluster.name) or 'an unnamed cluster'}, {plural(cluster.size, 'node')}"]
    if access := access_text(report):
        lines += _wrap_indented(f"Access: {access}", columns, 0)
    lines += ["", *_table(cluster), *_reasons(cluster, columns)]

    skipped_codes = {result.code for result in report.applicable if result.status is CheckStatus.SKIPPED}
    skipped_checks = [check for check in checks if check.code in skipped_codes]
    lines += ["", _runnable_summary(report, len(skipped_codes))]
    lines += _skipped_lines(cluster, skipped_checks, columns)
    return ascii_only("\n".join(lines)) + "\n"


def _runnable_summary(report: Report, skipped_count: int) -> str:
    """Return the sentence on how many checks can run on all nodes, and how many more on some of them."""
    runnable_count = len(report.applicable) - skipped_count
    summary = f"{runnable_count} of {plural(len(report.applicable), 'check')} can run"
    if partly_runnable_count := sum(bool(result.passed_on) for result in report.applicable):
        summary += f", and {partly_runnable_count} more on some nodes"
    return summary


def _skipped_lines(cluster: Cluster, skipped_checks: list[Check], columns: int) -> Iterator[str]:
    """Yield the codes of the skipped checks in groups, each followed by a hint on what would let them run."""
    for hint, codes in _codes_by_hint(cluster, skipped_checks):
        # a hint such as "--creds FILE" or "a second --creds" needs a verb
        names_option_or_command = hint.startswith(("-", "a ", "`"))
        advice = f"use {with_doctor_commands(hint)}" if names_option_or_command else hint
        yield from _wrap_indented(f"skipped: {' '.join(codes)}", columns, 2)
        yield from _wrap_indented(advice, columns, 4)


def _table(cluster: Cluster) -> list[str]:
    """Return the lines of a table with a row for each source and a column for each node."""
    from tabulate import tabulate  # noqa: PLC0415 - it is imported only where a table is drawn

    if not cluster.nodes:
        return ["no node found", *map(one_line, cluster.unseen)]
    rows = []
    for source, kinds, _ in _ROWS:
        cells = [_cell(node, kinds) for node in cluster.nodes]
        rows.append([source, *cells])
    headers = ["", *(one_line(node.name) for node in cluster.nodes)]
    table = tabulate(rows, headers, tablefmt="simple", disable_numparse=True)
    return [*(line.rstrip() for line in table.split("\n")), *map(one_line, cluster.unseen)]


def _cell(node: Node, kinds: tuple[Kind, ...]) -> str:
    """Return ``yes`` if a node has all these kinds of evidence. Otherwise return how many it has, and why no more."""
    missing = _missing_evidence(node, kinds)
    if not missing:
        return "yes"
    failures = [evidence for evidence in missing if evidence.state is not EvidenceState.NOT_ASKED]
    state = failures[0].state.value if failures else "not read"
    read_count = len(kinds) - len(missing)
    return f"{read_count} of {len(kinds)}, {state}" if read_count else state


def _reasons(cluster: Cluster, columns: int) -> Iterator[str]:
    """Yield an empty line, and then each reason for missing evidence with its nodes; nothing if none is missing."""
    nodes_by_reason: dict[str, dict[str, None]] = {}
    for _, kinds, _ in _ROWS:
        for node in cluster.nodes:
            for missing in _missing_evidence(node, kinds):
                nodes_by_reason.setdefault(missing.why, {})[node.name] = None
    if nodes_by_reason:
        yield ""
    for reason, names in nodes_by_reason.items():
        yield from _wrap_indented(f"{', '.join(names)}: {reason}", columns, 0)


def _codes_by_hint(cluster: Cluster, checks: list[Check]) -> Iterator[tuple[str, list[str]]]:
    """Yield each hint with the codes of the skipped checks that it would let run. The most useful hint is first."""
    by_hint = by_key((_hint(cluster, check), one_line(check.code)) for check in checks)
    yield from sorted(by_hint.items(), key=lambda pair: (-len(pair[1]), pair[1]))


def _hint(cluster: Cluster, check: Check) -> str:
    """Return the options that would provide the evidence which a skipped check needs, or say that none helps."""
    missing_kinds = [kind for kind in check.needs if _is_missing(cluster, kind)]
    needed_options = [_CLUSTER_HINTS[kind] for kind in missing_kinds if kind in _CLUSTER_HINTS]
    needed_options += [hint for _, kinds, hint in _ROWS if set(kinds) & set(missing_kinds)]
    if needed_options:
        return ", and ".join(needed_options)
    # the check needs evidence that is merged from the files and from NATS, so either source would help
    alternatives = []
    for source, kinds, hint in _ROWS:
        if source in {"files", "NATS"} and any(_is_missing(cluster, kind) for kind in kinds):
            alternatives.append(hint)
    return ", or ".join(alternatives) if alternatives else "no option helps; see the reasons above"


def _is_missing(cluster: Cluster, kind: Kind) -> bool:
    owners = (cluster,) if kind in CLUSTER_KINDS else cluster.nodes
    return not owners or any(_missing_evidence(owner, (kind,)) for owner in owners)


def _missing_evidence(owner: Node | Cluster, kinds: tuple[Kind, ...]) -> list[Missing]:
    """Return the evidence of these kinds that could not be read. A thing that is known to be absent does not count."""
    all_evidence = [getattr(owner, kind) for kind in kinds]
    return [evidence for evidence in all_evidence if isinstance(evidence, Missing) and not evidence.is_absence]


def _wrap_indented(text: str, columns: int, indent: int) -> list[str]:
    return wrap(one_line(text), columns, " " * indent, " " * (indent + 2))
