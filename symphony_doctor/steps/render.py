"""Steps of remedies as commands: with full paths, options for access, and the service manager of each node."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from functools import cache
from typing import Final, assert_never

from msgspec.structs import replace

from symphony_doctor.model.access import REPAIR_FILE
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import EDITOR, Command, Operation, path_argument, shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Finding, Remedy
from symphony_doctor.model.offers import needs_sudo_on_nodes
from symphony_doctor.model.steps import (
    AnyStep,
    Argument,
    Aside,
    ByHand,
    ChangeOwner,
    CopyConfiguration,
    CopyFiles,
    DeriveConfiguration,
    Doctor,
    Edit,
    MakeDirectory,
    Move,
    MoveTorn,
    Nats,
    NodePath,
    OkToStop,
    Pause,
    ReadLog,
    Restart,
    Run,
    ScaleStream,
    Start,
    Stop,
    Unit,
    Verbatim,
    Wait,
)
from symphony_doctor.safety.file_damage import is_unusable
from symphony_doctor.steps.containers import Containers, pod_of
from symphony_doctor.steps.edits import located
from symphony_doctor.steps.managers import Program, manager_of
from symphony_doctor.steps.scaling import FIX_REPLICAS, Scalings
from symphony_doctor.steps.surroundings import Access, Surroundings, completed

CONFIGURATION: Final = ("symphony.config", "nats.config")

MOVE_EXISTING: Final = (
    's=$1; t=$2; shift 2; for p; do [ -e "$s/$p" ] || continue; '
    'mkdir -p "$t/${p%/*}" && mv -T "$s/$p" "$t/$p" || exit; done'
)
"""Moves those of some paths below one directory that exist, to the same paths below another one."""

_DOCTOR: Final = "symphony-doctor"
_ONLY_DIAGNOSIS: Final = frozenset({"--log", "--url"})
_HOST: Final = r"\w[\w.-]*"
"""A name that ssh and scp cannot misread. OpenSSH before 9.6 hands it to a shell if there is a ProxyCommand."""

_REMOTE_PATH: Final = r"[A-Za-z0-9/._-]+"
"""A path that the shell of another host does not interpret."""


def tar_members(members: Iterable[str]) -> tuple[str, ...]:
    """Return the tar arguments that pack ``members`` and the entries of their parents; without members, everything."""
    every = tuple(members)
    parents = dict.fromkeys("/".join(each.split("/")[:at]) for each in every for at in range(2, each.count("/") + 1))
    # the tar of BusyBox, in containers, has no --recursion
    return ("--no-recursion", *parents, "--recursion", *every) if parents else every or (".",)


class Renderer:
    """Renders the remedies of one cluster."""

    def __init__(self, cluster: Cluster, surroundings: Surroundings | None = None) -> None:
        self.cluster = cluster
        self.surroundings = surroundings = surroundings or Surroundings()
        self.access = (surroundings.access and completed(surroundings.access, cluster)) or Access(has_logins=False)
        self.manager = cache(lambda name: manager_of(cluster.node(name or ""), surroundings.services, cluster.nodes))
        self.pods = {node.name: (node, pod) for node in cluster.nodes if (pod := pod_of(node)) is not None}
        self.scalings = Scalings(cluster)
        # thousands of findings can have the same remedies
        self._remedies = cache(lambda every, account: tuple(self._remedy(each, account) for each in every))

    @property
    def node_for_nats(self) -> str | None:
        """Return the node on which the nats command line runs if this machine cannot reach the ports."""
        read = [node for node in self.cluster.nodes if isinstance(node.symphony_config, Seen)]
        return min(read, key=lambda node: node.is_down).name if read else None

    def remedies(self, finding: Finding) -> tuple[Remedy, ...]:
        """Return the remedies of a finding with their commands."""
        subject = finding.subject
        account = subject.account or (subject.name if subject.kind == "account" else "")
        return self._remedies(finding.remedies, account if account in self.access.accounts else "")

    def _remedy(self, remedy: Remedy, account: str) -> Remedy:
        if not remedy.procedure:
            return remedy
        if without_commands := self.scalings.left_to_action(remedy):
            return without_commands
        return replace(remedy, commands=self.commands(remedy.procedure, account))

    def commands(self, steps: Iterable[AnyStep], account: str = "") -> tuple[Command, ...]:
        """Return the commands of some steps. If one would lose files of a container, return only an explanation."""
        containers = Containers(self.pods)
        found = _Pass(self, containers, account).of(steps)
        return (Command((), comment=f"No commands: {containers.obstacle}"),) if containers.obstacle else found

    def obstacle(self, steps: Iterable[AnyStep]) -> str:
        """Return why some steps would lose files of a container; empty if they would not."""
        containers = Containers(self.pods)
        _Pass(self, containers, "").of(steps)
        return containers.obstacle

    def path(self, name: str | None, path: str | Aside) -> str:
        """Return a path of a node in full, if its directory is known."""
        if isinstance(path, Aside):
            mark = f"{datetime.fromtimestamp(self.cluster.observed_at, UTC):%Y%m%d-%H%M%S}"
            return replace(path, base=self.path(name, path.base)).marked(mark)
        node = self.cluster.node(name or "")
        if node is None:
            return path if name is None else posixpath.join(self.surroundings.here, path)
        if node.host_directory is None:
            return path
        for file, evidence in zip(CONFIGURATION, (node.symphony_config, node.nats_config), strict=True):
            if path == file and isinstance(evidence, Seen) and evidence.where.endswith(f"/{file}"):
                path = evidence.where
        # paths in evidence already include the node's directory; those from checks are relative to it
        is_as_read = path.partition("/")[0] == node.host_directory.partition("/")[0]
        return posixpath.normpath(
            posixpath.join(self.surroundings.here, "" if is_as_read else node.host_directory, path)
        )


class _Pass:
    """One pass over the steps of a remedy."""

    def __init__(self, renderer: Renderer, containers: Containers, account: str) -> None:
        self._renderer = renderer
        self._containers = containers
        self._account = account
        self._directories: set[tuple[str | None, str]] = set()
        self._logins: set[str | None] = set()
        self._is_relative = False
        self._manager = renderer.manager

    def of(self, steps: Iterable[AnyStep]) -> tuple[Command, ...]:
        found: list[Command] = []
        for step in self._renderer.scalings.resolved(_permitted(steps)):
            self._is_relative = False
            commands = [self._placed(each, step) for each in [*self._commands(step)]]
            if step.is_joined and found and len(commands) == 1 and not (found[-1].then or commands[0].withheld):
                found[-1] = replace(found[-1], then=commands[0].arguments)
            else:
                found += commands
        return (*found, *self._containers.finish())

    def _placed(self, command: Command, step: AnyStep) -> Command:
        node = step.node if step.node is not None else command.node
        return replace(
            command,
            node=node,
            comment=command.comment or step.heading,
            operation=step.operation,
            target=step.subject if step.operation is Operation.REMOVE else command.target,
            is_prepared=step.is_prepared,
            discards=step.discards,
            only_reads=command.only_reads or (step.only_reads and not command.in_background),
            is_here=self._manager(node).is_here,
            is_relative=self._is_relative and bool(command.arguments),
        )

    def _commands(self, step: AnyStep) -> Iterable[Command]:  # noqa: C901, PLR0912 - one case for each type
        match step:
            case Stop() | Start() | Restart():
                return self._control(step)
            case OkToStop():
                return self._ask(step)
            case Move():
                return self._move(step)
            case MoveTorn():
                store = self._path(step.node, step.store)
                target = self._path(step.node, step.target)
                words = ("sh", "-c", MOVE_EXISTING, "sh", store, target, *step.parts)
                return self._change(step.node, words, store, target)
            case ChangeOwner():
                path = self._path(step.node, step.path)
                return self._change(step.node, ("chown", "-hR" if step.is_tree else "-h", str(step.user), path), path)
            case MakeDirectory():
                path = self._path(step.node, step.path)
                return self._change(step.node, ("mkdir", "-p", path), path)
            case CopyFiles():
                return self._copy(step)
            case CopyConfiguration():
                return self._copy_configuration(step)
            case DeriveConfiguration():
                return self._derive_configuration(step)
            case Edit():
                return self._edit(step)
            case Wait():
                select = ("--select", step.codes) if step.codes else ()
                duration = f"{step.minutes // 60}h" if step.minutes and not step.minutes % 60 else f"{step.minutes}m"
                return (self._doctor(Doctor("run", (*select, "--wait", duration))),)
            case Pause():
                return (Command(("sleep", str(step.seconds))),)
            case Nats():
                return self._nats(step)
            case ScaleStream():
                return (self._fix_replicas(),)
            case Doctor():
                return (self._doctor(step),)
            case Run():
                return self._run(step)
            case ReadLog():
                log = self._manager(step.node).log(step.lines)
                return (Command(log, pipe=("grep", *step.grep) if step.grep else ()),)
            case ByHand():
                return (Command(()),)
            case Verbatim():
                return (step.command,)
            case _:
                assert_never(step)

    def _path(self, node: str | None, path: str | Aside) -> str:
        full = self._renderer.path(node, path)
        is_unknown = node is not None and (found := self._renderer.cluster.node(node)) and not found.host_directory
        self._is_relative |= bool(is_unknown) and not full.startswith("/")
        return path_argument(full)

    def _words(self, node: str | None, arguments: Iterable[Argument]) -> tuple[str, ...]:
        return tuple(
            each
            if isinstance(each, str)
            else self._manager(node).unit
            if isinstance(each, Unit)
            else self._path(node, each.path if isinstance(each, NodePath) else each)
            for each in arguments
        )

    def _control(self, step: Stop | Start | Restart) -> Iterable[Command]:
        manager = self._manager(step.node)
        action = "start" if isinstance(step, Start) else step.operation.value
        of_pod = self._containers.control(step.node, action)
        return of_pod if of_pod is not None and manager.program is Program.KUBERNETES else (manager.control(action),)

    def _ask(self, step: OkToStop) -> Iterator[Command]:
        question = self._doctor(Doctor("ok-to-stop", step.nodes))
        yield replace(question, only_reads=bool(step.doubt))
        if step.doubt:
            yield Command((), comment=step.doubt)

    def _change(self, node: str | None, words: tuple[str, ...], *paths: str) -> tuple[Command, ...]:
        """Return the commands that run ``words`` as root to change ``paths`` on a node."""
        before = self._containers.before_change(node, paths)
        return *before, Command(self._containers.inside(node, words) or ("sudo", *words))

    def _move(self, step: Move) -> Iterator[Command]:
        path = self._path(step.node, step.path)
        target = self._path(step.node, step.target)
        parent = posixpath.dirname(target)
        if isinstance(step.target, Aside) and step.target.below and (step.node, parent) not in self._directories:
            self._directories.add((step.node, parent))
            yield from self._change(step.node, ("mkdir", "-p", parent), parent)
        yield from self._change(step.node, ("mv", "-T", path, target), path, target)

    def _copy(self, step: CopyFiles) -> Iterator[Command]:
        path = self._path(step.node, step.path)
        target = self._path(step.to, step.target)
        is_local = step.to == step.node or self._share_machine(step.node or "", step.to)
        if is_local and not step.members:
            yield from self._change(step.node, ("cp", "-a", "-T", path, target), path, target)
            return
        is_by_ssh = not is_local and step.to not in self._renderer.pods
        if is_by_ssh and (flaw := _remote_flaw(step.to, target)):
            yield replace(flaw, withheld=f"copy the directory by hand, because {flaw.withheld}")
            return

        def there(*words: str) -> tuple[str, ...]:
            inside = self._containers.inside(step.to, words, *(("-i",) if words[0] == "tar" else ()))
            return inside or (*(("ssh", step.to) if is_by_ssh else ()), "sudo", *words)

        yield from self._containers.before_change(step.to, (target,))
        if not step.members:
            yield Command(there("mkdir", "-p", target))
        *before, pack = self._change(step.node, ("tar", "-C", path, "-c", *tar_members(step.members)), path)
        yield from (*before, replace(pack, pipe=there("tar", "-C", target, "-xp"), checks_pipe=True))

    def _share_machine(self, *names: str) -> bool:
        """Return whether two nodes are on this machine. The volumes of a Compose project all are."""
        one, other = map(self._renderer.cluster.node, names)
        if one is None or other is None:
            return False
        is_compose = all(self._manager(name).program is Program.DOCKER for name in names)
        return one.shares_machine_with(other) or (is_compose and self._renderer.pods.keys().isdisjoint(names))

    def _copy_configuration(self, step: CopyConfiguration) -> Iterator[Command]:
        node = step.node
        source = step.source
        theirs, own = ([self._renderer.path(name, file) for file in CONFIGURATION] for name in (source, node))
        if node in self._renderer.pods and source in self._renderer.pods:
            self._containers.require_changeable(node, own)
            pack = ("tar", "-C", self._path(source, "."), "-ch", *CONFIGURATION)
            unpack = self._containers.inside(node, ("tar", "-C", self._path(node, "."), "-x"), "-i")
            yield Command(self._containers.inside(source, pack), pipe=unpack, configuration_of=source, checks_pipe=True)
        elif self._share_machine(source, node or ""):
            for file, target in zip(theirs, own, strict=True):
                yield Command(("sudo", "cp", "-p", path_argument(file), path_argument(target)), configuration_of=source)
        elif not all(file.startswith("/") and not _remote_flaw(source, file) for file in theirs):
            why = "copy symphony.config and nats.config from this node by hand"
            yield Command(("scp", source), withheld=why, configuration_of=source)
        else:
            for file, name in zip(theirs, CONFIGURATION, strict=True):
                yield Command(("scp", f"{source}:{file}", self._path(node, name)), configuration_of=source)
        yield from self._edit(Edit(CONFIGURATION, node=node))

    def _derive_configuration(self, step: DeriveConfiguration) -> Iterator[Command]:
        """Yield the way by hand: copy both files if the node has neither, else edit the damaged ones."""
        node = self._renderer.cluster.node(step.node or "")
        if node is not None and is_unusable(node.nats_config) and is_unusable(node.symphony_config):
            yield from self._copy_configuration(CopyConfiguration(step.files[0].sources[0], node=step.node))
        else:
            yield from self._edit(Edit(tuple(damaged.file for damaged in step.files), node=step.node))

    def _edit(self, step: Edit) -> Iterator[Command]:
        files = [self._renderer.path(step.node, file) for file in step.files]
        node = self._renderer.cluster.node(step.node or "")
        change = step.change
        if node is not None and change is not None and change.key:
            change = located(change, node, self._renderer.cluster)
        yield from self._containers.open_volumes(step.node, files)
        yield Command((EDITOR, *files), change=change)
        # the block must end with the editor
        yield from (Command(each, only_reads=True) for each in self._containers.editors(step.node, files))

    def _run(self, step: Run) -> Iterator[Command]:
        words = self._words(step.node, step.arguments)
        paths = [word for word, each in zip(words, step.arguments, strict=True) if isinstance(each, NodePath | Aside)]
        if not step.only_reads:
            yield from self._containers.open_volumes(step.node, paths)
        as_root = step.as_root or (bool(paths) and needs_sudo_on_nodes())
        command = Command((*(("sudo",) if as_root else ()), *words), input=step.input, pipe=step.pipe)
        yield self._inside(step.node, command, words) if step.is_inside or paths else command

    def _inside(self, node: str | None, command: Command, words: tuple[str, ...]) -> Command:
        """Return a command whose first program runs in the container of a node. A filter runs where it is pasted."""
        if node not in self._renderer.pods:
            return command
        if command.input is not None:
            words = ("sh", "-c", f"{shell_line(*words)} < {shell_line(self._path(node, command.input))}")
        return replace(command, arguments=self._containers.inside(node, words), input=None)

    def _nats(self, step: Nats) -> Iterator[Command]:
        if step.name == "--":
            yield Command(("nats", *step.words, "--"), withheld="the nats command line does not accept this name")
            return
        access = self._renderer.access
        account = step.account or self._account
        node = step.node
        if access.is_firewalled:
            access = access.on_node()
            node = step.node or self._renderer.node_for_nats
        server, forward = self._containers.forward(step.server or access.server)
        yield from forward
        login = access.credentials if step.is_system else access.accounts.get(account, ())
        if server and step.is_system and not login and access.make_credentials:
            login = ("--creds", REPAIR_FILE)
            if node not in self._logins:
                self._logins.add(node)
                yield Command((*access.make_credentials, "--repair"), node)
        options = (
            *self._words(step.node, step.options),
            *((*_option("--server", server), *access.tls, *login) if server else ()),
        )
        name = () if step.name is None else (step.name,)
        # the CLI takes -x for an option, and replaces @FILE by the content of the file, unless -- stands before it
        is_special = (step.name or "").startswith(("-", "@"))
        words = ("nats", *step.words, *((*options, "--", *name) if is_special else (*name, *options)))
        command = Command(
            step.feed or words,
            node,
            input=self._input(step),
            pipe=words if step.feed else step.pipe,
            account=step.account,
            needs_credentials=bool(server) and access.has_logins and not step.is_system and not login,
            nats_version=step.version,
            asks=step.asks,
        )
        yield self._inside(step.node, command, step.feed) if step.feed else command

    def _input(self, step: Nats) -> str | None:
        if step.input is None or (step.node is None and isinstance(step.input, str)):
            return step.input
        return self._path(step.node, step.input)

    def _fix_replicas(self) -> Command:
        """Return the command that adds replicas later, when it is unknown which accounts it will need."""
        access = self._renderer.access
        permits = ["--temporary-keys"] if access.credentials else ["--system-key", "--temporary-keys"]
        for _, file in access.accounts.values():
            if file not in access.credentials:
                permits += ("--repair-creds", file)
        return Command((_DOCTOR, *FIX_REPLICAS, *permits, *self._renderer.surroundings.options), asks=True)

    def _doctor(self, step: Doctor) -> Command:
        access = self._renderer.access
        options = self._renderer.surroundings.options
        own = access.accounts.get(step.account or self._account, ())
        sudo = ("--sudo",) if "--sudo" in options else ()
        if step.command == "join" and any(word.startswith("--replace") for word in step.arguments):
            options = (*sudo, *access.tls, *access.credentials)
        elif step.command == "join":
            # its arguments name the nodes; an account is the system account of another identity
            options = (*sudo, *access.tls, *(own if step.account is not None else access.credentials))
        elif step.command == "fix" and own:
            options = (*options, "--repair-creds", own[1])
        elif step.command == "backup":
            is_symphony = step.account is not None and step.account == self._renderer.cluster.symphony_account
            login = ("--repair-creds", own[1]) if own else () if is_symphony else ("--temporary-keys",)
            options = (*login, *_without(options, _ONLY_DIAGNOSIS))
        return Command((_DOCTOR, step.command, *step.arguments, *options), account=step.account)


def _without(options: tuple[str, ...], names: frozenset[str]) -> Iterator[str]:
    """Yield the arguments without the options in ``names`` and their values."""
    words = iter(options)
    for word in words:
        if word in names:
            next(words, None)
        else:
            yield word


def _permitted(steps: Iterable[AnyStep]) -> Iterator[AnyStep]:
    """Yield the steps without those that the gate refuses, and without the wait after these."""
    every = list(steps)
    refused = [at for at, step in enumerate(every) if isinstance(step, OkToStop) and step.refusal]
    left_out = {at + offset for at in refused for offset in (0, 1)}
    waits = {at + 2 for at in refused}
    return (
        step for at, step in enumerate(every) if at not in left_out and not (at in waits and isinstance(step, Wait))
    )


def _remote_flaw(host: str, path: str) -> Command | None:
    if not re.fullmatch(_HOST, host):
        return Command(("ssh", host), withheld="this is not a valid host name")
    if not re.fullmatch(_REMOTE_PATH, path) or not path.startswith("/"):
        return Command(("ssh", path), withheld="this path has special characters or is not complete")
    return None


def _option(name: str, value: str) -> tuple[str, ...]:
    return (f"{name}={value}",) if value.startswith(("-", "@")) else (name, value)
