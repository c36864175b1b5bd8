"""The people who run the doctor on a lab of hosts, each with a shell to type lines into.

    with lab_of_hosts(tmp_path, jump_host=True, unit="cirata-symphony") as lab:
        operator = user_with_sudo(lab, "node1", Login(sudo_password="secret"))
        done = operator.type("symphony-doctor run --ssh --sudo", answers={"password": "secret"})
        done = user_on_jump_host(lab, "reject").type("symphony-doctor run --node ssh://node1 --sudo")

- ``root`` works on a node, and logs in on the others as root.
- ``user_with_sudo`` is the ordinary user ``op`` on a node. Root cannot log in by SSH, and has no key or known hosts.
  sudo is the real one, with Debian's ``secure_path``. systemd shows its units to this user, but does not start or stop
  them, and the journal is closed.
- ``user_on_jump_host`` is that user on a machine without Symphony, and has sudo on the nodes only. A firewall on each
  node drops or rejects all that the jump host sends, except SSH. The lab needs ``jump_host=True``.

``Login`` has the variants: a sudo password, a key in an agent, another port or user name for SSH, no forwarding, and
the place of the doctor. ``lab_of_hosts(unit=...)`` names the service.

Each of the three functions sets up all hosts anew, also those that boot later. So tests can share a lab, but only the
latest operator works. A test is skipped if a program is missing, or if an ordinary user cannot run the doctor.
"""

from __future__ import annotations

import os
import re
import select
import shlex
import shutil
import subprocess
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

import pytest

from tests.support import sshd
from tests.support.namespaces import JUMP_HOST
from tests.support.program import PROGRAM, Done, assert_clean

from .lab import HostLab
from .machine import DOCTOR_DIRECTORIES, FILES, HOME, Machine

USER = "op"

Firewall = Literal["drop", "reject"]
Installation = Literal["system", "home", "venv"]

INSTALLED_AT: dict[Installation, str] = {
    "system": "/usr/local/bin/symphony-doctor",
    "home": f"/home/{USER}/.local/bin/symphony-doctor",
    "venv": f"/home/{USER}/venv/bin/symphony-doctor",
}
"""The user's PATH has the first two, and that of sudo only the first."""

_FIRST_UID = 1500
_AGENT = f"/home/{USER}/.ssh/agent"
_SUDO_DEFAULTS = (
    "Defaults !pam_session, !pam_acct_mgmt, env_reset, use_pty\n"
    'Defaults secure_path="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"\n'
    "root ALL=(ALL:ALL) ALL\n"
)
_CONTROL_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r(?=\r*\n)")
_ERASE_ROWS = re.compile(r"\r\x1b\[(?:K|(\d+)A\x1b\[J)")
_GIVES_UP_AFTER = 360
_KILLS_AFTER = 30


@dataclass(frozen=True)
class Login:
    """How an ordinary user gets to the hosts, to root, and to the doctor."""

    sudo_password: str = ""
    """Without one, sudo asks for none."""
    has_agent: bool = False
    """The key is then in an agent only."""
    ssh_port: int = 22
    remote_user: str = USER
    """the only user who can log in by SSH"""
    has_ssh_config: bool = False
    """Whether ~/.ssh/config names that port and that user. If not, the command must."""
    allows_forwarding: bool = True
    installation: Installation = "system"
    """on all hosts; see ``INSTALLED_AT``"""


@dataclass(frozen=True)
class Operator:
    """A person at a shell on ``machine``. Root has no ``login``."""

    machine: Machine
    login: Login | None = None
    environment: Mapping[str, str] = field(default_factory=dict)

    @property
    def doctor(self) -> str:
        """The word that starts the doctor in this shell."""
        is_on_path = self.login is None or self.login.installation != "venv"
        return "symphony-doctor" if is_on_path else "venv/bin/symphony-doctor"

    @property
    def sudo_doctor(self) -> str:
        """The words that start the doctor under sudo, which has a PATH of its own."""
        is_in_home = self.login is not None and self.login.installation == "home"
        return "sudo ~/.local/bin/symphony-doctor" if is_in_home else f"sudo {self.doctor}"

    def ssh_address(self, host: str) -> str:
        """Return the address of a host for ``--node``, with the user and the port if SSH does not know them."""
        if self.login is None or self.login.has_ssh_config:
            return f"ssh://{host}"
        user = "" if self.login.remote_user == USER else f"{self.login.remote_user}@"
        port = "" if self.login.ssh_port == 22 else f":{self.login.ssh_port}"
        return f"ssh://{user}{host}{port}"

    def type(self, line: str, *, answers: Mapping[str, str] | None = None, within: int = _GIVES_UP_AFTER) -> Done:
        """Run a line in a new bash. ``Done.out`` is the screen, with standard error. It may have no seed or traceback.

        With ``answers``, even empty ones, the line runs at a terminal of 80 by 24. Whenever the last row matches one of
        the patterns, ignoring case, the operator types its answer, which can refer to a group.
        After ``within`` seconds, the status is 124.
        """
        shell = ("bash", "-c", line)
        if answers is not None:
            at_terminal = f"stty rows 24 cols 80; {shlex.join(shell)}"
            shell = ("env", "TERM=xterm", "script", "--quiet", "--return", "--command", at_terminal, "/dev/null")
        command = self.command("timeout", f"--kill-after={_KILLS_AFTER}", str(within), *shell)
        keyboard = subprocess.DEVNULL if answers is None else subprocess.PIPE
        with subprocess.Popen(command, stdin=keyboard, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            screen = _converse(process, answers or {}, time.monotonic() + within + _KILLS_AFTER + 5)
        assert_clean(screen)
        return Done(process.returncode, screen, "")

    def command(self, *words: str) -> list[str]:
        """Return the command that runs a program as this operator, without a shell."""
        if self.login is None:
            return self.machine.command(*words)
        home = f"/home/{USER}"
        variables = {"HOME": home, "USER": USER, "LOGNAME": USER, "SHELL": "/bin/bash", **self.environment}
        variables["PATH"] = f"{home}/.local/bin:/usr/local/bin:/usr/bin:/bin"
        become = ("setpriv", f"--reuid={USER}", f"--regid={USER}", "--init-groups")
        assignments = (f"{name}={value}" for name, value in variables.items())
        return self.machine.command(*become, "env", f"--chdir={home}", *assignments, *words)


def _converse(process: subprocess.Popen[bytes], answers: Mapping[str, str], deadline: float) -> str:
    """Return all that a process prints, and answer its questions."""
    assert process.stdout is not None
    output = b""
    answered = 0
    # unlike select(), poll() accepts the high descriptors of a process with many clients
    readable = select.poll()
    readable.register(process.stdout, select.POLLIN)
    while readable.poll(max(0, deadline - time.monotonic()) * 1000):
        if not (chunk := os.read(process.stdout.fileno(), 65536)):
            return _plain(output)
        output += chunk
        # a long question continues on indented rows
        last_row = _plain(output[answered:]).replace("\n  ", " ").rpartition("\n")[2]
        for pattern, answer in answers.items():
            if process.stdin and (question := re.search(pattern, last_row, re.IGNORECASE)):
                typed = question.expand(answer) if question.groups() else answer
                os.write(process.stdin.fileno(), f"{typed}\n".encode())
                answered = len(output)
                break
    process.kill()
    raise AssertionError(f"a process keeps the screen open after the shell has ended:\n{_plain(output)}")


def _plain(output: bytes) -> str:
    """Return the text that stays on a terminal, without the lines of progress that were erased."""
    text, *redrawn = _ERASE_ROWS.split(output.decode(errors="replace"))
    for count, following in zip(redrawn[::2], redrawn[1::2], strict=True):
        kept_rows = text.split("\n")[: -int(count or 0) - 1]
        text = "\n".join((*kept_rows, following))
    return _CONTROL_SEQUENCE.sub("", text)


def root(lab: HostLab, node: str = "node1") -> Operator:
    """Return root on a node, with the hosts as they boot."""
    _set_up(lab, None)
    return Operator(lab[node])


def user_with_sudo(lab: HostLab, node: str = "node1", login: Login | None = None) -> Operator:
    """Return an ordinary user on a node."""
    login = login or Login()
    _set_up(lab, login)
    return _log_in(lab, lab[node], login)


def user_on_jump_host(lab: HostLab, firewall: Firewall = "drop", login: Login | None = None) -> Operator:
    """Return an ordinary user on a machine that reaches only the SSH ports of the nodes."""
    login = login or Login()
    machine = lab.power_on_jump_host()
    _set_up(lab, login)
    _build_firewall(lab, firewall, login.ssh_port)
    return _log_in(lab, machine, login)


def let_root_log_in(lab: HostLab) -> None:
    """Give root its SSH between the nodes back, beside an ordinary user, so that the two can be compared."""
    for machine in lab.machines.values():
        machine.write(f"{HOME}/.ssh/config", FILES["etc/ssh/ssh_config"])
        machine.sh(
            'cp /etc/ssh/key.pub .ssh/authorized_keys; echo "* $(cat /etc/ssh/key.pub)" >.ssh/known_hosts; '
            "sed -i /^PermitRootLogin/d /etc/ssh/sshd_config; systemctl restart remote"
        )


def _build_firewall(lab: HostLab, firewall: Firewall, ssh_port: int) -> None:
    """Filter in the network namespaces of all nodes, so that a machine that boots there later is covered."""
    program = shutil.which("nft", path="/usr/sbin:/usr/bin")
    if program is None:
        pytest.skip("there is no nft program (Debian: nftables)")
    source = f"add rule ip wall in ip saddr {lab.network.address(JUMP_HOST)}"
    rules = (
        "add table ip wall; add chain ip wall in { type filter hook input priority 0; }; flush chain ip wall in; "
        f"{source} tcp dport {ssh_port} accept; {source} {firewall}"
    )
    for node in lab.network.nodes():
        command = ["nsenter", f"--net=/run/netns/{node.namespace}", program, rules]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            pytest.skip(f"nft cannot filter here: {done.stderr.strip()}")


def _set_up(lab: HostLab, login: Login | None) -> None:
    key = lab.root.parent / "user-key"
    if not key.exists():
        sshd.key(key)

    def prepare(machine: Machine) -> None:
        if login is None:
            _restore(machine)
        else:
            _admit(machine, login, key.with_suffix(".pub").read_text())

    lab.prepare_machine = prepare
    for machine in filter(None, {*lab.machines.values(), lab.jump_host}):
        prepare(machine)


def _restore(machine: Machine) -> None:
    """Undo ``_admit``, if it has run."""
    if machine.sh(f"test -d /home/{USER}", check=False).status == 0:
        for path in ("etc/sudoers", "etc/ssh/sshd_config", "etc/ssh/ssh_config"):
            machine.write(f"/{path}", FILES[path])
        machine.sh(
            'echo "* $(cat /etc/ssh/key.pub)" >/etc/ssh/ssh_known_hosts; systemctl restart remote; '
            f"rm -r /home/{USER}; ln -sf {PROGRAM} {INSTALLED_AT['system']}"
        )


def _admit(machine: Machine, login: Login, public_key: str) -> None:
    """Create the users of a machine, and close it to root."""
    users = list(dict.fromkeys((USER, login.remote_user)))
    tag = "" if login.sudo_password else "NOPASSWD: "
    sudoers = [f"{user} ALL=(ALL:ALL) {tag}ALL\n" for user in users if machine.name != JUMP_HOST]
    machine.write("/etc/sudoers", "".join((_SUDO_DEFAULTS, *sudoers)))
    machine.write("/etc/ssh/ssh_config", "")
    machine.write("/etc/ssh/ssh_known_hosts", "")
    # sshd takes the first value of a keyword
    machine.write(
        "/etc/ssh/sshd_config",
        f"Port {login.ssh_port}\nPermitRootLogin no\nAuthorizedKeysFile .ssh/authorized_keys\n"
        f"AllowTcpForwarding {'yes' if login.allows_forwarding else 'no'}\n{FILES['etc/ssh/sshd_config']}",
    )
    script = [f"rm -rf {HOME}/.ssh"]
    for uid, user in enumerate(users, _FIRST_UID):
        script += [
            f"sed -i '/^{user}:/d; /:{uid}:/d' /etc/passwd /etc/group; sed -i '/^{user}:/d' /etc/shadow",
            f"echo {user}:x:{uid}:{uid}::/home/{user}:/bin/bash >>/etc/passwd; echo {user}:x:{uid}: >>/etc/group",
            f"echo '{user}:*:1::::::' >>/etc/shadow; rm -rf /home/{user}",
            f"mkdir -p -m 700 /home/{user} /home/{user}/.ssh",
        ]
        if login.sudo_password:
            script.append(f"printf '%s\\n' {shlex.quote(f'{user}:{login.sudo_password}')} | chpasswd -c SHA512")
    doctor = INSTALLED_AT[login.installation]
    script += [
        f"echo {shlex.quote(public_key)} >/home/{login.remote_user}/.ssh/authorized_keys",
        f"rm -f {INSTALLED_AT['system']}; mkdir -p $(dirname {doctor}); ln -s {PROGRAM} {doctor}",
        *(f"chown -R {user}: /home/{user}" for user in users),
        *_opening_of_doctor(),
        "systemctl reset-failed remote; systemctl restart remote",
        # an ordinary user reaches systemd through the bus only; without polkit, it refuses each change
        "systemctl --quiet mask polkit; systemctl start dbus || true",
    ]
    machine.sh("\n".join(script))


def _opening_of_doctor() -> list[str]:
    """Return the commands that let all users reach a doctor below a private directory, in the host's own copy."""
    parents = {parent for directory in DOCTOR_DIRECTORIES for parent in directory.parents}
    return [f"test ! -w {path} || chmod o+x {path}" for path in sorted(map(shlex.quote, map(str, parents)))]


def _log_in(lab: HostLab, machine: Machine, login: Login) -> Operator:
    """Give the user the key and the SSH configuration, on this machine only."""
    folder = f"/home/{USER}/.ssh"
    machine.write(f"{folder}/id_ed25519", (lab.root.parent / "user-key").read_text())
    machine.write(f"{folder}/known_hosts", f"* {(lab.root.parent / 'key.pub').read_text()}")
    if login.has_ssh_config:
        machine.write(f"{folder}/config", f"Port {login.ssh_port}\nUser {login.remote_user}\n")
    machine.sh(f"chown -R {USER}: {folder}; chmod 600 {folder}/*")
    operator = Operator(machine, login, {"SSH_AUTH_SOCK": _AGENT} if login.has_agent else {})
    if login.has_agent:
        done = operator.type(f"setsid ssh-agent -a {_AGENT} >/dev/null 2>&1 && ssh-add && rm {folder}/id_ed25519")
        assert done.status == 0, done.out
    if (done := operator.type(f"{operator.doctor} --version")).status:
        pytest.skip(f"an ordinary user cannot run the doctor: {done.out.strip()}")
    return operator
