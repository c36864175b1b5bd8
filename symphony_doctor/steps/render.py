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
from symphony_doctor.model.command import EDITOR, Command, Operation, for_login_shell, path_argument, shell_line
from symphony_doctor.model.container_files import describe_keys, origin_of
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Finding, Remedy
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.model.offers import needs_sudo_on_nodes
from symphony_doctor.model.restore_points import PARTIAL_SUFFIX
from symphony_doctor.model.stateful_sets import namespace_of, pod_name_of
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
from symphony_doctor.model.units import outside_process
from symphony_doctor.safety.file_damage import is_not_set_up
from symphony_doctor.safety.node_store import fixed_paths
from symphony_doctor.steps import file_commands, fixed_directories
from symphony_doctor.steps.containers import Containers, pod_of
from symphony_doctor.steps.edits import located
from symphony_doctor.steps.file_commands import FileCommand, script_command
from symphony_doctor.steps.managers import Manager, Program, manager_of
from symphony_doctor.steps.pod_programs import change_owner_as_root, feed_for_pod, in_place_of, is_plain_replacement
from symphony_doctor.steps.scaling import FIX_REPLICAS, Scalings
from symphony_doctor.steps.surroundings import Access, Surroundings, completed

CONFIGURATION: Final = ("symphony.config", "nats.config")

_DOCTOR: Final = "symphony-doctor"
_ONLY_DIAGNOSIS: Final = frozenset({"--log", "--url"})
_HOST: Final = r"\w[\w.-]*"
"""A name that ssh and scp cannot misread. OpenSSH before 9.6 hands it to a shell if there is a ProxyCommand."""

_REMOTE_PATH: Final = r"[A-Za-z0-9/._-]+"
"""A path that the shell of another host does not interpret."""


class Renderer:
    """Renders the remedies of one cluster."""

    def __init__(self, cluster: Cluster, surroundings: Surroundings | None = None) -> None:
        self.cluster = cluster
        self.surroundings = surroundings = surroundings or Surroundings()
        self.access = (surroundings.access and completed(surroundings.access, cluster)) or Access(has_logins=False)
        self.manager = cache(self._manager_of)
        self.pods = {node.name: (node, pod) for node in cluster.nodes if (pod := pod_of(node)) is not None}
        self.scalings = Scalings(cluster)
        # thousands of findings can have the same remedies
        self._remedies = cache(lambda remedies, account: tuple(self._remedy(remedy, account) for remedy in remedies))

    def _manager_of(self, name: str | None) -> Manager:
        node = self.cluster.node(name or "")
        if node is not None and pod_of(node) is None and (namespace := namespace_of(self.cluster, name)):
            # its pod does not exist, or was not read
            pod = pod_name_of(self.cluster, node) or node.name.partition(".")[0]
            return Manager(Program.KUBERNETES, ("kubectl", "-n", namespace), (pod,), is_here=True, has_no_pod=True)
        return manager_of(node, self.surroundings.services, self.cluster.nodes)

    @property
    def mark(self) -> str:
        """Return the time of the report, for the names of backups."""
        return f"{datetime.fromtimestamp(self.cluster.observed_at, UTC):%Y%m%d-%H%M%S}"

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
            return replace(path, base=self.path(name, path.base)).marked(self.mark)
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
        self._last_directory: tuple[str | None, str] | None = None
        """the node and the path of the directory that was last created or moved into"""
        self._logins: set[str | None] = set()
        self._is_relative = False
        self._manager = renderer.manager

    def of(self, steps: Iterable[AnyStep]) -> tuple[Command, ...]:
        rendered: list[Command] = []
        for step in self._renderer.scalings.resolved(_permitted(steps)):
            self._is_relative = False
            commands = [self._placed(command, step) for command in [*self._commands(step)]]
            if step.is_joined and rendered and len(commands) == 1 and not (rendered[-1].then or commands[0].withheld):
                rendered[-1] = replace(rendered[-1], then=commands[0].arguments)
            elif not (commands == rendered[-1:] and self._manager(step.node).program is Program.KUBERNETES):
                # several programs of a host can have one counterpart for a pod
                rendered += commands
        return (*rendered, *self._containers.finish())

    def _placed(self, command: Command, step: AnyStep) -> Command:
        node = step.node if step.node is not None else command.node
        if command.is_here:
            node = None  # it changes an object that several nodes share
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
                return self._change(step.node, [file_commands.move_existing(store, target, step.parts)], store, target)
            case ChangeOwner():
                path = self._path(step.node, step.path)
                arguments = file_commands.owner_arguments(path, step)
                if pod := self._pod_with_volumes(step.node):
                    return (change_owner_as_root(pod, arguments),)
                return self._change(step.node, [script_command("change_owner", *arguments)], path)
            case MakeDirectory():
                path = self._path(step.node, step.path)
                self._last_directory = (step.node, path)
                return self._change(step.node, file_commands.make_directory(path), path)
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
        return tuple(self._word(node, argument) for argument in arguments)

    def _word(self, node: str | None, argument: Argument) -> str:
        if isinstance(argument, str):
            return argument
        if isinstance(argument, Unit):
            return self._manager(node).unit
        return self._path(node, argument.path if isinstance(argument, NodePath) else argument)

    def _control(self, step: Stop | Start | Restart) -> Iterable[Command]:
        manager = self._manager(step.node)
        action = "start" if isinstance(step, Start) else step.operation.value
        process = outside_process(self._renderer.cluster.node(step.node or ""))
        if process is not None and manager.program is Program.SYSTEMD and not isinstance(step, Start):
            end_server = script_command("end_server", str(process))
            return Command(("sudo", *end_server.printed)), manager.control(action)
        of_pod = self._containers.control(step.node, action)
        return of_pod if of_pod is not None and manager.program is Program.KUBERNETES else (manager.control(action),)

    def _ask(self, step: OkToStop) -> Iterator[Command]:
        question = self._doctor(Doctor("ok-to-stop", step.nodes))
        yield replace(question, only_reads=bool(step.doubt))
        if step.doubt:
            yield Command((), comment=step.doubt)

    def _change(self, node: str | None, commands: Iterable[FileCommand], *paths: str) -> tuple[Command, ...]:
        """Return the commands that run ``commands`` as root to change ``paths`` on a node."""
        before = self._containers.before_change(node, paths)
        return *before, *(Command(self._as_root(node, command.printed)) for command in commands)

    def _as_root(self, node: str | None, words: tuple[str, ...], *, has_input: bool = False) -> tuple[str, ...]:
        """Return a command with sudo, or inside the container of a node."""
        options = ("-i",) if has_input else ()
        return self._containers.inside(node, words, *options) or ("sudo", *words)

    def _move(self, step: Move) -> Iterator[Command]:
        path = self._path(step.node, step.path)
        target = self._path(step.node, step.target)
        if self._is_fixed(step.node, path) or self._is_fixed(step.node, target):
            yield from self._change(step.node, fixed_directories.move(path, target), path, target)
            return
        parent = posixpath.dirname(target)
        has_parent = self._last_directory == (step.node, parent)
        self._last_directory = (step.node, parent)
        done = file_commands.make_directory(parent) if has_parent else ()
        commands = file_commands.move(path, target, is_on_one_disk=isinstance(step.target, Aside))
        yield from self._change(step.node, [command for command in commands if command not in done], path, target)

    def _copy(self, step: CopyFiles) -> Iterator[Command]:
        """Yield the commands of a copy, all for the host of its source."""
        path = self._path(step.node, step.path)
        target = self._path(step.to, step.target)
        is_local = step.to == step.node or self._share_machine(step.node or "", step.to)
        is_by_ssh = not is_local and step.to not in self._renderer.pods
        if is_by_ssh and (flaw := _remote_flaw(step.to, target)):
            yield replace(flaw, withheld=f"copy the directory by hand, because {flaw.withheld}")
            return
        kept = ""
        if file_commands.may_replace(step):
            kept = file_commands.kept_by_copy(target, step.members, self._renderer.mark)
        copy = file_commands.copy(path, target, step.members, kept=kept, is_on_one_host=is_local)
        if not step.members and self._containers.is_mount_point(step.to, target):
            # a backup beside it would be outside the volume, so the copy fails unless the volume is empty
            copy = fixed_directories.copy(path, target, kept="", is_on_one_host=is_local)
        elif not step.members and self._is_fixed(step.to, target):
            copy = fixed_directories.copy(path, target, kept=kept, is_on_one_host=is_local)

        yield from self._containers.before_change(step.to, (target, copy.partial))
        yield from self._containers.before_change(step.node, (path, target) if is_local else (path,))
        for call in (*copy.stage, *copy.place):
            if is_by_ssh:
                on_target = ("ssh", step.to, "sudo", *for_login_shell(call.command.printed))
            else:
                on_target = self._as_root(step.to, call.command.printed, has_input=call.feed is not None)
            if call.feed is not None:
                on_source = self._as_root(step.node, call.feed.printed)
                yield Command(on_source, pipe=on_target, checks_pipe=not call.notices_short_input)
            else:
                yield Command(on_target)

    def _is_fixed(self, name: str | None, path: str) -> bool:
        """Tell whether a full path is known to be a link or a mount point, of which only the content can move."""
        node = self._renderer.cluster.node(name or "")
        return node is not None and any(self._renderer.path(name, fixed) == path for fixed in fixed_paths(node))

    def _share_machine(self, *names: str) -> bool:
        """Return whether two nodes are on this machine. The volumes of a Compose project all are."""
        first, second = map(self._renderer.cluster.node, names)
        if first is None or second is None:
            return False
        is_compose = all(self._manager(name).program is Program.DOCKER for name in names)
        return first.shares_machine_with(second) or (is_compose and self._renderer.pods.keys().isdisjoint(names))

    def _copy_configuration(self, step: CopyConfiguration) -> Iterator[Command]:
        """Yield the commands that fetch both files, replace the node's own with a backup, and edit them."""
        fetches = [self._fetch(step, file) for file in CONFIGURATION]
        commands = [fetch for fetch in fetches if fetch.withheld][:1]
        if not commands:
            paths = [self._path(step.node, file) for file in CONFIGURATION]
            install = script_command("install_received", Aside("").marked(self._renderer.mark), *paths)
            commands = [*fetches, Command(self._as_root(step.node, install.printed))]
        yield from (replace(command, configuration_of=step.source) for command in commands)
        yield from self._edit(Edit(CONFIGURATION, node=step.node))

    def _fetch(self, step: CopyConfiguration, file: str) -> Command:
        """Return the command that copies a configuration file of the source to a temporary name on the node."""
        original = self._renderer.path(step.source, file)
        target = self._path(step.node, file)
        read = ("cat", path_argument(original))
        pods = self._renderer.pods
        if step.node in pods and step.source in pods:
            self._containers.require_changeable(step.node, (target,))
            on_source = self._as_root(step.source, read)
        elif self._share_machine(step.source, step.node or ""):
            on_source = ("sudo", *read)
        elif step.node in pods or _remote_flaw(step.source, original):
            why = "keep the old symphony.config and nats.config, and copy those of this node by hand"
            return Command(("scp", step.source), withheld=why)
        else:
            on_source = ("ssh", step.source, "sudo", *read)
        receive = script_command("receive_file", target + PARTIAL_SUFFIX)
        return Command(on_source, pipe=self._as_root(step.node, receive.printed, has_input=True), checks_pipe=True)

    def _derive_configuration(self, step: DeriveConfiguration) -> Iterator[Command]:
        """Yield the way by hand: copy both files if neither has an identity, else edit the damaged ones."""
        node = self._renderer.cluster.node(step.node or "")
        if not step.files:
            task = "restore them for the user that runs Symphony, and start it if it is down"
            yield Command(("install", "the TLS files"), withheld=task)
            return
        source = step.files[0].sources[0]
        if node is not None and is_not_set_up(node):
            commands = self._copy_configuration(CopyConfiguration(source, node=step.node))
            task = "Give this node its own network.uiport, server_name, ports and cluster block"
        else:
            commands = self._edit(Edit(tuple(damaged.file for damaged in step.files), node=step.node))
            task = f"Take what is missing or damaged from {source}, but not its name and addresses"
        for command in commands:
            yield replace(command, comment=task) if command.arguments[:1] == (EDITOR,) else command

    def _edit(self, step: Edit) -> Iterator[Command]:
        files = [self._renderer.path(step.node, file) for file in step.files]
        node = self._renderer.cluster.node(step.node or "")
        change = step.change
        if node is not None and change is not None and change.key:
            change = located(change, node, self._renderer.cluster)
        yield from self._containers.open_volumes(step.node, files)
        origins = [origin_of(node, file) for file in files]
        if None in origins:
            yield Command((EDITOR, *files), change=change)
        elif not is_plain_replacement(change):
            yield Command((EDITOR, describe_keys(filter(None, origins))), change=change, is_here=True)
        yield from self._containers.editors(step.node, files, change)

    def _run(self, step: Run) -> Iterator[Command]:
        words = self._words(step.node, step.arguments)
        if for_pod := self._for_pod(step.node, words):
            yield for_pod
            return
        paths = [
            word for word, argument in zip(words, step.arguments, strict=True) if isinstance(argument, NodePath | Aside)
        ]
        if not step.only_reads:
            yield from self._containers.open_volumes(step.node, paths)
        elif (step.is_inside or paths) and self._containers.keeps_exiting(step.node):
            return  # `kubectl exec` would fail, and a look at a file does not justify a second pod
        as_root = step.as_root or (bool(paths) and needs_sudo_on_nodes())
        command = Command((*(("sudo",) if as_root else ()), *words), input=step.input, pipe=step.pipe)
        yield self._inside(step.node, command, words) if step.is_inside or paths else command

    def _for_pod(self, name: str | None, words: tuple[str, ...]) -> Command | None:
        """Return what replaces a program on a node in Kubernetes; ``None`` if it stays."""
        manager = self._manager(name)
        if manager.program is not Program.KUBERNETES or not (namespace := namespace_of(self._renderer.cluster, name)):
            return None
        if words[0] == _DOCTOR:
            return self._doctor(Doctor(words[1], words[2:]))
        owner_change = script_command("change_owner").printed
        if (pod := self._pod_with_volumes(name)) and words[: len(owner_change)] == owner_change:
            return change_owner_as_root(pod, words[len(owner_change) :])
        return in_place_of(words, namespace, manager.after[-1], self._containers.inside(name, ()))

    def _pod_with_volumes(self, name: str | None) -> Pod | None:
        """Return the pod of a node, if a second pod can mount its data volumes."""
        pod = pod_of(self._renderer.cluster.node(name or ""))
        return pod if pod is not None and pod.files_manifest else None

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
        feed = feed_for_pod(step.feed) if step.node in self._renderer.pods else step.feed
        command = Command(
            feed or words,
            node,
            input=self._input(step),
            pipe=words if step.feed else step.pipe,
            account=step.account,
            needs_credentials=bool(server) and access.has_logins and not step.is_system and not login,
            nats_version=step.version,
            asks=step.asks,
        )
        yield self._inside(step.node, command, feed) if feed else command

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
            without_credentials = () if is_symphony else ("--temporary-keys",)
            login = ("--repair-creds", own[1]) if own else without_credentials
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
    refused_positions: set[int] = set()
    for position, step in enumerate(steps):
        if isinstance(step, OkToStop) and step.refusal:
            refused_positions.add(position + 1)
            continue
        is_needless_wait = isinstance(step, Wait) and position - 1 in refused_positions
        if position not in refused_positions and not is_needless_wait:
            yield step


def _remote_flaw(host: str, path: str) -> Command | None:
    if not re.fullmatch(_HOST, host):
        return Command(("ssh", host), withheld="this is not a valid host name")
    if not re.fullmatch(_REMOTE_PATH, path) or not path.startswith("/"):
        return Command(("ssh", path), withheld="this path has special characters or is not complete")
    return None


def _option(name: str, value: str) -> tuple[str, ...]:
    return (f"{name}={value}",) if value.startswith(("-", "@")) else (name, value)
