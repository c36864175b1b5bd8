"""The score over many seeds."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any


def score(lines: Sequence[dict[str, Any]]) -> str:
    """Count the kept lines of trials: how many were right, what was extra, what was missed, and of which kind."""
    judged = [line for line in lines if "right" in line]
    if not judged:
        return "no seed was judged"
    total = len(judged)
    criticals = [line for line in judged if any(" critical " in extra for extra in line["extra"])]
    clean = [line for line in judged if not line["extra"]]
    injected = Counter(fault.split()[0] for line in judged for fault in line["faults"])
    missed = Counter(fault.split()[0] for line in judged for fault in line["missed"])
    hidden = Counter(fault.split()[0] for line in judged for fault in line["hidden"])
    roots = sum(len(line["roots"]) for line in judged)
    wrong = sum(len(line["extra"]) for line in judged)
    seen = injected.total() - missed.total() - hidden.total()
    words = [
        f"seeds judged                    {total} (not made: {len(lines) - total})",
        f"right in all                    {_share(sum(line['right'] for line in judged), total)}",
        f"every root an injected fault    {_share(len(clean), total)}",
        f"no false root at critical       {_share(total - len(criticals), total)}",
        f"root findings that are right    {_share(roots - wrong, roots)}",
        f"faults found                    {_share(seen, injected.total())}",
        f"                                hidden by another: {hidden.total()}, missed: {missed.total()}",
        "",
        "| fault | made | found | hidden | missed |",
        "|---|---|---|---|---|",
    ]
    for kind, count in sorted(injected.items()):
        words.append(f"| {kind} | {count} | {count - missed[kind] - hidden[kind]} | {hidden[kind]} | {missed[kind]} |")
    return "\n".join(words)


def _share(part: int, whole: int) -> str:
    return f"{part} of {whole} ({100 * part / whole:.1f} %)" if whole else "none"
