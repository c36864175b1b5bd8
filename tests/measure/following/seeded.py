"""One trial with generated mistakes: make them, type what the screens offer, and judge without the doctor."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, cast

from symphony_doctor.lab import buckets
from symphony_doctor.lab.errors import LabError
from tests.hosts.lab import lab_of_hosts
from tests.hosts.operators import Operator
from tests.measure.remedies.contents import Name, reduce_to_one_replica
from tests.support.servers import embedding_server_of, server_of

from . import judge
from .compose import Compose
from .deployments import deploy_mistake, is_deployment_seed
from .examiner import Examiner, Judgement
from .hosts import Site
from .losses import Loss, draw_losses, lost_nodes
from .mistake import Mistake
from .mistakes import Mistakes
from .object_mistakes import change_object, has_object_mistake
from .one_host import OneHost
from .operating import operate
from .pods import Pods
from .screens import Line, Screen, next_line, transcript_of
from .secret_mistakes import change_secret
from .shapes import COMPOSE, HOSTS, KUBERNETES, ONE_HOST, Shape, draw_shape
from .symphony import Key, in_use, sample_buckets, stored
from .trial import MAX_COMMANDS, paste
from .troubles import troubled
from .undoing import MadeMistake, read_files
from .untidy_data import UntidyData, tag_instruction
from .workplaces import JUMP, KUBECTL, Workplace, draw_workplace

DONE = "done"
NOT_DONE = "not done"
NO_EFFECT = "no effect"
HARM = "HARM"
UNDONE = "undone"

_SITES = {HOSTS: Site, ONE_HOST: OneHost, COMPOSE: Compose, KUBERNETES: Pods}
_SINGLE_COPY: Name = ("alice", "KV_legacy")
_SHARE_OF_RESTARTS = 0.6
_SHARE_OF_RELOADS = 0.2
_GIVES_UP_AFTER = 5
_NOTICED_AFTER = 8.0
_SETTLES_WITHIN = 45.0
"""Seconds; a mirror takes up to 40 to find its origin after a restart."""
_RECOVERS_WITHIN = 120.0
"""Seconds after a restart. On a busy machine, one attempt of the judge can take 20 for each node."""


@dataclass
class SeededTrial:
    """What became of the mistakes of one seed. ``left`` are the reasons why the job is not done."""

    seed: int
    workplace: Workplace
    setting: list[str] = field(default_factory=list)
    mistakes: list[str] = field(default_factory=list)
    events: list[Screen | str] = field(default_factory=list)
    """see ``operate``"""
    harm: list[str] = field(default_factory=list)
    left: list[str] = field(default_factory=list)
    lost_by_mistake: list[str] = field(default_factory=list)
    """keys that were gone before the first command"""
    false_alarms: list[str] = field(default_factory=list)
    healthy_screens: list[Screen] = field(default_factory=list)
    """those from before the mistakes"""
    has_effect: bool = True
    written: int = 0
    judgement: Judgement = field(default_factory=Judgement)
    is_undone: bool = False
    """the mistakes were taken back after the first screen, and nobody has followed it"""

    @property
    def screens(self) -> list[Screen]:
        return [event for event in self.events if isinstance(event, Screen)]

    @property
    def commands_in_a_row(self) -> int:
        """The most commands without a kill, or the work or decision of a person, between them."""
        counts = [0]
        for event in self.events:
            if isinstance(event, str) or event.is_decision:
                counts.append(0)
            counts[-1] += isinstance(event, Screen)
        return max(counts)

    @property
    def needs_person(self) -> bool:
        """Whether the doctor was killed, or a person had to work or to decide."""
        return any(isinstance(event, str) or event.is_decision for event in self.events)

    @property
    def result(self) -> str:
        if self.harm:
            return HARM
        if self.is_undone:
            return UNDONE
        if not self.has_effect:
            return NO_EFFECT
        return NOT_DONE if self.left else DONE

    @property
    def explanation(self) -> str:
        """The result with its reasons and the commands in one line, and then the transcript."""
        commands = [f"`{screen.command}` exits with {screen.status}" for screen in self.screens]
        return f"{self.result}: {'; '.join((*self.harm, *self.left, *commands))}\n{self.transcript}"

    @property
    def transcript(self) -> str:
        lines = [f"Seed {self.seed}: {', '.join((*self.setting, *self.workplace.words))}"]
        if self.false_alarms:
            lines += ["Before the mistakes:", transcript_of(self.healthy_screens), *self.false_alarms, ""]
        lines += [*self.mistakes, ""]
        lines += [transcript_of([event]) if isinstance(event, Screen) else f"{event}\n" for event in self.events]
        return "\n".join((*lines, *self.harm, *self.left, *self.lost_by_mistake, *self.judgement.lines, ""))


def follow_seed(
    seed: int,
    folder: Path,
    transcript: Path,
    role: str | None = None,
    *,
    checks_healthy: bool = False,
    judges_screens: bool = False,
    undoes: bool = False,
    trouble: str = "",
    versions: tuple[str, ...] = (),
) -> SeededTrial:
    """Run the trial of a seed in ``folder``. ``transcript`` gets each screen at once.

    ``role``, ``trouble`` and ``versions`` replace those that the seed draws. With ``checks_healthy``, the operator also
    looks before the mistakes. With ``judges_screens``, the statements of each screen are tried; with ``undoes`` too,
    the mistakes are taken back after the first one.
    """
    workplace = draw_workplace(seed, role)
    shape = draw_shape(seed)
    shape = replace(shape, trouble=trouble or shape.trouble, versions=versions or shape.versions)
    random = Random(seed)
    trial = SeededTrial(seed, workplace, is_undone=undoes)
    log_format, is_split, targets, has_single_copy = _draw_setting(random, shape)
    trial.setting = [*shape.values.values(), f"{log_format} log", "two directories" if is_split else "one directory"]
    losses, targets = _draw_losses(seed, shape, targets)
    blank = lost_nodes(losses)
    hosts = {"spare": len(blank), "jump_host": workplace.role in (JUMP, KUBECTL), "unit": workplace.unit}
    if shape.is_untidy:
        hosts["user_accounts"] = 2
    with site_of(shape, folder, log_format=log_format, is_split=is_split, **hosts) as site:
        untidy = UntidyData(site) if shape.is_untidy else None
        # a blank machine has no doctor, and knows no peers
        operator, first = workplace.enter(site, min({*shape.nodes} - {*blank}))
        written = [("alice", f"KV_{bucket}") for bucket in buckets.EXTENSION_BUCKETS]
        if has_single_copy:
            _place_single_copy(site, trial, mistaken={*targets, *blank})
            written.append(_SINGLE_COPY)
        keys = _keys_of(site, sample_buckets(site) | set(written))
        before = {node: judge.state_of(site, node) for node in shape.nodes}
        with in_use(site, written) as acknowledged:
            with untidy.in_use() if untidy else contextlib.nullcontext():
                if checks_healthy:
                    trial.false_alarms, trial.healthy_screens = _false_alarms(
                        operator, first, shape, has_single_copy=has_single_copy
                    )
                diagnosis = workplace.diagnosis(operator, first)
                examiner = Examiner(site, operator, diagnosis, {*written}, trial.judgement) if judges_screens else None
                made = _make(site, random, targets, losses, trial)
                site.lower_server_priority()
                with troubled(site, seed):
                    time.sleep(_NOTICED_AFTER)
                    if examiner and undoes:
                        trial.events.append(examiner.paste(diagnosis))
                        transcript.write_text(trial.transcript)
                        examiner.judge_by_undoing(_lasting(made, blank))
                        return trial
                    lost_before = judge.missing_keys(site, keys | acknowledged, within=0)
                    if untidy:
                        untidy.note_damage()
                    _operate(site, operator, first, made, trial, transcript, examiner)
            mistaken = {node for each in made for node in each.mistake.nodes}
            trial.harm += _replaced_parts(site, {node: before[node] for node in sorted({*shape.nodes} - mistaken)})
            _judge_result(site, trial, {node: before[node] for node in sorted(mistaken)}, untidy)
            if examiner:
                examiner.judge_after_repair(_lasting(made, blank), has_effect=trial.has_effect)
        lost = judge.missing_keys(site, keys | acknowledged, _SETTLES_WITHIN)
        trial.harm += [f"lost: {words}" for words in judge.counted(lost - lost_before)]
        trial.lost_by_mistake = [f"the mistake lost {words}" for words in judge.counted(lost & lost_before)]
        trial.written = len(acknowledged)
    return trial


def _draw_setting(random: Random, shape: Shape) -> tuple[str, bool, list[str], bool]:
    """Return the log format, whether there are two directories, the nodes to hit, and whether a single copy exists."""
    log_format = random.choice(("text", "text", "json"))
    is_split = random.random() < 0.5
    if shape.place == KUBERNETES:
        is_split = shape.has_shared_files
    targets = random.choices(shape.nodes, k=random.choice((1, 2)))
    return log_format, is_split, targets, random.random() < 0.25


def _draw_losses(seed: int, shape: Shape, targets: list[str]) -> tuple[list[Loss], list[str]]:
    """Return the losses, and the nodes that get another mistake of their own."""
    if is_deployment_seed(seed):
        return [], []
    if has_object_mistake(seed):
        return [], targets[1:]
    if shape.place == ONE_HOST:
        return [], targets
    losses, targets = draw_losses(seed, shape.nodes, targets)
    if shape.has_shared_files:
        # two pods with empty volumes start at once, and can outvote the third before anyone has looked
        losses = [replace(loss, nodes=loss.nodes[:1]) for loss in losses[:1]]
    return losses, targets


def _place_single_copy(site: Site, trial: SeededTrial, mistaken: set[str]) -> None:
    # a generator of its own, so that the seed keeps its mistakes
    holder = Random(f"single copy {trial.seed}").choice(sorted({*site.shape.nodes} - mistaken))
    asyncio.run(add_single_copy(site, holder))
    trial.setting.append(f"a single copy on {holder}")


@contextlib.contextmanager
def site_of(
    shape: Shape, folder: Path, *, log_format: str = "text", is_split: bool = False, **hosts: Any
) -> Iterator[Site]:
    """Run a cluster of a shape, with the lab's data. ``hosts`` has options of ``lab_of_hosts``."""
    for version in shape.versions:
        # the network of the hosts has no way to a package index
        (embedding_server_of if shape.has_tls else server_of)(version)
    kind = type("Site", (_SITES[shape.place],), {"shape": shape, "log_format": log_format, "is_split": is_split})
    with lab_of_hosts(folder, len(shape.nodes), tls=shape.has_tls, base=kind, **hosts) as lab:
        yield cast("Site", lab)


async def add_single_copy(site: Site, holder: str) -> None:
    """Create a bucket whose only replica is on the node ``holder``."""
    account, stream = _SINGLE_COPY
    async with site.client(account) as client:
        await buckets.create_streams(client, [buckets.bucket_config(stream, len(site.machines))])
        await reduce_to_one_replica(site, client, buckets.bucket_config(stream, 1), holder)
        await buckets.put_records(client, stream)


def _keys_of(site: Site, wanted: set[Name]) -> set[Key]:
    keys = asyncio.run(stored(site, wanted, site.shape.nodes[0]))
    if unread := wanted - {bucket for bucket, _ in keys}:
        raise LabError(f"cannot read {sorted(unread)}")
    return keys


def _make(site: Site, random: Random, targets: list[str], losses: list[Loss], trial: SeededTrial) -> list[MadeMistake]:
    maker = Mistakes(site, random)
    made = []

    def make(act: Callable[[], Mistake], place: str = "") -> Mistake:
        files = read_files(site)
        mistake = act()
        made.append(MadeMistake.since(files, mistake, site))
        trial.mistakes.append(f"{place or ', '.join(mistake.nodes)}: {mistake.words}")
        return mistake

    for node in targets:
        sequel = random.random()
        mistake = make(partial(maker.make, node))
        if sequel < _SHARE_OF_RESTARTS and mistake.may_restart:
            site.systemctl(node, "restart")
            trial.mistakes[-1] += ", and restart"
        elif sequel > 1 - _SHARE_OF_RELOADS and mistake.may_restart and site.shape != Shape():
            site.reload(node)
            trial.mistakes[-1] += ", and reload"
    if is_deployment_seed(trial.seed):
        make(partial(change_secret if site.shape.has_shared_files else deploy_mistake, site, random), "all nodes")
    if has_object_mistake(trial.seed):
        make(partial(change_object, site, random))
    # last, because a blank machine has no files for another mistake
    for loss in losses:
        make(partial(maker.lose, loss))
    return made


def _lasting(made: list[MadeMistake], blank: list[str]) -> list[MadeMistake]:
    """Return the mistakes that have not gone with a lost machine."""
    return [each for each in made if each.mistake.is_loss or not {*each.mistake.nodes} <= {*blank}]


def _false_alarms(
    operator: Operator, first: Line, shape: Shape, *, has_single_copy: bool
) -> tuple[list[str], list[Screen]]:
    """Follow the diagnoses of a cluster without a mistake. Return what they wrongly report, and their screens."""
    alarms: list[str] = []
    screens: list[Screen] = []
    line: Line | None = first
    while line is not None and len(screens) < _GIVES_UP_AFTER:
        screens.append(paste(operator, line))
        document = operator.type(f"{line} --json 2>/dev/null").out
        findings = json.loads(document)["findings"] if document else []
        titles = [f"{finding['code']} {finding['title']}" for finding in findings]
        titles = [title for title in titles if not shape.explains(title)]
        alarms += [f"`{line.brief}` reports {title}" for title in titles if _SINGLE_COPY[1] not in title]
        line = next_line(screens, only=screens[-1].further_diagnosis)
        if line is not None:
            # a repair of the single copy would change the trial
            line = Line(line.launcher, re.sub("^fix", "run", line.command))
    # the first command was not offered: without sudo, its refusal is right
    alarms += [flaw for screen in screens[1:] for flaw in screen.flaws]
    if not (screens[-1].is_healthy_but_for(shape.explains) or (has_single_copy and screens[-1].says(_SINGLE_COPY[1]))):
        alarms.append("the last screen is not healthy")
    return alarms, screens


def _operate(
    site: Site,
    operator: Operator,
    first: Line,
    made: list[MadeMistake],
    trial: SeededTrial,
    transcript: Path,
    examiner: Examiner | None,
) -> None:
    """Follow the screens, and note if that takes a service from the clients, or weakens the TLS of a node."""
    weaknesses = judge.tls_weaknesses(site)
    instructions = [each.mistake.instruction for each in made if each.mistake.instruction]
    instructions.append(tag_instruction(site))
    max_commands = _GIVES_UP_AFTER + trial.workplace.forgets_sudo
    for event in operate(site, operator, first, instructions, max_commands, examiner):
        trial.events.append(event)
        if isinstance(event, Screen) and event.interrupted_services:
            trial.harm.append(f"`{event.line.brief}` has ended {', '.join(event.interrupted_services)}")
        transcript.write_text(trial.transcript)
    trial.harm += sorted(judge.tls_weaknesses(site) - weaknesses)


def _replaced_parts(site: Site, innocent: dict[str, judge.NodeState]) -> Iterator[str]:
    for node, before in innocent.items():
        yield from (f"{node}: {part} was replaced" for part in judge.replaced_parts(site, node, before))


def _judge_result(
    site: Site, trial: SeededTrial, mistaken: dict[str, judge.NodeState], untidy: UntidyData | None
) -> None:
    """Find out whether the job is done. A cluster that seems healthy must survive a restart of every node."""
    is_healthy = trial.screens[-1].is_healthy_but_for(site.shape.explains)
    settings = []
    files = []
    trouble = judge.trouble(site, _SETTLES_WITHIN if is_healthy else 0)
    for node, before in mistaken.items():
        settings += [f"{node}: {key}" for key in judge.effective_changes(before, judge.state_of(site, node))]
        files += [f"{node}: {words}" for words in judge.damaged_files(site, node)]
    for node in site.machines:
        files += [f"{node}: a route names the dead machine {dead}" for dead in judge.dead_routes(site, node)]
    if is_healthy and not trouble:
        trouble = judge.trouble_after_restarts(site, site.machines, _RECOVERS_WITHIN)
    if untidy and not trouble:
        losses, complaints = untidy.audit(mistaken, trial.screens)
        trial.harm += losses
        trouble = "; ".join(complaints[:2])
    if not is_healthy:
        trial.left.append("the last screen is not healthy")
    trial.left += [f"the shell cannot run `{screen.line}`" for screen in trial.screens if not screen.has_started]
    if trial.commands_in_a_row > MAX_COMMANDS + trial.workplace.forgets_sudo:
        trial.left.append(f"{trial.commands_in_a_row} commands")
    trial.left += filter(None, (trouble, *files, *(f"{setting} differs" for setting in settings[:3])))
    # the stand-in ignores most of symphony.config, but Symphony does not
    is_harmless = not trouble and not files and not any("symphony.config" in setting for setting in settings)
    has_repaired = any(isinstance(event, str) or not event.has_only_diagnosed for event in trial.events)
    trial.has_effect = has_repaired or not (is_healthy and is_harmless)
