"""Compare the doctor's reader of nats.config with ``nats-server -t`` on many files that chance has made.

    python -m tests.fuzz.nats_config --files 10000 --seed 0

It prints how many of them both accept, both refuse, and the smallest file of each disagreement. Exit status 1 where
some disagreement is not one of those that docs/limits.md names.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from symphony_doctor.lab.server import find_server

from .nats_config_judges import Verdict, agree, doctor_verdict, known_difference, lay_out, server_verdict
from .nats_config_texts import Case, make

MEANT: Final = "the doctor alone refuses, as it is meant to: "


@dataclass(frozen=True, slots=True)
class Judged:
    """A case with what both say of it."""

    case: Case
    server: Verdict
    doctor: Verdict

    @property
    def agreed(self) -> bool:
        """Whether both say the same."""
        return agree(self.server, self.doctor)

    @property
    def kind(self) -> str:
        """Name the outcome; disagreements of one kind are mostly one defect."""
        if self.agreed:
            return "both accept" if self.server.refusal is None else "both refuse"
        if known := known_difference(self.server, self.doctor):
            return f"{MEANT}{known}"
        if self.server.refusal is None and self.doctor.refusal is None:
            return "other values"
        if self.server.refusal is None:
            return f"the doctor alone refuses: {(self.doctor.refusal or '').partition('expected ')[2]}"
        said = "".join(character for character in self.server.refusal if not character.isdigit())
        return f"the server alone refuses: {said[:60]}"


def judge(server: Path, case: Case) -> Judged:
    """Lay a case out in a folder of its own and ask both."""
    with tempfile.TemporaryDirectory(prefix="fuzz-nats-config-") as name:
        folder = Path(name)
        lay_out(case, folder)
        return Judged(case, server_verdict(server, case, folder), doctor_verdict(case, folder))


def judge_all(server: Path, seeds: range) -> Iterator[Judged]:
    """Judge the files of many seeds, two at a time."""
    with ThreadPoolExecutor(2) as pool:
        yield from pool.map(lambda seed: judge(server, make(seed)), seeds)


def smallest(case: Case, still: Callable[[Case], bool]) -> Case:
    """Leave out of the main file whatever is not needed for what ``still`` tells."""
    size = len(case.main) // 2
    while size:
        at = 0
        while at < len(case.main):
            shorter = replace(case, main=case.main[:at] + case.main[at + size :])
            if still(shorter):
                case = shorter
            else:
                at += size
        size //= 2
    return case


def main() -> int:
    """Run and print the score."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=10_000)
    parser.add_argument("--seed", type=int, default=0, help="the first seed; the files have seeds from it on")
    asked = parser.parse_args()
    server = find_server()
    begun = time.monotonic()
    kinds: Counter[str] = Counter()
    first: dict[str, Judged] = {}
    valued = 0
    for found in judge_all(server, range(asked.seed, asked.seed + asked.files)):
        kinds[found.kind] += 1
        valued += found.agreed and found.server.digest is not None
        if not found.agreed:
            first.setdefault(found.kind, found)
    for kind, judged in first.items():
        found = judge(server, smallest(judged.case, partial(_is_of_kind, server, kind)))
        sys.stdout.write(f"{kinds[kind]} of: {kind}\n  {found.case.main!r}\n")
        sys.stdout.write(f"  server: {found.server.refusal or found.server.digest}\n  doctor: {found.doctor.refusal}\n")
    meant = sum(count for kind, count in kinds.items() if kind.startswith(MEANT))
    others = asked.files - kinds["both accept"] - kinds["both refuse"] - meant
    sys.stdout.write(
        f"{asked.files} files in {time.monotonic() - begun:.0f} s: {kinds['both accept']} accepted by both "
        f"({valued} with the same digest of all values), {kinds['both refuse']} refused by both, "
        f"{meant} refused by the doctor alone on purpose, {others} other disagreements\n"
    )
    return 1 if others else 0


def _is_of_kind(server: Path, kind: str, case: Case) -> bool:
    return judge(server, case).kind == kind


if __name__ == "__main__":
    raise SystemExit(main())
