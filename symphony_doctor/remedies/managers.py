"""The service manager of a node: systemd, Docker, Docker Compose, Kubernetes, or a command that a person gave."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.command import Command, command_of, without_sudo
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.units import DEFAULT_UNIT, dependent_units, unit_of
from symphony_doctor.remedies.containers import pod_of

_ACTION: Final = "{action}"


class ManagerKind(Enum):
    """The kind of a service manager."""

    SYSTEMD = auto()
    DOCKER = auto()
    KUBERNETES = auto()
    OTHER = auto()


_PROGRAMS: Final = {"systemctl": ManagerKind.SYSTEMD, "docker": ManagerKind.DOCKER, "kubectl": ManagerKind.KUBERNETES}


class ServiceManager(Struct, frozen=True):
    """A service manager whose commands are ``BEFORE ACTION AFTER``. ``ManagerKind.OTHER`` has only a ``template``."""

    program: ManagerKind = ManagerKind.SYSTEMD
    before: tuple[str, ...] = ("systemctl",)
    after: tuple[str, ...] = (DEFAULT_UNIT,)
    template: str = ""
    is_here: bool = False
    """its commands run on the doctor's machine"""
    has_no_pod: bool = False
    """the node belongs to Kubernetes, but no pod of it is known"""

    @property
    def unit(self) -> str:
        """Return the name of the systemd unit."""
        return self.after[-1] if self.program is ManagerKind.SYSTEMD else DEFAULT_UNIT

    def control(self, action: str) -> Command:
        """Return the command with which this service manager starts, stops or restarts the node.

        For a pod that the doctor has read, ``containers`` has better commands than this.
        """
        if self.program is ManagerKind.OTHER:
            return self._custom_command(action)
        if self.has_no_pod:
            # only its workload can start it, and the events show why it does not
            return Command((*self.before, "get", "statefulsets,pods,events"), only_reads=True)
        if self.program is ManagerKind.KUBERNETES:
            # deleting a pod restarts it, so the command is not printed for a stop
            refusal = ""
            if action == "stop":
                refusal = "Kubernetes starts a stopped pod again. Scale its workload down instead"
            return Command((*self.before, "delete", "pod", *self.after), withheld=refusal)
        needs_root = self.program is ManagerKind.SYSTEMD and "--user" not in self.before
        sudo = ("sudo",) if needs_root else ()
        return Command((*sudo, *self.before, action, *self.after))

    def start_commands(self, action: str, node: Node | None) -> tuple[Command, ...]:
        """Return the commands that start or restart a systemd unit, also after too many failures.

        A restart spreads to the units that depend on it, as a stop does. A start does not, so it names them.
        """
        is_limited = node is not None and isinstance(node.instance, Seen) and node.instance.value.may_hit_start_limit
        dependents = dependent_units(node) if action == "start" else ()
        start = replace(self, after=(*self.after, *dependents)).control(action)
        return (self.control("reset-failed"), start) if is_limited else (start,)

    def _custom_command(self, action: str) -> Command:
        """Return the operator's own service command for an action. It may support only start and stop."""
        if action != "restart":
            command = command_of(self.template.replace(_ACTION, action))
            return Command(command.arguments, withheld=command.withheld)
        stop = command_of(self.template.replace(_ACTION, "stop"))
        start = command_of(self.template.replace(_ACTION, "start"))
        return Command(stop.arguments, then=start.arguments, withheld=stop.withheld)

    def log(self, lines: int) -> tuple[str, ...]:
        """Return the command that prints the last lines of the node's log; with 0, all of them."""
        if self.program in {ManagerKind.DOCKER, ManagerKind.KUBERNETES}:
            limit = ("--tail", str(lines)) if lines else ()
            return (*self.before, "logs", *limit, *self.after)
        limit = ("-n", str(lines)) if lines else ()
        return ("sudo", "journalctl", "-u", self.unit, *limit, "--no-pager", "--all")


def manager_of(node: Node | None, services: Mapping[str, str], nodes: Sequence[Node] = ()) -> ServiceManager:
    """Return the service manager that starts and stops a node.

    The first choice is the node's command in ``services``, which are given by node directory. A bundle has no such
    commands. The next choice is Kubernetes or Docker, if the node is a container. The last is systemd; if the node's
    unit is unknown, it is guessed from the other ``nodes``.
    """
    service = services.get(node.directory or "", "") if node is not None else ""
    pod = pod_of(node)
    if node is not None and service:
        return _manager_from_template(service, node, is_container=pod is not None)
    if pod is None:
        return _systemd_manager(node, nodes)
    if pod.namespace:
        return ServiceManager(ManagerKind.KUBERNETES, ("kubectl", "-n", pod.namespace), (pod.name,), is_here=True)
    return ServiceManager(ManagerKind.DOCKER, ("docker",), (pod.name,), is_here=True)


def _manager_from_template(service: str, node: Node, *, is_container: bool) -> ServiceManager:
    """Return the manager for the operator's ``service`` command, with the node's directory and name filled in.

    The command runs on the doctor's machine if the node is a container or has a local directory, else on its host.
    """
    template = service.replace("{directory}", shlex.quote(node.host_directory or ""))
    template = template.replace("{node}", shlex.quote(node.name))
    is_here = is_container or node.directory == node.host_directory
    return _parse_service_command(template, is_here=is_here)


def _systemd_manager(node: Node | None, nodes: Sequence[Node]) -> ServiceManager:
    """Return systemd with the unit of a node. If that unit is unknown, it is guessed from the other ``nodes``."""
    on_same_machine = [other for other in nodes if node is not None and node.shares_machine_with(other)]
    return ServiceManager(after=(unit_of(node, nodes, on_same_machine),))


def _parse_service_command(template: str, *, is_here: bool) -> ServiceManager:
    """Return the manager for a service command with the placeholder ``{action}``.

    A plain call of systemctl, docker or kubectl is split at the placeholder, so that other commands, such as the one
    for the log, can be built from its parts. Any other command stays a template.
    """
    command = command_of(template)
    arguments = without_sudo(command.arguments)
    is_known_form = not command.withheld and _ACTION in arguments[1:-1] and arguments[0] in _PROGRAMS
    if not is_known_form:
        return ServiceManager(ManagerKind.OTHER, template=template, is_here=is_here)
    action_index = arguments.index(_ACTION)
    return ServiceManager(
        _PROGRAMS[arguments[0]], arguments[:action_index], arguments[action_index + 1 :], is_here=is_here
    )
