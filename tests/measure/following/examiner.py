"""Types the operator's commands, and judges what each screen states. See the package for the rules."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from tests.hosts.operators import Operator
from tests.support.startup import evidence_tap

from . import causes, judge
from .advice import unusable_advice
from .claims import CAUSE, FalseClaim, Report, false_claims
from .hosts import Site
from .mistake import Mistake
from .screens import Line, Screen, changes
from .shapes import KUBERNETES
from .trial import paste
from .truth import Truth, Witness
from .undoing import MadeMistake, can_undo, undo

_GOES_WITHIN = 75.0
"""Seconds; a mirror takes up to 40 to find its origin, and a complaint in a log counts for a while."""
_RECOVERS_WITHIN = 60.0
_DOCUMENTED_DEFAULTS = {
    "symphony.config naming.product": "Cirata Symphony",
    "symphony.config naming.short": "Symphony",
    "symphony.config naming.byline": "The data orchestration foundation for enterprise AI",
    "symphony.config naming.support_contact": "support@cirata.com",
    "symphony.config rbac.groups_claim": "groups",
}
"""Symphony's documentation gives these values to keys that are absent, so a file without them means the same."""


@dataclass
class Judgement:
    """The false statements of all screens, and the mistakes with an effect that the first screen has not named."""

    false_claims: set[FalseClaim] = field(default_factory=set)
    missed: list[Mistake] = field(default_factory=list)
    first_report: Report | None = None

    @property
    def are_causes_right(self) -> bool:
        return not self.missed and all(claim.kind != CAUSE for claim in self.false_claims)

    @property
    def lines(self) -> list[str]:
        missed = [f"no root cause names {', '.join(mistake.nodes)}: {mistake.words}" for mistake in self.missed]
        return [*map(str, sorted(self.false_claims)), *missed]


class Examiner:
    """Begins with a healthy cluster, which it diagnoses with the line ``diagnosis``. It fills ``judgement``."""

    def __init__(
        self, site: Site, operator: Operator, diagnosis: Line, more_buckets: set[tuple[str, str]], judgement: Judgement
    ) -> None:
        self.judgement = judgement
        self._site = site
        self._operator = operator
        self._diagnosis = diagnosis
        self._report_file = _prepare_copies(operator, site)
        self._witness = Witness(site, more_buckets)
        self._servers = {node: site.process_of(node) for node in site.shape.nodes}
        self._states = {node: judge.state_of(site, node) for node in site.shape.nodes}
        self._before = self._diagnose()
        self._last: Report = self._before
        self._first: tuple[Report, Truth] | None = None
        self._unrestarted: set[str] = set()

    def paste(self, line: Line) -> Screen:
        """Type a line, and try the statements of its report. One is false only if two looks contradict it."""
        with ThreadPoolExecutor(1) as pool:
            meanwhile = None if changes(line.command) else pool.submit(self._witness.look)
            screen, report = self._paste(line)
        if self._site.shape.place == KUBERNETES:
            self.judgement.false_claims.update(unusable_advice(screen))
        if report is None:
            return screen
        truth = meanwhile.result() if meanwhile else self._witness.look()
        if contradicted := false_claims(report, truth):
            self.judgement.false_claims |= contradicted & false_claims(report, self._witness.look())
        self._last = report
        if self._first is None and ("sudo" in line.brief or "sudo" not in self._diagnosis.brief):
            self._first = report, truth
            self.judgement.first_report = report
            self._unrestarted = {node for node, server in self._servers.items() if server.alive}
        return screen

    def judge_after_repair(self, made: Sequence[MadeMistake], *, has_effect: bool) -> None:
        """Judge the causes once the operator has followed the screens, which takes all mistakes back together."""
        mistakes = [each.mistake for each in made]
        if self._first is None:
            self.judgement.missed += mistakes
            return
        report, _ = self._first
        self._judge_causes(mistakes, mistakes if has_effect else [])
        left = {finding["id"] for finding in self._last["findings"]}
        repaired = [root for root in causes.root_causes(report) if root["id"] not in left]
        if not [root for root in causes.root_causes(self._last) if root["severity"] != "warning"]:
            self.judgement.false_claims.update(causes.related_but_left(repaired, report, self._last))

    def judge_by_undoing(self, made: Sequence[MadeMistake]) -> None:
        """Take back the named mistakes one at a time, and then find out whether the others have an effect."""
        assert self._first is not None, "the first command has written no report"
        report, _ = self._first
        left = list(made)
        named = [each for each in reversed(made) if self._is_named(each.mistake)]
        for each in named:
            roots = self._causes_of(each.mistake)
            has_related = any(causes.related_to(root, report) for root in roots)
            is_needed = has_related or len(named) < len(made) or each is not named[-1]
            if not is_needed or not can_undo(self._site, each.mistake):
                continue
            undo(self._site, each)
            left.remove(each)
            # the restart also puts another mistake on these nodes into effect
            if has_related and all({*other.mistake.nodes}.isdisjoint(each.mistake.nodes) for other in left):
                self._await_end_of_related(roots, report)
        effective = [each.mistake for each in named]
        if (unnamed := [each.mistake for each in made if each not in named]) and self._has_effect(unnamed):
            effective += unnamed
        self._judge_causes([each.mistake for each in made], effective)

    def _judge_causes(self, mistakes: Sequence[Mistake], effective: Sequence[Mistake]) -> None:
        assert self._first is not None
        report, truth = self._first
        found = self.judgement.false_claims
        found.update(causes.invented_causes(report, self._before, mistakes, truth))
        found.update(causes.related_but_earlier(report, self._before))
        for mistake in effective:
            if not self._is_named(mistake):
                self.judgement.missed.append(mistake)
            if mistake.file:
                found.update(causes.harmful_remedies(report, mistake, self._unrestarted & {*mistake.nodes}, truth))

    def _is_named(self, mistake: Mistake) -> bool:
        return bool(self._causes_of(mistake))

    def _causes_of(self, mistake: Mistake) -> list[causes.Finding]:
        """Return the root causes that name a mistake. One that the cluster had before does so only by chance."""
        assert self._first is not None
        earlier = {finding["title"] for finding in self._before["findings"]}
        return [root for root in causes.causes_of(mistake, *self._first) if root["title"] not in earlier]

    def _await_end_of_related(self, roots: Sequence[causes.Finding], report: Report) -> None:
        deadline = time.monotonic() + _GOES_WITHIN
        while True:
            time.sleep(5)
            left = set(causes.related_but_left(roots, report, self._diagnose()))
            if not left or time.monotonic() > deadline:
                self.judgement.false_claims |= left
                return

    def _has_effect(self, mistakes: Sequence[Mistake]) -> bool:
        """Tell whether some mistakes have left damage, or make trouble now or after a restart of their nodes."""
        site = self._site
        nodes = sorted({node for mistake in mistakes for node in mistake.nodes})
        for node in nodes:
            before = self._states[node]
            now = judge.state_of(site, node)
            dropped_defaults = {
                key
                for key, default in _DOCUMENTED_DEFAULTS.items()
                if before.settings.get(key) == default and key not in now.settings
            }
            settings = set(judge.effective_changes(before, now)) - dropped_defaults
            # the stand-in ignores most of symphony.config, but Symphony does not
            if judge.damaged_files(site, node) or any("symphony.config" in setting for setting in settings):
                return True
        return bool(
            judge.trouble(site, _RECOVERS_WITHIN) or judge.trouble_after_restarts(site, nodes, _RECOVERS_WITHIN)
        )

    def _diagnose(self) -> Report:
        screen, report = self._paste(self._diagnosis)
        assert report is not None, screen.text
        return report

    def _paste(self, line: Line) -> tuple[Screen, Report | None]:
        startup = Path(evidence_tap.__file__).parent
        variables = f"export PYTHONPATH={startup} {evidence_tap.REPORT_VARIABLE}={self._report_file}; "
        screen = paste(self._operator, line, before=variables)
        copy = self._operator.machine.sh(f"cat {self._report_file}; rm {self._report_file}", check=False).out
        return screen, json.loads(copy) if re.match(r"\{.*\}\s*\Z", copy, re.DOTALL) else None


def _prepare_copies(operator: Operator, site: Site) -> str:
    """Let the doctor write the JSON of each report besides its screen, also under sudo. Return the path."""
    machine = operator.machine
    is_this_machine = machine.name == "docker"
    folder = site.root.parent / "reports" if is_this_machine else "/var/reports"
    machine.sh(f"mkdir -p -m 777 {folder}")
    if operator.login is not None:
        machine.sh(f"echo 'Defaults env_keep += \"PYTHONPATH {evidence_tap.REPORT_VARIABLE}\"' >>/etc/sudoers")
    return f"{folder}/report.json"
