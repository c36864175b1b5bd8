"""Hosts drawn from a seed: trees of files with units, nodes and a /proc, and what a search must find on them."""

from __future__ import annotations

import os
import random
import shlex
from dataclasses import dataclass
from pathlib import Path

UNITS = ("symphony", "cirata-symphony", "messaging", "Symphony_prod", "symphony@east", "bus@west")
FOLDERS = ("/etc/systemd/system", "/run/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system")
HOMES = ("/srv/sym", "/data/1/cirata", "/apps/message bus", "/home/svc/.sym")
WAYS = ("argument", "option", "file", "relative", "working", "variable", "environment", "shell", "link", "wrapper")


@dataclass(frozen=True)
class DrawnNode:
    """What is true of one instance. ``directory`` has its configuration, and ``name`` is its variable NAME."""

    directory: str
    unit: str
    working_directory: str
    is_running: bool
    name: str


class DrawnHost:
    """A host below ``root`` with one or two instances, and with units and processes that only look like theirs."""

    def __init__(self, root: Path, seed: int) -> None:
        self.root = root
        self._random = random.Random(seed)  # noqa: S311 - repeatable
        self._has_cgroups = self._random.random() < 0.7
        self._write("/etc/passwd", "root:x:0:0::/root:/bin/sh\nsymphony:x:990:990::/nonexistent:/bin/false\n")
        # the processes are younger than the files of their units
        self._write("/proc/stat", "btime 4000000000\n")
        self._write("/usr/lib/systemd/system/cron.service", "[Service]\nExecStart=/usr/sbin/cron -f\n")
        (root / "lib").symlink_to("usr/lib")
        count = self._random.choice((1, 1, 2))
        units = self._random.sample(UNITS, count)
        homes = self._random.sample(HOMES, count)
        if count == 1 and self._random.random() < 0.4:
            homes = [self._random.choice(("/opt/symphony", "/etc/symphony"))]
        self.nodes = [self._instance(100 + index, units[index], homes[index]) for index in range(count)]
        self._add_lookalikes(self.nodes[0])

    def _instance(self, number: int, unit: str, directory: str) -> DrawnNode:
        draw = self._random
        way = draw.choice((*WAYS, "built in", "built in") if directory == "/opt/symphony" and "@" not in unit else WAYS)
        way = "argument" if way == "wrapper" and not self._has_cgroups else way
        is_running = way == "wrapper" or draw.random() < 0.6
        working = directory if way in {"working", "wrapper"} else draw.choice((directory, f"/var/lib/data{number}"))
        working = str(Path(directory).parent) if way == "relative" else "/" if way == "built in" else working
        self._at(working).mkdir(parents=True, exist_ok=True)
        for name in ("symphony.config", "nats.config"):
            self._write(f"{directory}/{name}", "{}")
        arguments, settings = self._start(way, number, directory)
        settings += [f"WorkingDirectory={working}", f"Environment=NAME=declared{number}", "User=symphony"]
        self._install(unit, settings)
        if is_running:
            self._process(number, ["/usr/bin/symphony", *arguments], working, unit)
        return DrawnNode(directory, unit, working, is_running, f"{'running' if is_running else 'declared'}{number}")

    def _start(self, way: str, number: int, directory: str) -> tuple[list[str], list[str]]:
        """Return the arguments of the process, and the settings that start it."""
        if way == "link":
            self._at(f"/current{number}").symlink_to(directory.lstrip("/"))
        arguments = {
            "option": ["serve", f"--config={directory}"],
            "file": ["-c", f"{directory}/symphony.config"],
            "relative": ["serve", "--config", Path(directory).name],
            "link": ["serve", "--config", f"/current{number}"],
            **{name: ["serve"] for name in ("working", "wrapper", "built in")},
        }.get(way, ["serve", "--config", directory])
        command = shlex.join(("/usr/bin/symphony", *arguments))
        if way == "variable":
            self._write(f"/etc/default/instance{number}", f'HOME_DIR="{directory}"\n')
            command = "/usr/bin/symphony serve --config ${HOME_DIR}"
            return arguments, [f"EnvironmentFile=-/etc/default/instance{number}", f"ExecStart={command}"]
        if way == "environment":
            return arguments, [f'Environment="HOME_DIR={directory}"', "ExecStart=/usr/bin/env symphony -c ${HOME_DIR}"]
        if way == "shell":
            return arguments, [f'ExecStart=/bin/sh -c "exec {command}"']
        return arguments, ["ExecStart=/usr/local/bin/start" if way == "wrapper" else f"ExecStart={command}"]

    def _install(self, unit: str, settings: list[str]) -> None:
        draw = self._random
        folder = draw.choice(FOLDERS)
        file = f"{folder}/{unit.partition('@')[0]}@.service" if "@" in unit else f"{folder}/{unit}.service"
        if draw.random() < 0.4:
            self._write(file, "[Service]\nExecStart=/bin/false\nWorkingDirectory=/nowhere\n")
            drop_in = f"{draw.choice(FOLDERS)}/{unit}.service.d/override.conf"
            self._write(drop_in, "\n".join(("[Service]", "ExecStart=", *settings)))
        else:
            self._write(file, "\n".join(("[Service]", *settings)))
        self._link(f"/etc/systemd/system/multi-user.target.wants/{unit}.service", file)

    def _add_lookalikes(self, node: DrawnNode) -> None:
        draw = self._random
        directory = shlex.quote(node.directory)
        if draw.random() < 0.5:
            backup = f"[Service]\nType=oneshot\nExecStart=/usr/bin/tar -c {directory}\n"
            self._write("/etc/systemd/system/symphony-backup.service", backup)
        if draw.random() < 0.5:
            self._process(900, ["vim", f"{node.directory}/symphony.config"], node.directory, "ssh")
        former = "/etc/systemd/system/symphony.service"
        if any(other.unit == "symphony" for other in self.nodes):
            return
        remains = draw.choice(("none", "disabled", "masked", "alias"))
        if remains == "disabled":
            self._write(former, f"[Service]\nExecStart=/usr/bin/symphony --config {directory}\n")
        elif remains == "masked":
            self._at(former).symlink_to("/dev/null")
        elif remains == "alias" and "@" not in node.unit:
            wanted = self._at(f"/etc/systemd/system/multi-user.target.wants/{node.unit}.service")
            self._at(former).symlink_to(wanted.readlink())

    def _process(self, number: int, words: list[str], working: str, unit: str) -> None:
        folder = f"/proc/{number}"
        self._write(f"{folder}/cmdline", "".join(f"{word}\0" for word in words))
        self._write(f"{folder}/environ", f"NAME=running{number}\0TEXT=two\nlines\0")
        self._write(f"{folder}/stat", f"{number} (symphony) S {'0 ' * 18}{number}00 0\n")
        self._write(f"{folder}/cgroup", f"0::/system.slice/{unit}.service\n" if self._has_cgroups else "0::/\n")
        self._at(f"{folder}/cwd").symlink_to(working)
        self._link(f"{folder}/root", "/")
        if os.geteuid() == 0:
            os.chown(self._at(folder), 990, 990)

    def _link(self, path: str, target: str) -> None:
        self._at(path).parent.mkdir(parents=True, exist_ok=True)
        self._at(path).symlink_to(self._at(target))

    def _write(self, path: str, text: str) -> None:
        self._at(path).parent.mkdir(parents=True, exist_ok=True)
        self._at(path).write_text(text)

    def _at(self, path: str) -> Path:
        return self.root / path.lstrip("/")
