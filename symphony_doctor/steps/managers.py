"""The service manager of a node: systemd, Docker, Docker Compose, Kubernetes, or a command that a person gave."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Final

from msgspec import Struct

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.command import Command, command_of, without_sudo
from symphony_doctor.model.units import DEFAULT_UNIT, unit_of
from symphony_doctor.steps.containers import pod_of

_ACTION: Final = "{action}"


class Program(Enum):
    """The kind of a service manager."""

    SYSTEMD = auto()
    DOCKER = auto()
    KUBERNETES = auto()
    OTHER = auto()


_PROGRAMS: Final = {"systemctl": Program.SYSTEMD, "docker": Program.DOCKER, "kubectl": Program.KUBERNETES}


class Manager(Struct, frozen=True):
    """A service manager whose commands are ``BEFORE ACTION AFTER``. ``Program.OTHER`` has only a ``template``."""

    program: Program = Program.SYSTEMD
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
        return self.after[-1] if self.program is Program.SYSTEMD else DEFAULT_UNIT

    def control(self, action: str) -> Command:
        """Return the command that starts, stops or restarts the node. See ``containers`` for a pod that is known."""
        if self.program is Program.OTHER:
            # a custom service command may support only start and stop
            actions = ("stop", "start") if action == "restart" else (action,)
            first, *second = (command_of(self.template.replace(_ACTION, verb)) for verb in actions)
            return Command(first.arguments, then=second[0].arguments if second else (), withheld=first.withheld)
        if self.has_no_pod:
            # only its workload can start it, and the events show why it does not
            return Command((*self.before, "get", "statefulsets,pods,events"), only_reads=True)
        if self.program is Program.KUBERNETES:
            why = "Kubernetes starts a stopped pod again. Scale its workload down instead" if action == "stop" else ""
            return Command((*self.before, "delete", "pod", *self.after), withheld=why)
        sudo = ("sudo",) if self.program is Program.SYSTEMD and "--user" not in self.before else ()
        return Command((*sudo, *self.before, action, *self.after))

    def log(self, lines: int) -> tuple[str, ...]:
        """Return the command that prints the last lines of the node's log; with 0, all of them."""
        if self.program in {Program.DOCKER, Program.KUBERNETES}:
            return (*self.before, "logs", *(("--tail", str(lines)) if lines else ()), *self.after)
        return ("sudo", "journalctl", "-u", self.unit, *(("-n", str(lines)) if lines else ()), "--no-pager", "--all")


def manager_of(node: Node | None, services: Mapping[str, str], nodes: Sequence[Node] = ()) -> Manager:
    """Return the manager of a node; if that is unknown, systemd with the unit of the other ``nodes``.

    A bundle has no services, but names containers and units.
    """
    service = services.get(node.directory or "", "") if node is not None else ""
    pod = pod_of(node)
    if pod is not None and not service:
        if pod.namespace:
            return Manager(Program.KUBERNETES, ("kubectl", "-n", pod.namespace), (pod.name,), is_here=True)
        return Manager(Program.DOCKER, ("docker",), (pod.name,), is_here=True)
    if node is None or not service:
        beside = [other for other in nodes if node is not None and node.shares_machine_with(other)]
        return Manager(after=(unit_of(node, nodes, beside),))
    template = service.replace("{directory}", shlex.quote(node.host_directory or ""))
    template = template.replace("{node}", shlex.quote(node.name))
    is_here = pod is not None or node.directory == node.host_directory
    command = command_of(template)
    words = without_sudo(command.arguments)
    if command.withheld or _ACTION not in words[1:-1] or words[0] not in _PROGRAMS:
        return Manager(Program.OTHER, template=template, is_here=is_here)
    action_index = words.index(_ACTION)
    return Manager(_PROGRAMS[words[0]], words[:action_index], words[action_index + 1 :], is_here=is_here)
