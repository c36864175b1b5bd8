"""The command of `fix` for each finding that the doctor can repair with the access that it has."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.repair_access import repair_access_of
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.engine.isolation import log_traceback
from symphony_doctor.engine.load import load_actions
from symphony_doctor.engine.providers import BUILT_IN_ACTIONS, BUILT_IN_ORIGIN
from symphony_doctor.model.action import Refusal
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Remedy, Severity
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import Doctor, OkToStop
from symphony_doctor.remedies.plan import lack_of_room, proposal, steps_of
from symphony_doctor.sources.nats.credentials import by_account
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix_restarts import restarts_of

_ALIKE: Final = 3
"""From so many root findings of one check on, they share one command, as they share one place on the screen."""

_MOST_PLANNED: Final = 20
"""Findings of one check that are planned. Further ones get the command of these."""

_PLANNED_STREAMS: Final = 20_000
"""Each plan reads all streams, so a large cluster gets fewer plans: about this many streams for one check."""


def with_fix_commands(
    report: Report, cluster: Cluster, request: Request, options: tuple[str, ...], services: Mapping[str, str]
) -> Report:
    """Return the report with ``fix_arguments`` in each remedy of a root finding that `fix` would apply.

    ``options`` reach the cluster, and ``services`` are the commands that control its nodes, by directory.
    """
    offers = _Offers(cluster, request, services)
    options = (*_verified(cluster, request), *options)
    built_in = {each.code for each in report.results if each.origin == BUILT_IN_ORIGIN}
    roots, every = (Counter(each.code for each in found) for found in (report.roots, report.findings))
    most = max(_ALIKE, min(_MOST_PLANNED, _PLANNED_STREAMS // max(1, len(cluster.streams))))
    planned: Counter[str] = Counter()
    latest: dict[tuple[str, str | None], tuple[str, ...]] = {}

    def offered(found: ReportedFinding) -> ReportedFinding:
        if found.cause is not None or found.code not in built_in or not found.finding.remedies:
            return found
        remedy = proposal(found) or found.finding.remedies[0]
        key = (found.code, remedy.action)
        planned[found.code] += 1
        if planned[found.code] > most:
            command = latest.get(key, ()) if remedy.action else ()
        elif (flags := offers.flags(remedy, found)) is None:
            return found
        else:
            chosen = found.id if roots[found.code] < _ALIKE and every[found.code] > 1 else found.code
            command = latest[key] = ("symphony-doctor", "fix", "--select", chosen, *flags, *options)
        return found.with_remedies(_with(each, command) if each is remedy else each for each in found.finding.remedies)

    return replace(report, findings=tuple(map(offered, report.findings)))


def _verified(cluster: Cluster, request: Request) -> Iterator[str]:
    """Yield the options with which `fix` finds again what `verify` has found, without reading the other streams."""
    if request.verification is None:
        return
    stores = (node.stored_copies.value for node in cluster.nodes if isinstance(node.stored_copies, Seen))
    for name in sorted({each.stream for store in stores for each in store.copies if each.is_faulty}):
        yield from ("--verify", name)
    if request.verification.rate is not None:
        yield from ("--rate", str(request.verification.rate))


def _with(remedy: Remedy, command: tuple[str, ...]) -> Remedy:
    match remedy.procedure:
        case (Doctor(command="fix"),) if command:
            # there is no way by hand
            return replace(remedy, fix_arguments=command, commands=(Command(command),))
        case _:
            return replace(remedy, fix_arguments=command)


class _Offers:
    """Plans remedies as `fix` would, to find the options that it needs."""

    def __init__(self, cluster: Cluster, request: Request, services: Mapping[str, str]) -> None:
        self._cluster, self._request = cluster, request
        self._actions = load_actions([BUILT_IN_ACTIONS]).actions
        repair_access = repair_access_of(
            request, RepairOptions(credentials=request.repair_credentials, restart=True), cluster
        )
        # without a known service, `fix` would restart the Symphony of this machine for a copy of another node
        self._controlled = {
            node.name
            for node in cluster.nodes
            if node.name in repair_access.remote or services.get(node.directory or "")
        }
        shells = {name: each for name, each in repair_access.shells.items() if name in self._controlled}
        self._repair_access = replace(repair_access, shells=shells)

    def flags(self, remedy: Remedy, found: ReportedFinding) -> tuple[str, ...] | None:
        """Return the options with which `fix` applies a remedy of a finding; ``None`` if it would not."""
        try:
            return self._flags(remedy, found)
        except Exception as error:  # noqa: BLE001 - a fault in one plan must not cost the diagnosis
            log_traceback(error)
            return None

    def _flags(self, remedy: Remedy, found: ReportedFinding) -> tuple[str, ...] | None:
        gates = [each for each in remedy.procedure if isinstance(each, OkToStop)]
        may_restart = not any(each.refusal or each.doubt for each in gates)
        if proposal(found) is None:
            nodes = restarts_of(remedy.procedure).keys()
            is_possible = nodes and nodes <= self._controlled and may_restart and found.severity > Severity.INFO
            return ("--restart",) if is_possible and not _needs_person(remedy) else None
        for keys in ((), ("--temporary-keys",)) if remedy.refused_action is None else ():
            repair_access = replace(self._repair_access, makes_keys=bool(keys))
            steps = steps_of(remedy, self._cluster, self._actions, repair_access, {})
            if isinstance(steps, Refusal):
                continue
            if not steps or lack_of_room(steps, self._cluster, self._actions):
                return None
            stopped = {name for step in steps for name in dict(step.parameters).get("nodes", "").split(",") if name}
            restarted = {each.node for each in remedy.procedure if each.operation and each.node}
            restarts = stopped or (restarted and restarted <= self._controlled and may_restart)
            accounts = {step.access.account for step in steps if step.access is not None}
            return (*(("--restart",) if restarts else ()), *keys, *self._credentials(accounts))
        return None

    def _credentials(self, accounts: set[str]) -> Iterator[str]:
        for account, each in by_account(self._request.repair_credentials).items():
            if account in accounts and each.creds_file is not None:
                yield from ("--repair-creds", str(each.creds_file.absolute()))


def _needs_person(remedy: Remedy) -> bool:
    """Return whether a remedy has a start or a restart that `fix` leaves out, because a person must act first."""
    return len(restarts_of(remedy.procedure)) < len({each.node for each in remedy.procedure if each.operation})
