"""A host with systemd, journald and sshd: a container that boots a private copy of this machine's root directory."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import symphony_doctor
from tests.support.program import PROGRAM, Done, assert_clean
from tests.support.sshd import SSHD
from tests.support.startup import evidence_tap

PROGRAMS = ("systemd-nspawn", "journalctl", "nsenter", "ip", "ssh", "sudo", "pkill", "script")
SERVICE_USER = 990
HOME = "/var/operator"
"""Of root: nothing in the real one takes part."""

DOCTOR_DIRECTORIES = frozenset(
    {Path(sys.prefix), Path(sys.base_prefix), Path(symphony_doctor.__file__).parents[1], PROGRAM.parent}
)
"""Each host mounts these, read-only and at the same paths."""

_CGROUPS = Path("/sys/fs/cgroup")
_BOOTS_WITHIN = 60.0
_INHERITED = ("PYTHONPATH", "GOMAXPROCS", evidence_tap.VARIABLE)

FILES = {
    "etc/machine-id": "",
    "etc/fstab": "",
    "etc/resolv.conf": "",
    "etc/nsswitch.conf": "passwd: files\ngroup: files\nshadow: files\nhosts: files\n",
    "etc/passwd": (
        f"root:*:0:0::{HOME}:/bin/sh\nsshd:*:101:65534::/run/sshd:/bin/false\nadmin:*:1000:1000::/:/bin/sh\n"
        f"symphony:*:{SERVICE_USER}:{SERVICE_USER}::/opt/symphony:/bin/false\n"
        "messagebus:*:100:65534::/:/bin/false\n"
    ),
    "etc/shadow": "root:*:1::::::\nadmin:*:1::::::\n",
    "etc/sudoers": "Defaults !pam_session, !pam_acct_mgmt\nroot ALL=(ALL) ALL\nadmin ALL=(root) NOPASSWD: ALL\n",
    "etc/ssh/sshd_config": (
        "HostKey /etc/ssh/key\nAuthorizedKeysFile /etc/ssh/key.pub\nUsePAM no\nPasswordAuthentication no\n"
        "KbdInteractiveAuthentication no\nStrictModes no\nKexAlgorithms curve25519-sha256\n"
        "Subsystem sftp internal-sftp\n"
    ),
    "etc/ssh/ssh_config": "IdentityFile /etc/ssh/key\nIdentitiesOnly yes\n",
    # nothing else that this machine has enabled is started
    "etc/systemd/system/host.target": "[Unit]\nDefaultDependencies=no\nWants=systemd-journald.service remote.service\n",
    "etc/systemd/system/sysinit.target": "[Unit]\nDefaultDependencies=no\n",
    "etc/systemd/system/remote.service": (
        f"[Unit]\nDefaultDependencies=no\n[Service]\nType=notify\nRuntimeDirectory=sshd\nExecStart={SSHD} -D\n"
    ),
}


@dataclass(frozen=True)
class Machine:
    """A host that runs. ``root`` is its root directory as seen from outside, ``init`` the process of its systemd."""

    name: str
    root: Path
    init: int

    def command(self, *words: str) -> list[str]:
        """Return the command that runs a program as root there, with nothing of this environment."""
        kept = [f"{name}={os.environ[name]}" for name in _INHERITED if name in os.environ]
        own = (f"HOME={HOME}", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "LANG=C.UTF-8", *kept)
        enter = ("nsenter", f"--target={self.init}", "--mount", "--uts", "--net", "--pid", "--ipc", "--root")
        return [*enter, "env", "-i", f"--chdir={HOME}", *own, *words]

    def sh(self, script: str, *, check: bool = True) -> Done:
        """Run a shell script. Nothing that it prints may be a seed or a traceback."""
        done = subprocess.run(
            self.command("sh", "-ec", script),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=400,
            check=False,
        )
        assert_clean(done.stdout + done.stderr)
        assert not (check and done.returncode), (self.name, script, done.returncode, done.stdout, done.stderr)
        return Done(done.returncode, done.stdout, done.stderr)

    def doctor(self, arguments: str = "run") -> Done:
        """Run the doctor, whatever its exit status."""
        return self.sh(f"symphony-doctor {arguments}", check=False)

    def write(self, path: str, text: str) -> None:
        """Write a file."""
        subprocess.run(
            self.command("sh", "-c", 'mkdir -p "${1%/*}"; cat > "$1"', "sh", path), input=text.encode(), check=True
        )


def why_impossible() -> str:
    """Return why no machine can boot here."""
    if os.geteuid() != 0:
        return "hosts need root"
    missing = [each for each in PROGRAMS if not shutil.which(each)] + ([] if SSHD else ["sshd"])
    return f"hosts need {', '.join(missing)}" if missing else ""


@contextlib.contextmanager
def booted(
    name: str, folder: Path, namespace: str, key: Path, files: Mapping[str, str], binds: Mapping[Path, str]
) -> Iterator[Machine]:
    """Boot a host in a network namespace. ``files`` are written before; ``binds`` appear at their paths there."""
    root = folder / "root"
    with contextlib.ExitStack() as stack:
        _mount_copy(folder, stack)
        for each in ("etc/systemd/system", "var/log/journal", "etc/symphony", "var/lib/symphony"):
            shutil.rmtree(root / each, ignore_errors=True)
        public = key.with_suffix(".pub").read_text()
        keys = {"etc/ssh/key": key.read_text(), "etc/ssh/key.pub": public, "etc/ssh/ssh_known_hosts": f"* {public}"}
        for path, text in (FILES | keys | {"etc/hostname": name, f"{HOME[1:]}/.profile": ""} | {**files}).items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).unlink(missing_ok=True)
            (root / path).write_text(text)
        (root / "etc/ssh/key").chmod(0o600)
        (root / "etc/systemd/system/sysinit.target.wants").mkdir()
        for wants in ("sysinit", "basic", "sockets", "timers"):
            shutil.rmtree(root / f"usr/lib/systemd/system/{wants}.target.wants", ignore_errors=True)
        (root / "usr/local/bin/symphony-doctor").unlink(missing_ok=True)
        (root / "usr/local/bin/symphony-doctor").symlink_to(PROGRAM)
        own = {*DOCTOR_DIRECTORIES}
        if evidence := os.environ.get(evidence_tap.VARIABLE):
            own.add(Path(evidence_tap.__file__).parent)
            binds = {**binds, Path(evidence): evidence}
        command = (
            "systemd-nspawn", "--quiet", "--boot", "--register=no", "--keep-unit", f"--directory={root}",
            f"--machine={namespace}", f"--hostname={name}", f"--network-namespace-path=/run/netns/{namespace}",
            "--console=pipe", "--resolv-conf=off", "--timezone=off", "--link-journal=no", "--kill-signal=SIGKILL",
            *(f"--bind-ro={each}" for each in sorted(own) if each != Path("/usr")),
            *(f"--bind={source}:{target}" for source, target in binds.items()),
            "systemd.unit=host.target",
        )  # fmt: skip
        yield _boot(name, folder, command, _cgroups(namespace, stack), stack)


def _mount_copy(folder: Path, stack: contextlib.ExitStack) -> None:
    """Mount an overlay of the root directory at ``root``: all changes stay in memory."""
    folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", folder], check=True)
    stack.callback(lambda: subprocess.run(["umount", "--recursive", "--lazy", folder], check=False))
    for each in ("root", "upper", "work"):
        (folder / each).mkdir()
    options = f"lowerdir=/,upperdir={folder}/upper,workdir={folder}/work"
    subprocess.run(["mount", "-t", "overlay", "overlay", "-o", options, folder / "root"], check=True)


def _cgroups(name: str, stack: contextlib.ExitStack) -> list[Path]:
    """Make cgroups below those of this process: each systemd needs its own."""
    made = []
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        folder = {"name=systemd": "systemd", "": "unified" if (_CGROUPS / "unified").is_dir() else ""}.get(controllers)
        if folder is not None:
            made.append(_CGROUPS / folder / path.lstrip("/") / name)
            made[-1].mkdir(exist_ok=True)
            stack.callback(_remove_cgroup, made[-1])
    return made


def _remove_cgroup(path: Path) -> None:
    for folder, _, _ in os.walk(path, topdown=False):
        with contextlib.suppress(OSError):
            Path(folder).rmdir()


def _boot(
    name: str, folder: Path, command: tuple[str, ...], cgroups: list[Path], stack: contextlib.ExitStack
) -> Machine:
    moves = "".join(f"echo $$ > {each}/cgroup.procs; " for each in cgroups)
    with (folder / "console").open("w") as console:
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig=TERM", "sh", "-ec", f'{moves}exec "$@"', "sh", *command],
            stdin=subprocess.DEVNULL,
            stdout=console,
            stderr=console,
            start_new_session=True,
        )
    stack.callback(_halt, process)
    until = time.monotonic() + _BOOTS_WITHIN
    while process.poll() is None and time.monotonic() < until:
        time.sleep(0.05)
        for init in children(process.pid):
            if Path(f"/proc/{init}/root/run/sshd").exists() and Path(f"/proc/{init}/root/run/systemd/private").exists():
                machine = Machine(name, folder / "root", init)
                machine.sh("systemctl start host.target")
                return machine
    raise AssertionError(f"{name} did not boot: {(folder / 'console').read_text()}")


def _halt(process: subprocess.Popen[bytes]) -> None:
    for init in children(process.pid):
        with contextlib.suppress(ProcessLookupError):
            os.kill(init, signal.SIGKILL)
    process.wait(30)


def children(pid: int) -> list[int]:
    """Return the processes that one has started."""
    try:
        return [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except OSError:
        return []
