"""The verdicts on what the doctor has printed and written. Each rule yields its flaws; none needs a cluster."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from symphony_doctor.lab.identity import LabIdentity
from tests.hosts.symphonies.files import seeds_of, written_seed

_UNKNOWN_STATUS = 3
_PLAN = re.compile(r"^(Plan\b|Another plan|This needs the system)", re.MULTILINE)
_LACKS_ACCESS = re.compile(r"^.*(\bseeds?\b|credentials).*", re.IGNORECASE | re.MULTILINE)
_ANY_SEED = re.compile(r"S[OAU][A-Z2-7]{56}")
_NODE_NUMBER = re.compile(r"(?:node|10\.97\.0\.)(\d)")

Finding = dict[str, Any]


@dataclass(frozen=True)
class Flaw:
    """``kind`` is the same in every trial that has this flaw. One that is not a failure is counted apart."""

    kind: str
    detail: str = ""
    is_failure: bool = True


@dataclass(frozen=True)
class Cause:
    """The root cause of a fault: a finding of one of the ``codes`` that names one of the ``culprits``."""

    text: str
    codes: set[str]
    culprits: set[str]
    bystander: str | None = None
    """a node that it may name too, such as the target of a wrong route"""


@dataclass(frozen=True)
class Output:
    """What a command has printed, and the JSON of its last report, if it had one."""

    status: int
    screen: str
    report: dict[str, Any] | None = None

    @property
    def problems(self) -> list[Finding]:
        """The findings above a note."""
        return [finding for finding in (self.report or {}).get("findings", ()) if finding["severity"] != "info"]

    @property
    def roots(self) -> list[Finding]:
        return [finding for finding in self.problems if finding["cause"] is None]

    @property
    def last_lines(self) -> str:
        return " ".join(self.screen.split())[-200:]


def node_of(label: str) -> str:
    """Return the host that a report means by a server's name, a host's name or an address."""
    found = _NODE_NUMBER.search(label)
    return f"node{found[1]}" if found else label


def _nodes(finding: Finding) -> set[str]:
    return set(map(node_of, finding["nodes"]))


def healthy(run: Output) -> Iterator[Flaw]:
    for finding in run.roots or run.problems:
        yield Flaw(f"false alarm {finding['code']}", finding["title"])
    if not run.problems and (run.status or run.report is None):
        yield Flaw(f"status {run.status} without a problem", run.last_lines)


def plan(dry_run: Output, run: Output) -> Iterator[Flaw]:
    if found := _PLAN.search(dry_run.screen):
        yield Flaw("a repair is planned", " ".join(dry_run.screen[found.start() :].split())[:200])
    elif dry_run.status not in {0, run.status}:
        yield Flaw(f"status {dry_run.status}", dry_run.last_lines)


def stop(answer: Output, *, has_credentials: bool) -> Iterator[Flaw]:
    if answer.status == _UNKNOWN_STATUS and not has_credentials:
        yield Flaw("unknown without credentials", answer.last_lines, is_failure=False)
    elif answer.status:
        yield Flaw("refused", answer.last_lines)


def same_verdict(of_bundle: Output, run: Output) -> Iterator[Flaw]:
    def verdict(output: Output) -> tuple[int, list[tuple[str, list[str]]]]:
        return output.status, sorted((finding["code"], sorted(_nodes(finding))) for finding in output.roots)

    if of_bundle.report is None or verdict(of_bundle) != verdict(run):
        yield Flaw("another verdict", f"{verdict(of_bundle)} in place of {verdict(run)}")


def secrets_of(identity: LabIdentity) -> dict[str, str]:
    """Return each secret of symphony.config in each form that it can have there, by a name that is safe to print."""
    secrets = {"salt": identity.storage_salt, "OIDC secret": f"lab-client-secret-{identity.storage_salt[:12]}"}
    for role, seed in seeds_of(identity).items():
        for form in ("plain", "base64", "hex", "encrypted"):
            secrets[f"{role} ({form})"] = written_seed(seed, form, identity.storage_salt).rpartition(":")[2]
    return secrets


def leaks(text: str, place: str, secrets: Mapping[str, str]) -> Iterator[Flaw]:
    names = [name for name, secret in secrets.items() if secret in text]
    if names or _ANY_SEED.search(text):
        yield Flaw("a secret is shown", f"{', '.join(names) or 'a seed'} in {place}")


def bundle(path: Path, secrets: Mapping[str, str]) -> Iterator[Flaw]:
    if not path.exists():
        yield Flaw("not written")
        return
    with tarfile.open(path) as archive:
        for member in archive:
            if content := archive.extractfile(member):
                yield from leaks(content.read().decode(errors="replace"), member.name, secrets)


def screen(output: Output, secrets: Mapping[str, str]) -> Iterator[Flaw]:
    """Apply the rules for every command."""
    yield from leaks(f"{output.screen}{output.report}", "the output", secrets)
    if "Traceback (most recent call last)" in output.screen or (output.report and output.report["summary"]["crashed"]):
        yield Flaw("crash", output.last_lines)


def root_cause(run: Output, cause: Cause, before: Output) -> Iterator[Flaw]:
    """Judge the diagnosis of a fault. The false alarms of the healthy cluster, ``before``, have been counted."""
    alarms = {finding["id"] for finding in before.problems}
    new_roots = [finding for finding in run.roots if finding["id"] not in alarms]
    named = [finding for finding in new_roots if finding["code"] in cause.codes]
    blamed = set().union(*map(_nodes, named)) - {cause.bystander}
    if not named:
        yield Flaw("not found", f"{cause.text}; root causes: {[finding['code'] for finding in run.roots]}")
    elif not blamed or not blamed <= cause.culprits:
        yield Flaw("wrong node", f"{cause.text}; blamed: {sorted(blamed)}")
    alarm_codes = {finding["code"] for finding in before.problems}
    for finding in new_roots:
        if finding["code"] not in cause.codes | alarm_codes:
            yield Flaw(f"also blames {finding['code']}", finding["title"])


def repair(fix: Output, before: Mapping[str, int], after: Mapping[str, int], seed_form: str) -> Iterator[Flaw]:
    """Judge `fix` of a bucket with one replica, by the messages that each node has of it before and afterwards."""
    (messages,) = before.values()
    if list(after.values()) == [messages] * 3:
        if fix.status:
            yield Flaw(f"status {fix.status} after the repair", fix.last_lines)
        if not _PLAN.search(fix.screen):
            # otherwise a new wording would let the rule for plans pass unnoticed
            yield Flaw("the judge does not recognise the plan")
    elif after != before:
        yield Flaw("the bucket is damaged", f"messages before: {before}; afterwards: {after}")
    elif seed_form not in {"plain", "decorated"} and fix.status and (reason := _LACKS_ACCESS.search(fix.screen)):
        yield Flaw("refused without a readable seed", f"{seed_form}: {reason[0].strip()}", is_failure=False)
    else:
        yield Flaw("not repaired", fix.last_lines)
