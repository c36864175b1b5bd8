"""Who follows the screens of a seed, and from where. These draws are apart from the others, which they do not shift."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from tests.hosts import operators
from tests.hosts.lab import HostLab
from tests.hosts.operators import Firewall, Installation, Login, Operator

from .manifests import NAMESPACE
from .screens import Line
from .shapes import COMPOSE, KUBERNETES, draw_shape

ROOT, SUDO, JUMP = ROLES = ("root", "sudo", "jump")

DOCKER = "docker"
"""Root on the machine of a Compose project, which has no other operator."""

KUBECTL = "kubectl"
"""The only operator of Kubernetes, at a workstation."""

_ROLE_IN = {COMPOSE: DOCKER, KUBERNETES: KUBECTL}
_UNITS = ("symphony", "symphony", "cirata-symphony", "control-plane")
_FIREWALLS: tuple[Firewall, ...] = ("drop", "reject")
_INSTALLATIONS: tuple[Installation, ...] = ("system", "home", "venv")
_SHARE_OF_VARIANTS = 0.25


@dataclass(frozen=True)
class Workplace:
    """An operator's role, with the setup around it. Root uses only ``unit``."""

    role: str
    unit: str
    login: Login
    firewall: Firewall
    forgets_sudo: bool
    """The first command on a node lacks sudo, so the operator may type one more."""

    @property
    def words(self) -> list[str]:
        """What the role uses of the setup, for the transcript."""
        if self.role == DOCKER:
            return ["root"]
        if self.role == KUBECTL:
            return ["only kubectl"]
        words = [f"{self.unit}.service"]
        if self.role == ROOT:
            return ["root", *words]
        place = "a user with sudo" if self.role == SUDO else f"a jump host behind a firewall that {self.firewall}s"
        words += [f"the doctor at {operators.INSTALLED_AT[self.login.installation]}"]
        if self.login.has_agent:
            words.append("the key in an agent")
        words += [f"SSH as {self.login.remote_user} to port {self.login.ssh_port}"]
        if self.login.has_ssh_config:
            words.append("an SSH configuration")
        return [place, *words]

    def enter(self, lab: HostLab, node: str) -> tuple[Operator, Line]:
        """Set up the hosts. Return the operator, and the first command, which starts from ``node``."""
        if self.role == DOCKER:
            operator = Operator(lab[node])
            return operator, Line(operator.doctor, "run --docker")
        if self.role == KUBECTL:
            operator = Operator(lab[node])
            return operator, Line(operator.doctor, "run")
        if self.role == ROOT:
            operator = operators.root(lab, node)
            return operator, Line(operator.doctor, "run")
        if self.role == SUDO:
            operator = operators.user_with_sudo(lab, node, self.login)
            return operator, Line(operator.doctor if self.forgets_sudo else operator.sudo_doctor, "run")
        operator = operators.user_on_jump_host(lab, self.firewall, self.login)
        return operator, Line(operator.doctor, f"run --node {operator.ssh_address(node)} --sudo")

    def diagnosis(self, operator: Operator, first: Line) -> Line:
        """Return the command that diagnoses the cluster. The first one can lack sudo, or the namespace."""
        if self.role == KUBECTL:
            return Line(first.launcher, f"run --kubernetes {NAMESPACE}")
        return Line(operator.sudo_doctor, first.command) if self.forgets_sudo else first


def draw_workplace(seed: int, forced_role: str | None = None) -> Workplace:
    """Draw an operator. A forced role changes none of the other draws."""
    random = Random(f"operator {seed}")
    drawn_role = random.choice(ROLES)
    unit = random.choice(_UNITS)
    firewall = random.choice(_FIREWALLS)
    installation = random.choice(_INSTALLATIONS)
    forgets_sudo, has_agent, has_other_login = (random.random() < _SHARE_OF_VARIANTS for _ in range(3))
    role = _ROLE_IN.get(draw_shape(seed).place, forced_role or drawn_role)
    # the first command on a node has no address that could name a user and a port
    has_ssh_config = random.random() < 0.5 or role == SUDO
    login = Login(
        has_agent=has_agent,
        ssh_port=2222 if has_other_login else 22,
        remote_user="deploy" if has_other_login else operators.USER,
        has_ssh_config=has_other_login and has_ssh_config,
        installation=installation,
    )
    return Workplace(role, unit, login, firewall, forgets_sudo and role == SUDO)
