"""Repair for `run --fix` and `fix`: plan, ask, apply, verify."""

from __future__ import annotations

import asyncio
import secrets
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby
from pathlib import Path

import click
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.access import RepairAccess, endpoints_of
from symphony_doctor.changes.journal import Journal, default_directory
from symphony_doctor.changes.leaders import Lead, Moved, move_leaders
from symphony_doctor.changes.lock import locked
from symphony_doctor.changes.node_shell import NodeShell, shell_of
from symphony_doctor.changes.remote_lock import locked_remotely
from symphony_doctor.changes.repair_access import repair_access_of, shells_of, system_user
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.changes.temporary_keys import TemporaryKeys
from symphony_doctor.console.prompts import confirm, confirm_plan
from symphony_doctor.engine.gating import Gating
from symphony_doctor.engine.load import load_actions
from symphony_doctor.engine.providers import BUILT_IN_ACTIONS, Provider
from symphony_doctor.errors import DoctorError
from symphony_doctor.formats.printable import one_line, printable
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.join.configuration import compose_files
from symphony_doctor.join.site import JoinAccess
from symphony_doctor.model.action import Action, RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import DeclinedStep, Outcome, Plan, Verdict
from symphony_doctor.model.report import Report
from symphony_doctor.model.steps import AnyStep, OkToStop, Wait
from symphony_doctor.remedies import system_key
from symphony_doctor.remedies.executor import SETTLE, Diagnosis, Executor, Undone, locked_for
from symphony_doctor.remedies.history import PastStep, folders_of, remote_folders_of
from symphony_doctor.remedies.plan import make_plan
from symphony_doctor.remedies.saved_report import limit_to_saved, read_saved
from symphony_doctor.reports.plan import afterwards_text, left_text, outcome_text, plan_text, restarts_text
from symphony_doctor.safety.gate import Ground
from symphony_doctor.safety.recovery import server_id, still_runs
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.deadline import pause_after
from symphony_doctor.sources.kubernetes.discovery import with_containers
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.request import Request
from symphony_doctor.steps.earlier_commands import typed
from symphony_doctor.steps.render import Renderer
from symphony_doctor.workflows.check_selection import load_checks, providers
from symphony_doctor.workflows.diagnose import diagnose_with_snapshot, for_people, judge, surroundings_of
from symphony_doctor.workflows.fix_restarts import planned_restarts, restart_nodes, with_new_files
from symphony_doctor.workflows.gather import observe
from symphony_doctor.workflows.join import JoinRequest, join
from symphony_doctor.workflows.restarter import Restarter


class NotUndone(DoctorError):  # noqa: N818 - named by what it is
    """Steps could not be put back; the message says why."""

    exit_code = 1


class RepairSetting(Struct, frozen=True):
    """Context of a repair: the request, all checks, and the secrets of the run."""

    request: Request
    checks: tuple[Check, ...]
    known: Secrets
    providers: tuple[Provider, ...] = ()


def all_actions(providers: Iterable[Provider], notify: Callable[[str], None]) -> dict[str, Action]:
    """Load the actions, and say which cannot be."""
    loaded = load_actions([BUILT_IN_ACTIONS, *providers])
    for broken in loaded.broken:
        notify(f"not loaded: {broken.origin}: {broken.error}")
    return loaded.actions


def journal_of(repair_options: RepairOptions, setting: RepairSetting) -> Journal:
    """Return the journal, in ``--journal`` or in the user's state directory."""
    directory = repair_options.journal or default_directory(setting.request.environment)
    return open_journal(directory.absolute(), setting.known)


def open_journal(directory: Path, known: Secrets) -> Journal:
    """Return the journal in a directory, which no secret of this run gets into."""
    return Journal(directory, partial(known.leaks, words=False), lambda line: known.clean(line, Form.QUOTED)[0])


def executor_of(
    setting: RepairSetting,
    repair_options: RepairOptions,
    repair_access: RepairAccess,
    actions: dict[str, Action],
    journal: Journal,
    notify: Callable[[str], None],
    cluster: Cluster,
    tell_outcome: Callable[[Outcome], None] = lambda _: None,
) -> Executor:
    """Return what carries out a plan; it looks with every check, whatever was selected."""

    async def rediagnose() -> Diagnosis:
        report, cluster = await _rediagnose(setting, setting.checks)
        return Diagnosis(cluster, report)

    def say(text: str) -> None:
        print_message(text, setting.known, notify)

    async def join_nodes(shells: Sequence[NodeShell]) -> str:
        # the identities differ, and the cluster gets that of the first node
        alone = replace(cluster, nodes=tuple(each for each in cluster.nodes if each.name == shells[0].name))
        system = setting.request.credentials or await system_user(repair_access, alone)
        access = JoinAccess(
            system, repair_access.given, repair_access.tls, repair_access.makes_keys, setting.request.seconds
        )
        folder = journal.directory
        mark = f"{time.strftime('%Y%m%d')}-{secrets.token_hex(2)}"
        primary, *others = shells
        node = cluster.node(primary.name)
        request = JoinRequest(tuple(shells), {}, access, folder, mark, confirmed=tuple(repair_options.confirmed))
        try:
            if node is None or not node.is_up:
                # alone it has no quorum, and deletes nothing
                for each in others:
                    await each.control("stop")
                await primary.control("start")
            status = await join(request, setting.known, say, lambda _, name: not name)
        except DoctorError as error:
            raise RepairFailed(str(error)) from None
        if status:
            raise RepairUncertain("see the output of the join above for the remaining steps")
        return f"{', '.join(each.name for each in shells)} are now one cluster"

    return Executor(
        actions=actions,
        repair_access=repair_access,
        journal=journal,
        rediagnose=rediagnose,
        tell=lambda text: print_message(one_line(text), setting.known, notify),
        tell_outcome=tell_outcome,
        seconds=setting.request.seconds,
        extra=extra_parameters(repair_options),
        cluster=cluster_title(cluster),
        join=join_nodes,
        compose=compose_files,
    )


def cluster_title(cluster: Cluster) -> str:
    """Return the name and the nodes of a cluster, for the journal."""
    return f"{cluster.name}: {', '.join(node.name for node in cluster.nodes)}"


def extra_parameters(repair_options: RepairOptions) -> dict[str, str]:
    """Return the parameters that people give to every action."""
    return {"lost": ",".join(repair_options.lost)} if repair_options.lost else {}


def print_to_stderr(text: str) -> None:
    """Say something that belongs to no document."""
    click.echo(printable(text), err=True)


def print_message(text: str, known: Secrets, notify: Callable[[str], None]) -> None:
    """Say something; a secret that this run has read is masked in it."""
    if not text:
        return
    text, _ = known.clean(text)
    notify(printable(text.rstrip("\n")))


def with_absolute_paths(request: Request) -> Request:
    """Return the request with absolute paths: the journal must mean the same files from everywhere."""
    return replace(
        request, directories=tuple(replace(each, directory=each.directory.absolute()) for each in request.directories)
    )


_PAUSE = 1.0
_ROUNDS = 4
"""Diagnoses that are followed by repairs: a repaired cause can uncover another one."""


async def diagnose_and_repair(
    setting: RepairSetting,
    repair_options: RepairOptions,
    checks: Iterable[Check],
    problems: Iterable[str],
    wait: float,
    notify: Callable[[str], None],
    *,
    is_shown: bool = False,
) -> tuple[Report, bool]:
    """Look and repair; return the report of what is left, and whether a repair failed.

    ``is_shown``: the person who reads the messages reads this report next.

    With ``--restart`` this goes on as long as it helps: a node that is back can have faults that nobody saw, and what
    was refused may be possible now.
    """
    chosen, reasons = tuple(checks), tuple(problems)
    setting = replace(setting, request=with_absolute_paths(setting.request))
    report, cluster = await diagnose_with_snapshot(setting.request, chosen, setting.known, problems=reasons, wait=wait)
    if not repair_options.dry_run:
        await remove_left_keys(setting, repair_options, cluster, notify)
    restarts = repair_options.restart and not repair_options.dry_run
    outcomes: tuple[Outcome, ...] = ()
    known = {found.id for found in report.findings}
    was_restarted = False
    tried: set[tuple[str, str]] = set()
    failed_restarts: set[tuple[str, str]] = set()
    shown_plans: set[str] = set()
    outdated: dict[str, str] = {}
    for _ in range(_ROUNDS if restarts else 1):
        fresh = await repair(
            setting, repair_options, Diagnosis(cluster, report), notify, tried=tried, shown_plans=shown_plans
        )
        outcomes = (*outcomes, *fresh)
        outdated |= {name: server_id(cluster, name) for name in with_new_files(fresh)}
        restarted = frozenset[str]()
        # a restart can make a replica that lacks messages the leader
        has_differences = any(each.differences for each in fresh)
        if restarts and not has_differences:
            # without a repair the last look still holds, but a restart depends on more than the selected checks
            seen = (
                await _rediagnose(setting, setting.checks)
                if fresh
                else (judge(setting.request, setting.checks, cluster), cluster)
            )
            restarted = await _restart(setting, repair_options, fresh, seen, notify, failed_restarts, chosen)
        has_restarted = bool(restarted)
        was_restarted |= has_restarted
        failed_restarts |= {(found.id, name) for found in report.roots for name in restarted}
        # what failed while a node was away may work now
        tried |= {
            (each.planned.finding, each.planned.step.action)
            for each in fresh
            if not has_restarted or each.verdict in {Verdict.FIXED, Verdict.WRITTEN}
        }
        if not has_restarted and not fresh:
            break
        report, cluster = await _settled(setting, chosen, reasons, known, is_electing=was_restarted)
        known |= {found.id for found in report.findings}
        if has_differences or not any(found.severity > Severity.INFO for found in report.roots):
            break
    if outcomes or restarts:
        print_message(left_text(report, is_shown=is_shown), setting.known, notify)
    pending = sorted(name for name, former in outdated.items() if still_runs(cluster, name, former))
    report = replace(
        report,
        differences=tuple(dict.fromkeys(text for each in outcomes for text in each.differences)),
        pending_restart=("symphony-doctor", "restart", *pending, *setting.request.options) if pending else (),
    )
    return for_people(report, cluster, setting.request), _has_failed(outcomes, report) or bool(restarts and pending)


async def remove_left_keys(
    setting: RepairSetting, repair_options: RepairOptions, cluster: Cluster, notify: Callable[[str], None]
) -> None:
    """Remove the temporary signing keys that an interrupted repair has left in accounts."""
    repair_access, journal = (
        repair_access_of(setting.request, repair_options, cluster),
        journal_of(repair_options, setting),
    )

    def tell(text: str) -> None:
        print_message(one_line(text), setting.known, notify)

    keys = TemporaryKeys(repair_access, journal, tell, setting.request.seconds, cluster_title(cluster))
    if keys.left(cluster):
        with locked([journal.directory]):
            try:
                await keys.remove_left(cluster, endpoints_of(cluster, repair_access))
            except RepairRefused as error:
                tell(f"temporary signing keys of an interrupted repair were not removed: {error}")


async def _rediagnose(
    setting: RepairSetting, checks: Iterable[Check], problems: Iterable[str] = ()
) -> tuple[Report, Cluster]:
    """Diagnose again, at the present addresses of containers."""
    request = setting.request
    if any(each.container is not None or isinstance(each.host, ContainerHost) for each in request.directories):
        directories = await asyncio.to_thread(with_containers, request.directories, request.environment)
        request = replace(request, directories=directories)
    return await diagnose_with_snapshot(request, checks, setting.known, problems=problems)


async def _settled(
    setting: RepairSetting, checks: tuple[Check, ...], problems: tuple[str, ...], known: set[str], *, is_electing: bool
) -> tuple[Report, Cluster]:
    """Look until nothing changes by itself any more, or time is over."""
    until = time.monotonic() + SETTLE
    while True:
        began = time.process_time()
        left, cluster = await _rediagnose(setting, checks, problems)
        # what only shows while servers follow a change is not what is left
        fresh = [found for found in left.findings if found.id not in known and found.severity >= Severity.ERROR]
        if not is_electing:
            # the symptoms of a cause that is still there will not pass
            fresh = [found for found in fresh if found.cause not in known]
        # while an election is under way some checks cannot tell
        if not (fresh or (is_electing and left.is_unproven)) or time.monotonic() >= until:
            return left, cluster
        await asyncio.sleep(pause_after(time.process_time() - began, _PAUSE))


async def _restart(
    setting: RepairSetting,
    repair_options: RepairOptions,
    outcomes: tuple[Outcome, ...],
    seen: tuple[Report, Cluster],
    notify: Callable[[str], None],
    failed_restarts: Collection[tuple[str, str]],
    chosen: Iterable[Check],
) -> frozenset[str]:
    restarter = restarter_of(setting, repair_options, lambda text: print_message(text, setting.known, notify))
    return await restart_nodes(
        shells_of(setting.request, repair_options, seen[1]),
        outcomes,
        seen,
        restarter.rediagnose,
        lambda question: repair_options.yes or (sys.stdin.isatty() and confirm(question)),
        restarter.tell,
        failed_restarts,
        {each.code for each in setting.checks} - {each.code for each in chosen} | repair_options.others(seen[0]),
        restarter.mover,
    )


def restarter_of(setting: RepairSetting, repair_options: RepairOptions, tell: Callable[[str], None]) -> Restarter:
    """Return what restarts nodes and moves leaders with the access of a repair. ``tell`` must mask secrets."""
    request, journal = setting.request, journal_of(repair_options, setting)

    async def move(cluster: Cluster, leads: Sequence[Lead]) -> Moved:
        repair_access = repair_access_of(request, repair_options, cluster)
        if repair_access.makes_keys:
            journal.prepare()
        keys = TemporaryKeys(repair_access, journal, tell, request.seconds, cluster_title(cluster))
        return await move_leaders(keys, cluster, leads)

    return Restarter(
        partial(shells_of, request, repair_options),
        partial(_rediagnose, setting, setting.checks),
        tell,
        mover=move,
        glance=partial(_rediagnose, setting, ()),
    )


def _has_failed(outcomes: Iterable[Outcome], left: Report) -> bool:
    """Tell whether a step did not do what it was for; one that only took longer did."""
    there = {found.id for found in left.findings}
    late = {Verdict.NOT_FIXED, Verdict.REFUSED}
    return any(
        each.verdict.is_failure and (each.verdict not in late or each.planned.finding in there) for each in outcomes
    )


async def repair(
    setting: RepairSetting,
    repair_options: RepairOptions,
    seen: Diagnosis,
    notify: Callable[[str], None],
    progress: Callable[[str], None] = print_to_stderr,
    tried: Collection[tuple[str, str]] = (),
    shown_plans: set[str] | None = None,
) -> tuple[Outcome, ...]:
    """Plan from a look, show, ask, and carry out what was agreed to.

    ``tried`` are findings with the actions that were planned for them before, ``shown_plans`` what was said already of
    plans without a step.
    """
    actions = all_actions(setting.providers, notify)
    repair_access = repair_access_of(setting.request, repair_options, seen.cluster)
    plan = _plan(repair_options, seen, actions, repair_access)
    if tried:
        steps = tuple(each for each in plan.steps if (each.finding, each.step.action) not in tried)
        plan = replace(plan, steps=steps)
    commands_of = _printer(seen.cluster, setting.request)
    shown = plan_text(plan, restarts=repair_options.restart, render=commands_of)
    if plan.steps or shown_plans is None or shown not in shown_plans:
        print_message(shown, setting.known, notify)
    if shown_plans is not None:
        shown_plans.add(shown)
    if repair_options.dry_run and repair_options.restart:
        restarts = planned_restarts(
            shells_of(setting.request, repair_options, seen.cluster), plan.steps, (seen.report, seen.cluster)
        )
        print_message(restarts_text(restarts), setting.known, notify)
    agreed = frozenset[str]() if repair_options.dry_run else confirm_plan(plan, repair_options, progress)
    if not agreed:
        return ()
    journal = journal_of(repair_options, setting)
    journal.prepare()
    async with locked_for(repair_access, journal, plan.steps):
        executor = executor_of(
            setting, repair_options, repair_access, actions, journal, progress, seen.cluster,
            lambda outcome: print_message(outcome_text(outcome), setting.known, notify),
        )  # fmt: skip
        outcomes = await executor.carry_out(plan, agreed)
    if not repair_options.restart:
        print_message(afterwards_text(outcomes, commands_of), setting.known, notify)
    return outcomes


def _printer(cluster: Cluster, request: Request) -> Callable[[Iterable[AnyStep | Command | str]], list[Command]]:
    """Return a function that prints the steps which a repair leaves to a person, behind the gate."""
    gating, renderer = Gating(cluster), Renderer(cluster, surroundings_of(request, cluster))

    def commands(left: Iterable[AnyStep | Command | str]) -> list[Command]:
        # the repair has just written the configuration
        steps = gating.steps(_in_turn(typed(left)), {Ground.CONFIGURATION})
        refusals = (each.refusal for each in steps if isinstance(each, OkToStop) and each.refusal)
        return [*renderer.commands(steps), *(Command((), comment=each) for each in refusals)]

    return commands


def _in_turn(steps: Sequence[AnyStep]) -> Iterator[AnyStep]:
    for at, step in enumerate(steps):
        if at and step.operation is not None and steps[at - 1].operation is not None:
            yield Wait()
        yield step


def _plan(
    repair_options: RepairOptions, seen: Diagnosis, actions: dict[str, Action], repair_access: RepairAccess
) -> Plan:
    report, further = seen.report, tuple[DeclinedStep, ...]()
    if repair_options.saved is not None:
        report, further = limit_to_saved(report, read_saved(repair_options.saved))
    others = repair_options.others(report)
    report = replace(report, findings=tuple(each for each in report.findings if each.id not in others))
    name = secrets.token_hex(3)
    plan = make_plan(
        name, report, seen.cluster, actions.values(), repair_access, extra=extra_parameters(repair_options)
    )
    return replace(plan, declined=(*plan.declined, *further))


async def _remove_system_key(
    past: PastStep, journal: Journal, repair_options: RepairOptions, request: Request, known: Secrets
) -> str:
    request = with_absolute_paths(request)
    cluster = await observe(request, known)
    try:
        key = await system_key.find(repair_access_of(request, repair_options, cluster), cluster, request.seconds)
        with locked([journal.directory]):
            return await key.remove(past.last, journal)
    except (RepairRefused, RepairFailed) as error:
        raise NotUndone(f"{past.last.step} was not undone: {error}") from None


async def undo(
    steps: Sequence[PastStep],
    journal: Journal,
    repair_options: RepairOptions,
    request_of: Callable[[], Request],
    known: Secrets,
    environment: Mapping[str, str],
    notify: Callable[[str], None],
) -> None:
    """Put back what steps replaced, in this order, and tell each result; raise ``NotUndone`` for those that are left.

    ``request_of`` is called only where servers are needed.
    """
    actions = all_actions(providers(()), print_to_stderr)

    def group_of(past: PastStep) -> object:
        action = actions.get(past.last.action)
        return (action.name, past.last.parameters.get("account")) if action and action.scales else past.last.step

    left: list[str] = []
    groups = [list(each) for _, each in groupby(steps, group_of)]
    while groups:
        group = groups.pop(0)
        try:
            results = await _undo_group(group, journal, repair_options, request_of, known, environment, actions)
        except (RepairRefused, RepairFailed, RepairUncertain) as error:
            results = [
                Undone(each.last.step, f"{each.last.step} was not undone: {error}", has_failed=True) for each in group
            ]
        for each in results:
            if not each.has_failed:
                print_message(f"{each.step}: {each.words}" if len(steps) > 1 else each.words, known, notify)
        left += [each.words for each in results if each.has_failed]
        # streams do not depend on each other, but files and nodes can
        if groups and group[0].last.access is None and results[0].has_failed:
            names = ", ".join(each.last.step for rest in groups for each in rest)
            left.append(
                f"Earlier steps were skipped: {names}. To undo one of them, run `symphony-doctor fix undo STEP`"
            )
            break
    if left:
        raise NotUndone("\n".join(left))


async def _undo_group(
    steps: Sequence[PastStep],
    journal: Journal,
    repair_options: RepairOptions,
    request_of: Callable[[], Request],
    known: Secrets,
    environment: Mapping[str, str],
    actions: dict[str, Action],
) -> list[Undone]:
    """Put back one step, or several that scaled streams of one account."""
    entries = [(each.last, each.before) for each in steps if each.before is not None]
    if len(entries) < len(steps):
        raise RepairRefused("the journal has no copy of the old content")
    last, before = entries[0]
    if last.action == system_key.ACTION:
        return [Undone(last.step, await _remove_system_key(steps[0], journal, repair_options, request_of(), known))]
    folders, remote = folders_of(before), remote_folders_of(before)
    if folders or remote:
        # files are put back by the journal alone: no server is asked
        request, cluster = Request(), Cluster(0.0, "", ())
        shells = {each.place: shell_of(each.place, each, environment, "") for each in remote}
        repair_access = RepairAccess({}, {str(folder): folder for folder in folders}, remote=shells)
    else:
        request = request_of()
        cluster = await observe(request, known)
        repair_access = repair_access_of(request, repair_options, cluster)
    setting = RepairSetting(request, load_checks((), request.judging).checks, known, providers(()))
    if cluster.nodes:
        await remove_left_keys(setting, repair_options, cluster, print_to_stderr)
    executor = executor_of(setting, repair_options, repair_access, actions, journal, print_to_stderr, cluster)
    async with locked_remotely(repair_access.remote.values() if remote else ()):
        with locked([journal.directory, *folders]):
            return await executor.undo(entries, cluster)
