"""Steps of remedies as commands: with full paths, options for access, and the service manager of each node."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from functools import cache
from typing import Final, assert_never

from msgspec.structs import replace

from symphony_doctor.model.access import REPAIR_FILE
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import (
    EDITOR,
    Command,
    Operation,
    SettingChange,
    for_login_shell,
    path_argument,
    shell_line,
)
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
    BackupLocation,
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
    Resume,
    Run,
    ScaleStream,
    Start,
    Stop,
    Unit,
    Verbatim,
    Wait,
)
from symphony_doctor.model.units import outside_process
from symphony_doctor.remedies import file_commands, links_and_mounts
from symphony_doctor.remedies.containers import Containers, pod_of
from symphony_doctor.remedies.edits import with_line_and_value
from symphony_doctor.remedies.file_commands import Call, CopyCommands, FileCommand, script_command
from symphony_doctor.remedies.managers import ManagerKind, ServiceManager, manager_of
from symphony_doctor.remedies.pod_programs import (
    change_owner_as_root,
    feed_for_pod,
    is_plain_replacement,
    substitute_for_pod,
)
from symphony_doctor.remedies.scaling import FIX_REPLICAS, Scalings
from symphony_doctor.remedies.surroundings import NatsCliAccess, Surroundings, with_observed_facts
from symphony_doctor.safety.file_damage import is_not_set_up
from symphony_doctor.safety.node_store import link_or_mount_paths
from symphony_doctor.safety.risky_start import needs_protection

CONFIGURATION: Final = ("symphony.config", "nats.config")

_DOCTOR: Final = "symphony-doctor"
_ONLY_DIAGNOSIS: Final = frozenset({"--log", "--url"})
_HOST: Final = r"\w[\w.-]*"
"""A name that ssh and scp cannot misread. OpenSSH before 9.6 hands it to a shell if there is a ProxyCommand."""

_REMOTE_PATH: Final = r"[A-Za-z0-9/._-]+"
"""A path that the shell of another host does not interpret."""


class RemedyRenderer:
    """Renders the remedies of one cluster."""

    def __init__(self, cluster: Cluster, surroundings: Surroundings | None = None) -> None:
        """Prepare to render remedies. ``surroundings`` describe the doctor's machine and access; a bundle has none."""
        self.cluster = cluster
        self.surroundings = surroundings or Surroundings()
        given_access = self.surroundings.access
        usable_access = with_observed_facts(given_access, cluster) if given_access else None
        self.access = usable_access or NatsCliAccess(has_logins=False)
        self.manager = cache(self._manager_of)
        self.pods: dict[str, tuple[Node, Pod]] = {}
        """the nodes that run in containers, by name"""
        for node in cluster.nodes:
            pod = pod_of(node)
            if pod is not None:
                self.pods[node.name] = (node, pod)
        self.scalings = Scalings(cluster)
        # thousands of findings can have the same remedies
        self._remedies = cache(self._with_commands)

    def _manager_of(self, name: str | None) -> ServiceManager:
        """Return the service manager of a node, also if it belongs to Kubernetes and its pod is absent or unread."""
        node = self.cluster.node(name or "")
        if node is not None and pod_of(node) is None:
            namespace = namespace_of(self.cluster, name)
            if namespace:
                host_name, _, _ = node.name.partition(".")
                pod_name = pod_name_of(self.cluster, node) or host_name
                kubectl = ("kubectl", "-n", namespace)
                return ServiceManager(ManagerKind.KUBERNETES, kubectl, (pod_name,), is_here=True, has_no_pod=True)
        return manager_of(node, self.surroundings.services, self.cluster.nodes)

    @property
    def mark(self) -> str:
        """Return the time of the report, for the names of backups."""
        return f"{datetime.fromtimestamp(self.cluster.observed_at, UTC):%Y%m%d-%H%M%S}"

    @property
    def node_for_nats(self) -> str | None:
        """Return the node on which the nats command line runs if this machine cannot reach the ports."""
        nodes_with_files = [node for node in self.cluster.nodes if isinstance(node.symphony_config, Seen)]
        return min(nodes_with_files, key=lambda node: node.is_down).name if nodes_with_files else None

    def remedies(self, finding: Finding) -> tuple[Remedy, ...]:
        """Return the remedies of a finding with their commands."""
        subject = finding.subject
        account = subject.account or (subject.name if subject.kind == "account" else "")
        return self._remedies(finding.remedies, account if account in self.access.accounts else "")

    def _with_commands(self, remedies: tuple[Remedy, ...], account: str) -> tuple[Remedy, ...]:
        return tuple(self._remedy(remedy, account) for remedy in remedies)

    def _remedy(self, remedy: Remedy, account: str) -> Remedy:
        """Return a remedy with the commands for its steps. It gets none if only the doctor can scale its stream."""
        if not remedy.procedure:
            return remedy
        if without_commands := self.scalings.left_to_action(remedy):
            return without_commands
        return replace(remedy, commands=self.commands(remedy.procedure, account))

    def commands(self, steps: Iterable[AnyStep], account: str = "") -> tuple[Command, ...]:
        """Return the commands of some steps. If one would lose files of a container, return only an explanation."""
        containers = Containers(self.pods)
        commands = _CommandBuilder(self, containers, account).build(steps)
        if containers.refusal:
            return (Command((), comment=f"No commands: {containers.refusal}"),)
        return commands

    def refusal(self, steps: Iterable[AnyStep]) -> str:
        """Return why some steps would lose files of a container; empty if they would not."""
        containers = Containers(self.pods)
        _CommandBuilder(self, containers, "").build(steps)
        return containers.refusal

    def path(self, name: str | None, path: str | BackupLocation) -> str:
        """Return the full path of a file of the node ``name``, for a printed command.

        The path stays as it is if there is no node, or if the node's directory is unknown. A backup path
        (``BackupLocation``) gets the time of the report as its suffix.
        """
        if isinstance(path, BackupLocation):
            full_base = self.path(name, path.base)
            return replace(path, base=full_base).marked(self.mark)
        working_directory = self.surroundings.here
        node = self.cluster.node(name or "")
        if node is None:
            return path if name is None else posixpath.join(working_directory, path)
        if node.host_directory is None:
            return path

        path_on_host = _below_directory(node.host_directory, _resolve_configuration_name(node, path))
        return posixpath.normpath(posixpath.join(working_directory, path_on_host))


class _CommandBuilder:
    """The translation of one remedy's steps into commands. A command can depend on the steps before it."""

    def __init__(self, renderer: RemedyRenderer, containers: Containers, account: str) -> None:
        """Prepare for one remedy. ``account`` is the one whose credentials its steps use, unless they name another."""
        self._renderer = renderer
        self._containers = containers
        self._account = account
        self._last_directory: tuple[str | None, str] | None = None
        """the node and the path of the directory that was last created or moved into"""
        self._logins: set[str | None] = set()
        """the nodes on which an earlier command has written credentials of the system account"""
        self._is_relative = False
        """a path of the current step is relative, because its node's directory is unknown"""
        self._earlier_steps: list[AnyStep] = []
        self._manager = renderer.manager

    def build(self, steps: Iterable[AnyStep]) -> tuple[Command, ...]:
        """Return the commands for the steps of a remedy, in order.

        Steps that the gate refuses are left out. The last commands start any pod that was stopped only for access to
        its files.
        """
        rendered: list[Command] = []
        for step in self._renderer.scalings.resolved(_without_refused_steps(steps)):
            commands = self._commands_with_details(step)
            self._earlier_steps.append(step)
            if step.is_joined and _can_append_to_last_line(commands, rendered):
                # the command goes on the line of the previous one, and runs only if that succeeds
                rendered[-1] = replace(rendered[-1], then=commands[0].arguments)
                continue
            # in Kubernetes, several host programs are replaced by the same `kubectl describe`, which is printed once
            repeats_previous = commands == rendered[-1:]
            is_repeated_substitute = repeats_previous and self._manager(step.node).program is ManagerKind.KUBERNETES
            if not is_repeated_substitute:
                rendered += commands
        return (*rendered, *self._containers.finish())

    def _commands_with_details(self, step: AnyStep) -> list[Command]:
        """Return the commands of one step, each with the step's details, such as its node and its heading.

        One detail is ``_is_relative``, which any command sets if it has a path in an unknown node directory. It applies
        to all commands of the step, so they are all built before the first gets its details.
        """
        self._is_relative = False
        bare_commands = list(self._commands(step))
        return [self._with_step_details(command, step) for command in bare_commands]

    def _with_step_details(self, command: Command, step: AnyStep) -> Command:
        """Return a command with the facts of its step: the node, the heading, and the effect on data.

        The prediction of losses reads ``operation``, ``target``, ``discards`` and ``is_prepared``, which means that
        earlier steps keep the data. ``is_here`` means that the command runs on the doctor's machine, as ``kubectl``
        does. ``is_relative`` means that it has a path in the node's directory, whose location is unknown.
        """
        node = step.node if step.node is not None else command.node
        if command.is_here:
            node = None  # it changes an object that several nodes share
        target = step.subject if step.operation is Operation.REMOVE else command.target
        # a command in the background, such as a port forward, has no output for a person to read
        only_reads = command.only_reads or (step.only_reads and not command.in_background)
        return replace(
            command,
            node=node,
            comment=command.comment or step.heading,
            operation=step.operation,
            target=target,
            is_prepared=step.is_prepared,
            discards=step.discards,
            only_reads=only_reads,
            is_here=self._manager(node).is_here,
            is_relative=self._is_relative and bool(command.arguments),
        )

    def _commands(self, step: AnyStep) -> Iterable[Command]:  # noqa: C901, PLR0912 - one case for each type
        """Return the commands for one step, by its type. The caller adds the step's node and heading to them."""
        match step:
            case Start() if self._is_risky_start(step):
                return (self._doctor(Doctor("fix", ("--restart",))),)
            case Stop() | Start() | Restart():
                return self._control(step)
            case OkToStop():
                return self._ok_to_stop(step)
            case Move():
                return self._move(step)
            case MoveTorn():
                store = self._path(step.node, step.store)
                target = self._path(step.node, step.target)
                return self._change(step.node, [file_commands.move_existing(store, target, step.parts)], store, target)
            case ChangeOwner():
                return self._change_owner(step)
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
                return (self._wait(step),)
            case Pause():
                return (Command(("sleep", str(step.seconds))),)
            case Nats():
                return self._nats(step)
            case ScaleStream():
                # the scalings that are safe by hand have become ``Nats`` steps before
                return (self._fix_replicas(),)
            case Doctor():
                return (self._doctor(step),)
            case Resume():
                return (self._doctor(Doctor("fix", ("--restart",))),)
            case Run():
                return self._run(step)
            case ReadLog():
                log = self._manager(step.node).log(step.lines)
                grep = ("grep", *step.grep) if step.grep else ()
                return (Command(log, pipe=grep),)
            case ByHand():
                return (Command(()),)
            case Verbatim():
                return (step.command,)
            case _:
                assert_never(step)

    def _is_risky_start(self, step: Start) -> bool:
        """Tell whether a start needs the protection of `fix`. Kubernetes starts its pods without that."""
        node = self._renderer.cluster.node(step.node or "")
        if node is None or self._manager(step.node).program is ManagerKind.KUBERNETES:
            return False
        return needs_protection(self._renderer.cluster, node, self._earlier_steps)

    def _change_owner(self, step: ChangeOwner) -> Iterable[Command]:
        """Return the commands that change the owner of a path. In Kubernetes, that takes a second pod run as root."""
        path = self._path(step.node, step.path)
        arguments = file_commands.owner_arguments(path, step)
        if pod := self._pod_with_volumes(step.node):
            return (change_owner_as_root(pod, arguments),)
        return self._change(step.node, [script_command("change_owner", *arguments)], path)

    def _wait(self, step: Wait) -> Command:
        """Return the doctor's command that repeats some checks until they find nothing, for a limited time."""
        select = ("--select", step.codes) if step.codes else ()
        is_whole_hours = step.minutes and step.minutes % 60 == 0
        duration = f"{step.minutes // 60}h" if is_whole_hours else f"{step.minutes}m"
        return self._doctor(Doctor("run", (*select, "--wait", duration)))

    def _path(self, name: str | None, path: str | BackupLocation) -> str:
        """Return a node's path as a command's argument. Set ``_is_relative`` if it cannot be made a full path."""
        full_path = self._renderer.path(name, path)
        node = self._renderer.cluster.node(name) if name is not None else None
        is_directory_unknown = node is not None and not node.host_directory
        if is_directory_unknown and not full_path.startswith("/"):
            self._is_relative = True
        return path_argument(full_path)

    def _argument_texts(self, node: str | None, arguments: Iterable[Argument]) -> tuple[str, ...]:
        return tuple(self._argument_text(node, argument) for argument in arguments)

    def _argument_text(self, node: str | None, argument: Argument) -> str:
        """Return a step's argument as text, with a node's unit or full path in place of a placeholder for it."""
        if isinstance(argument, str):
            return argument
        if isinstance(argument, Unit):
            return self._manager(node).unit
        path = argument.path if isinstance(argument, NodePath) else argument
        return self._path(node, path)

    def _control(self, step: Stop | Start | Restart) -> Iterable[Command]:
        """Return the commands that stop, start or restart a node through its service manager."""
        manager = self._manager(step.node)
        action = "start" if isinstance(step, Start) else step.operation.value
        # systemd cannot stop a server that was started by hand, so that process is ended first
        manual_pid = outside_process(self._renderer.cluster.node(step.node or ""))
        stops_through_systemd = manager.program is ManagerKind.SYSTEMD and not isinstance(step, Start)
        if manual_pid is not None and stops_through_systemd:
            end_server = script_command("end_server", str(manual_pid))
            return Command(("sudo", *end_server.printed)), manager.control(action)
        # called for every node, because it also records whether a container is stopped, which later steps need
        pod_commands = self._containers.control(step.node, action)
        if pod_commands is not None and manager.program is ManagerKind.KUBERNETES:
            return pod_commands
        node = self._renderer.cluster.node(step.node or "")
        if manager.program is ManagerKind.SYSTEMD and not isinstance(step, Stop):
            return manager.start_commands(action, node)
        return (manager.control(action),)

    def _ok_to_stop(self, step: OkToStop) -> Iterator[Command]:
        """Yield the doctor's command that asks whether nodes can stop, and then any doubt that it has already."""
        question = self._doctor(Doctor("ok-to-stop", step.nodes))
        yield replace(question, only_reads=bool(step.doubt))
        if step.doubt:
            yield Command((), comment=step.doubt)

    def _change(self, node: str | None, commands: Iterable[FileCommand], *paths: str) -> tuple[Command, ...]:
        """Return the commands that run ``commands`` as root to change ``paths`` on a node."""
        before = self._containers.before_change(node, paths)
        return *before, *(Command(self._as_root(node, command.printed)) for command in commands)

    def _as_root(self, node: str | None, arguments: tuple[str, ...], *, has_input: bool = False) -> tuple[str, ...]:
        """Return a command with sudo, or inside the container of a node."""
        options = ("-i",) if has_input else ()
        return self._containers.inside(node, arguments, *options) or ("sudo", *arguments)

    def _move(self, step: Move) -> Iterator[Command]:
        """Yield the commands that move a file or a directory. Of a link or a mount point, only the content moves."""
        path = self._path(step.node, step.path)
        target = self._path(step.node, step.target)
        if self._is_link_or_mount(step.node, path) or self._is_link_or_mount(step.node, target):
            yield from self._change(step.node, links_and_mounts.move(path, target), path, target)
            return
        # a series of moves into one directory creates it only once
        parent = posixpath.dirname(target)
        parent_exists = self._last_directory == (step.node, parent)
        self._last_directory = (step.node, parent)
        needless_commands = file_commands.make_directory(parent) if parent_exists else ()
        # a backup path is beside its original, and so on the same disk
        commands = file_commands.move(path, target, is_on_one_disk=isinstance(step.target, BackupLocation))
        needed_commands = [command for command in commands if command not in needless_commands]
        yield from self._change(step.node, needed_commands, path, target)

    def _copy(self, step: CopyFiles) -> Iterator[Command]:
        """Yield the commands that copy a directory from the step's node to the node ``step.to``.

        A person runs all of them on the host of the source. They reach a target on another host through SSH, and one
        in a container through ``docker`` or ``kubectl``.
        """
        path = self._path(step.node, step.path)
        target = self._path(step.to, step.target)
        is_local = step.to == step.node or self._share_machine(step.node or "", step.to)
        is_by_ssh = not is_local and step.to not in self._renderer.pods
        refusal = _ssh_refusal(step.to, target) if is_by_ssh else None
        if refusal:
            yield replace(refusal, withheld=f"copy the directory by hand, because {refusal.withheld}")
            return

        copy = self._plan_copy(step, path, target, is_local=is_local)
        yield from self._containers.before_change(step.to, (target, copy.partial))
        paths_on_source_host = (path, target) if is_local else (path,)
        yield from self._containers.before_change(step.node, paths_on_source_host)
        # the first commands copy to the temporary path ``copy.partial``, and the others move that copy into place
        for call in (*copy.stage, *copy.place):
            yield self._command_of_copy(step, call, is_by_ssh=is_by_ssh)

    def _command_of_copy(self, step: CopyFiles, call: Call, *, is_by_ssh: bool) -> Command:
        """Return one ``call`` of a copy as a command that is typed on the source's host and acts on the target as root.

        If the call has a ``feed``, that program runs on the source, and its output is piped to the target. The pipe
        needs pipefail, unless the command on the target fails by itself when its input is incomplete.
        """
        if is_by_ssh:
            on_target = ("ssh", step.to, "sudo", *for_login_shell(call.command.printed))
        else:
            on_target = self._as_root(step.to, call.command.printed, has_input=call.feed is not None)
        if call.feed is None:
            return Command(on_target)
        on_source = self._as_root(step.node, call.feed.printed)
        return Command(on_source, pipe=on_target, checks_pipe=not call.notices_short_input)

    def _plan_copy(self, step: CopyFiles, path: str, target: str, *, is_local: bool) -> CopyCommands:
        """Return the file commands that copy ``path`` to ``target``, and that keep a backup of what they replace.

        ``step.members`` are the entries to copy; if it is empty, the whole directory is copied. A target that is a link
        or a mount point cannot be replaced as a whole, so its content is exchanged instead. ``kept`` is the path of the
        backup.
        """
        backup_path = ""
        if file_commands.may_replace(step):
            backup_path = file_commands.backup_path_of_copy(target, step.members, self._renderer.mark)
        replaces_whole_target = not step.members
        if replaces_whole_target and self._containers.is_mount_point(step.to, target):
            # a backup beside it would be outside the volume, so the copy fails unless the volume is empty
            return links_and_mounts.copy(path, target, kept="", is_on_one_host=is_local)
        if replaces_whole_target and self._is_link_or_mount(step.to, target):
            return links_and_mounts.copy(path, target, kept=backup_path, is_on_one_host=is_local)
        return file_commands.copy(path, target, step.members, kept=backup_path, is_on_one_host=is_local)

    def _is_link_or_mount(self, name: str | None, path: str) -> bool:
        """Tell whether a full path is known to be a link or a mount point, of which only the content can move."""
        node = self._renderer.cluster.node(name or "")
        return node is not None and any(self._renderer.path(name, fixed) == path for fixed in link_or_mount_paths(node))

    def _share_machine(self, *names: str) -> bool:
        """Tell whether the files of two nodes are on one machine. The volumes of a Compose project all are."""
        first, second = map(self._renderer.cluster.node, names)
        if first is None or second is None:
            return False
        is_compose = all(self._manager(name).program is ManagerKind.DOCKER for name in names)
        return first.shares_machine_with(second) or (is_compose and self._renderer.pods.keys().isdisjoint(names))

    def _copy_configuration(self, step: CopyConfiguration) -> Iterator[Command]:
        """Yield the commands that give a node the symphony.config and nats.config of the node ``step.source``.

        They fetch both files, install them with a backup of the node's own, and open an editor for the node's name and
        addresses. If a file cannot be fetched by a command, an instruction to copy by hand precedes the editor.
        """
        fetches = [self._fetch(step, file) for file in CONFIGURATION]
        instructions = [fetch for fetch in fetches if fetch.withheld]
        if instructions:
            commands = [instructions[0]]
        else:
            paths = [self._path(step.node, file) for file in CONFIGURATION]
            backup_suffix = BackupLocation("").marked(self._renderer.mark)
            install = script_command("install_received", backup_suffix, *paths)
            commands = [*fetches, Command(self._as_root(step.node, install.printed))]
        for command in commands:
            yield replace(command, configuration_of=step.source)
        yield from self._edit(Edit(CONFIGURATION, node=step.node))

    def _fetch(self, step: CopyConfiguration, file: str) -> Command:
        """Return the command that copies a configuration ``file`` of ``step.source`` to a temporary name on the node.

        It reads the file in the source's container, on the same machine, or through SSH. If none of these is
        possible, the command is not printed, and has an instruction to copy by hand in its place.
        """
        original = self._renderer.path(step.source, file)
        target = self._path(step.node, file)
        read = ("cat", path_argument(original))
        pods = self._renderer.pods
        if step.node in pods and step.source in pods:
            self._containers.require_changeable(step.node, (target,))
            on_source = self._as_root(step.source, read)
        elif self._share_machine(step.source, step.node or ""):
            on_source = ("sudo", *read)
        elif step.node in pods or _ssh_refusal(step.source, original):
            why = "keep the old symphony.config and nats.config, and copy those of this node by hand"
            return Command(("scp", step.source), withheld=why)
        else:
            on_source = ("ssh", step.source, "sudo", *read)
        receive = script_command("receive_file", target + PARTIAL_SUFFIX)
        return Command(on_source, pipe=self._as_root(step.node, receive.printed, has_input=True), checks_pipe=True)

    def _derive_configuration(self, step: DeriveConfiguration) -> Iterator[Command]:
        """Yield the commands with which a person repairs a node's configuration by hand, from that of a peer.

        A node that is not set up at all gets copies of the peer's files to adapt. On any other, the damaged files are
        opened in an editor. The editor's command has the task as its comment.
        """
        node = self._renderer.cluster.node(step.node or "")
        if not step.files:
            # only TLS files are damaged, for which there is an instruction and no command
            task = "restore them for the user that runs Symphony, and start it if it is down"
            yield Command(("install", "the TLS files"), withheld=task)
            return
        first_damaged = step.files[0]
        source = first_damaged.sources[0]
        if node is not None and is_not_set_up(node):
            commands = self._copy_configuration(CopyConfiguration(source, node=step.node))
            task = "Give this node its own network.uiport, server_name, ports and cluster block"
        else:
            damaged_files = tuple(damaged.file for damaged in step.files)
            commands = self._edit(Edit(damaged_files, node=step.node))
            task = f"Take what is missing or damaged from {source}, but not its name and addresses"
        for command in commands:
            is_editor = command.arguments[:1] == (EDITOR,)
            yield replace(command, comment=task) if is_editor else command

    def _edit(self, step: Edit) -> Iterator[Command]:
        """Yield the instruction to edit a node's files, and for a container also the commands that open them.

        The instruction is a command with the placeholder ``EDITOR``. If the step changes one setting, it has that
        setting's line and present value.
        """
        files = [self._renderer.path(step.node, file) for file in step.files]
        node = self._renderer.cluster.node(step.node or "")
        change = self._with_present_setting(step.change, node)
        yield from self._containers.open_volumes(step.node, files)

        # an origin is the key of a ConfigMap or a Secret from which a pod gets the file
        origins = [origin_of(node, file) for file in files]
        has_ordinary_file = None in origins
        if has_ordinary_file:
            yield Command((EDITOR, *files), change=change)
        elif not is_plain_replacement(change):
            # all files are in such objects. If one simple value replaces another, the command below does that without
            # an editor, and needs no instruction
            yield Command((EDITOR, describe_keys(filter(None, origins))), change=change, is_here=True)
        yield from self._containers.editors(step.node, files, change)

    def _with_present_setting(self, change: SettingChange | None, node: Node | None) -> SettingChange | None:
        """Return the change of one setting with its line and present value on ``node``; any other change as it is."""
        if node is None or change is None or not change.key:
            return change
        return with_line_and_value(change, node, self._renderer.cluster)

    def _run(self, step: Run) -> Iterator[Command]:
        """Yield the command that runs a step's program on its node, after any that make the node's files reachable.

        The program runs inside the node's container if the step demands that, or if it has a path of the node as an
        argument. In Kubernetes, a program that the image may lack is replaced by a substitute.
        """
        arguments = self._argument_texts(step.node, step.arguments)
        if substitute := self._substitute_for_pod(step.node, arguments):
            yield substitute
            return
        paths = _node_paths_among(arguments, step.arguments)
        runs_in_container = step.is_inside or paths
        if not step.only_reads:
            yield from self._containers.open_volumes(step.node, paths)
        elif runs_in_container and self._containers.keeps_exiting(step.node):
            return  # `kubectl exec` would fail, and reading a file does not justify a second pod

        sudo = _sudo_prefix(step, paths)
        command = Command((*sudo, *arguments), input=step.input, pipe=step.pipe)
        yield self._inside(step.node, command, arguments) if runs_in_container else command

    def _substitute_for_pod(self, name: str | None, arguments: tuple[str, ...]) -> Command | None:
        """Return the command to use on a node in Kubernetes in place of ``arguments``, which were written for a host.

        A pod's image may lack the program. So the doctor runs on this machine, a change of owner runs as root with the
        pod's volumes, and other programs get a substitute through ``kubectl``. Return ``None`` if the node is not in
        Kubernetes, or if the command can run as it is.
        """
        manager = self._manager(name)
        if manager.program is not ManagerKind.KUBERNETES:
            return None
        namespace = namespace_of(self._renderer.cluster, name)
        if not namespace:
            return None
        if arguments[0] == _DOCTOR:
            # the doctor is not in the image, so it runs on this machine, with the options that reach the cluster
            subcommand = arguments[1]
            return self._doctor(Doctor(subcommand, arguments[2:]))
        owner_script = script_command("change_owner").printed
        changes_owner = arguments[: len(owner_script)] == owner_script
        pod = self._pod_with_volumes(name)
        if pod and changes_owner:
            return change_owner_as_root(pod, arguments[len(owner_script) :])
        pod_name = manager.after[-1]  # the manager's commands end with the pod
        return substitute_for_pod(arguments, namespace, pod_name, reader=self._containers.inside(name, ()))

    def _pod_with_volumes(self, name: str | None) -> Pod | None:
        """Return the pod of a node, if a second pod can mount its data volumes."""
        pod = pod_of(self._renderer.cluster.node(name or ""))
        return pod if pod is not None and pod.files_manifest else None

    def _inside(self, node: str | None, command: Command, arguments: tuple[str, ...]) -> Command:
        """Return a command whose first program, ``arguments``, runs in the node's container, if it has one.

        The program that reads its output through a pipe still runs where the command is pasted.
        """
        if node not in self._renderer.pods:
            return command
        if command.input is not None:
            # the input file is in the container too, so a shell there must open it
            input_path = self._path(node, command.input)
            arguments = ("sh", "-c", f"{shell_line(*arguments)} < {shell_line(input_path)}")
        return replace(command, arguments=self._containers.inside(node, arguments), input=None)

    def _nats(self, step: Nats) -> Iterator[Command]:
        """Yield a step's command of the nats command line, with the server's address, TLS options and credentials.

        Before it come the commands that it needs: a port forward to a pod, and one that writes credentials of the
        system account.
        """
        if step.name == "--":
            yield Command(("nats", *step.words, "--"), withheld="the nats command line does not accept this name")
            return
        node, access = self._where_nats_runs(step)
        server, port_forward = self._containers.forward(step.server or access.server)
        yield from port_forward
        if not server:
            # without a known server, the command uses the operator's own context
            yield self._nats_command(step, node, (), needs_credentials=False)
            return

        if step.is_system:
            yield from self._write_system_credentials(node, access)
            login = _system_login(access)
            needs_credentials = False
        else:
            login = access.accounts.get(step.account or self._account, ())
            needs_credentials = access.has_logins and not login
        connection_options = (*_option("--server", server), *access.tls, *login)
        yield self._nats_command(step, node, connection_options, needs_credentials=needs_credentials)

    def _where_nats_runs(self, step: Nats) -> tuple[str | None, NatsCliAccess]:
        """Return the node on which a ``nats`` command runs (``None`` for this machine), and its access from there.

        If this machine reaches the servers' ports only through SSH, the command must run on a node.
        """
        access = self._renderer.access
        if not access.is_firewalled:
            return step.node, access
        return step.node or self._renderer.node_for_nats, access.on_node()

    def _write_system_credentials(self, node: str | None, access: NatsCliAccess) -> Iterator[Command]:
        """Yield the command that writes credentials of the system account, if there are none and the doctor can.

        The file stays, so a remedy has this command only once for each node.
        """
        if not access.credentials and access.make_credentials and node not in self._logins:
            self._logins.add(node)
            yield Command((*access.make_credentials, "--repair"), node)

    def _nats_command(
        self, step: Nats, node: str | None, connection_options: tuple[str, ...], *, needs_credentials: bool
    ) -> Command:
        """Return the ``nats`` command of a step, to be run on ``node``.

        If the step has a ``feed``, that program runs first, in the node's container if it has one, and its output is
        piped to ``nats``. ``needs_credentials`` means that the operator must supply those of the account.
        """
        options = (*self._argument_texts(step.node, step.options), *connection_options)
        name = () if step.name is None else (step.name,)
        # the CLI takes -x for an option, and replaces @FILE by the content of the file, unless -- stands before it
        needs_end_of_options = (step.name or "").startswith(("-", "@"))
        name_and_options = (*options, "--", *name) if needs_end_of_options else (*name, *options)
        nats_arguments = ("nats", *step.words, *name_and_options)

        feed = feed_for_pod(step.feed) if step.node in self._renderer.pods else step.feed
        command = Command(
            feed or nats_arguments,
            node,
            input=self._input(step),
            pipe=nats_arguments if step.feed else step.pipe,
            account=step.account,
            needs_credentials=needs_credentials,
            nats_version=step.version,
            asks=step.asks,
        )
        return self._inside(step.node, command, feed) if feed else command

    def _input(self, step: Nats) -> str | None:
        """Return the path of a step's input file, if it has one. A plain path on this machine stays as it is."""
        if step.input is None or (step.node is None and isinstance(step.input, str)):
            return step.input
        return self._path(step.node, step.input)

    def _fix_replicas(self) -> Command:
        """Return the doctor's command that adds the missing replicas of all streams.

        It is unknown which accounts that will need, so the command has all known credentials, and permits temporary
        keys.
        """
        access = self._renderer.access
        permits = ["--temporary-keys"] if access.credentials else ["--system-key", "--temporary-keys"]
        for _, file in access.accounts.values():
            if file not in access.credentials:
                permits += ("--repair-creds", file)
        return Command((_DOCTOR, *FIX_REPLICAS, *permits, *self._renderer.surroundings.options), asks=True)

    def _doctor(self, step: Doctor) -> Command:
        """Return a step's command of the doctor, with the options that give it access to this cluster.

        Most commands repeat the options of the present call. ``fix`` and ``backup`` also get a login to the account
        that they change. ``join`` names its nodes itself, so it gets only the options for sudo, TLS and credentials.
        """
        options = self._renderer.surroundings.options
        # the pair of an option and a credentials file, or empty
        account_login = self._renderer.access.accounts.get(step.account or self._account, ())
        if step.command == "join":
            options = self._join_options(step, account_login)
        elif step.command == "fix" and account_login:
            options = (*options, "--repair-creds", account_login[1])
        elif step.command == "backup":
            options = (*self._backup_login(step, account_login), *_without_options(options, _ONLY_DIAGNOSIS))
        return Command((_DOCTOR, step.command, *step.arguments, *options), account=step.account)

    def _join_options(self, step: Doctor, account_login: tuple[str, ...]) -> tuple[str, ...]:
        """Return the options for sudo, TLS and credentials of a ``join`` command.

        A join normally uses the credentials of the present call. But if the step names an account and is not a
        replacement, that is the system account of another identity, and the join needs its ``account_login``.
        """
        access = self._renderer.access
        sudo = ("--sudo",) if "--sudo" in self._renderer.surroundings.options else ()
        is_replacement = any(argument.startswith("--replace") for argument in step.arguments)
        joins_other_identity = step.account is not None and not is_replacement
        credentials = account_login if joins_other_identity else access.credentials
        return (*sudo, *access.tls, *credentials)

    def _backup_login(self, step: Doctor, account_login: tuple[str, ...]) -> tuple[str, ...]:
        """Return the options that let a ``backup`` command into the step's account.

        It uses the credentials file of ``account_login`` if there is one, and otherwise a temporary signing key.
        Symphony's own account needs no such key.
        """
        if account_login:
            return ("--repair-creds", account_login[1])
        is_symphony = step.account is not None and step.account == self._renderer.cluster.symphony_account
        return () if is_symphony else ("--temporary-keys",)


def _resolve_configuration_name(node: Node, path: str) -> str:
    """Return the path from which a configuration file was read, if ``path`` is its plain name, such as nats.config.

    That file can be outside the node's directory. Any other path is returned as it is.
    """
    for file, evidence in zip(CONFIGURATION, (node.symphony_config, node.nats_config), strict=True):
        if path == file and isinstance(evidence, Seen) and evidence.where.endswith(f"/{file}"):
            path = evidence.where
    return path


def _below_directory(directory: str, path: str) -> str:
    """Put a node's ``directory`` in front of a ``path``, unless both begin with the same component.

    A path from the evidence already includes the node's directory, whereas a path from a check is relative to it.
    """
    first_of_path, _, _ = path.partition("/")
    first_of_directory, _, _ = directory.partition("/")
    return path if first_of_path == first_of_directory else posixpath.join(directory, path)


def _can_append_to_last_line(commands: Sequence[Command], rendered: Sequence[Command]) -> bool:
    """Tell whether the ``commands`` of a step can continue the line of the last ``rendered`` command.

    A line has room for two commands. So the step must have just one, which must be printable, and the line must not
    have a second command yet.
    """
    if not rendered or len(commands) != 1:
        return False
    return not rendered[-1].then and not commands[0].withheld


def _node_paths_among(texts: Sequence[str], arguments: Sequence[Argument]) -> list[str]:
    """Return those ``texts`` of a program's ``arguments`` that are paths on a node."""
    pairs = zip(texts, arguments, strict=True)
    return [text for text, argument in pairs if isinstance(argument, NodePath | BackupLocation)]


def _sudo_prefix(step: Run, node_paths: Sequence[str]) -> tuple[str, ...]:
    """Return ``sudo`` if a step demands root, or if it uses files of a node that need root; otherwise nothing."""
    needs_root = step.as_root or (bool(node_paths) and needs_sudo_on_nodes())
    return ("sudo",) if needs_root else ()


def _without_options(options: tuple[str, ...], names: frozenset[str]) -> Iterator[str]:
    """Yield the arguments without the options in ``names`` and their values."""
    arguments = iter(options)
    for argument in arguments:
        if argument in names:
            next(arguments, None)
        else:
            yield argument


def _without_refused_steps(steps: Iterable[AnyStep]) -> Iterator[AnyStep]:
    """Yield the steps of a remedy without each stop that the gate refuses.

    An ``OkToStop`` step has the gate's decision on the step after it. If it has a refusal, both are left out, and so
    is a wait that follows them.
    """
    refused_positions: set[int] = set()
    for position, step in enumerate(steps):
        if isinstance(step, OkToStop) and step.refusal:
            refused_positions.add(position + 1)
            continue
        is_needless_wait = isinstance(step, Wait) and position - 1 in refused_positions
        if position not in refused_positions and not is_needless_wait:
            yield step


def _ssh_refusal(host: str, path: str) -> Command | None:
    """Return a command that only explains why ``host`` or ``path`` is unsafe for ssh; ``None`` if both are safe."""
    if not re.fullmatch(_HOST, host):
        return Command(("ssh", host), withheld="this is not a valid host name")
    if not re.fullmatch(_REMOTE_PATH, path) or not path.startswith("/"):
        return Command(("ssh", path), withheld="this path has special characters or is not complete")
    return None


def _system_login(access: NatsCliAccess) -> tuple[str, ...]:
    """Return the options that log ``nats`` in to the system account: with given credentials, or else generated ones."""
    if not access.credentials and access.make_credentials:
        return ("--creds", REPAIR_FILE)
    return access.credentials


def _option(name: str, value: str) -> tuple[str, ...]:
    """Return an option with its value. They are joined if the nats command line would misread the value alone."""
    return (f"{name}={value}",) if value.startswith(("-", "@")) else (name, value)
