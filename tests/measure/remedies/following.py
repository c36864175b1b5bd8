"""An operator who does what the report says: no more, no less, and in its order."""

from __future__ import annotations

import asyncio
import re
import shlex
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import nats.errors

from symphony_doctor.lab import sample_data
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError

from .editing import Editor
from .hosts import EDITS, CannotEditError, Hosts, Ran

_READ_ONLY = re.compile(
    r"(sudo )?((journalctl|ls|find|df|du|findmnt|sleep|grep|getent|nc|ping|curl|openssl|timedatectl|chronyc|cat|stat"
    r"|tar(?!.* -x)|nsc describe|symphony-doctor|docker (compose logs|logs|ps|container inspect)"
    r"|ss|systemctl (status|show)|kubectl( -n \S+)? (get|describe|logs))\b"
    r"|nats (server (list|ls|report|request|info|check)|(stream|str|kv|consumer) (info|ls|list|report|state|subjects)"
    r"|stream backup|(account|backup) (info|account|backup|stream)|req .*\$SYS\.REQ\.CLAIMS\.(LIST|LOOKUP)))"
)
"""Commands that change nothing of a cluster; a backup is one of them."""

_FIX = "symphony-doctor fix "
"""It shows its plan and asks; the operator agrees."""

_BACKUPS = ("nats backup", "nats stream backup", "nats account backup")

_ACCOUNT = re.compile(r"credentials of account (\S+)")
_ONE_BY_ONE = re.compile(r"one (node )?(at a time|after the other)|waiting? for each", re.IGNORECASE)
_RETRIED_FOR = 8.0
"""Seconds in which a command is repeated: a server that was just started does not answer at once."""

_HEALTHY_WITHIN = 45.0


@dataclass
class Followed:
    """One remedy and what became of it; ``healed`` is ``None`` where a person must act."""

    code: str
    finding: str
    title: str
    remedy: str
    ran: list[Ran] = field(default_factory=list)
    problem: str = ""
    healed: bool | None = False

    @property
    def changes(self) -> bool:
        """Tell whether it did anything but look."""
        return any(map(changes, (each.line for each in self.ran)))

    @property
    def acts(self) -> bool:
        """Tell whether the cluster can be another one afterwards: it was changed, or given time."""
        return self.changes or any(" --wait " in each.line for each in self.ran)


def changes(line: str) -> bool:
    """Tell whether a command line can change a cluster."""
    return line.startswith((EDITS, _FIX)) or not (line.startswith("#") or _READ_ONLY.match(line))


def roots(report: dict[str, Any], *, info: bool = False) -> list[dict[str, Any]]:
    """Return the findings that nothing else explains, in the order of the report."""
    return [each for each in report["findings"] if not each["cause"] and (info or each["severity"] != "info")]


def follow(hosts: Hosts, finding: dict[str, Any], remedy: dict[str, Any], editor: Editor) -> Followed:
    """Execute the commands of a remedy, each on its host, until one fails."""
    done = Followed(finding["code"], finding["id"], finding["title"], remedy["title"])
    try:
        editor.prepare(finding, remedy)
    except CannotEditError as error:
        done.problem = str(error)
        return done
    before: str | None = None
    has_waited = False
    for node, line, heading in lines(remedy):
        if line.startswith("# No command"):
            done.problem = line
            return done
        if changes(line):
            if before not in (None, node) and not has_waited and _ONE_BY_ONE.search(remedy["title"]):
                wait_healthy(hosts.lab)
            before = node
        has_waited = line.startswith("symphony-doctor run")
        hosts.edit = editor.at_step(line, heading, remedy)
        credentials = _credentials(hosts.lab, f"{heading} {remedy['title']}", line)
        ran = _run(hosts, line, node, credentials)
        done.ran.append(ran)
        if ran.status != 0 and (changes(line) or line.startswith(_BACKUPS) or ran.status == 127):
            done.problem = f"`{line}` ended with {ran.status}: {ran.output.strip()[-300:]}"
            return done
    return done


def lines(remedy: dict[str, Any]) -> Iterator[tuple[str | None, str, str]]:
    """Yield the command lines with node and heading; of alternatives the first, as on a host with systemd."""
    for step in remedy["steps"]:
        alternative = False
        heading = ""
        for line in step["commands"]:
            if line.startswith(("# First save", "# Needs nats", "# Paste ")):
                continue
            if line.startswith("#") and not line.startswith(("# No command", EDITS)):
                alternative = line.startswith("# or ")
                heading = line
            elif not alternative:
                yield step["node"], line, heading


def wait_healthy(lab: Lab, within: float = _HEALTHY_WITHIN) -> str:
    """Wait until every server is healthy and every replica current; return what is not after that time."""
    try:
        # their views of other accounts take longer to fill, and hold no data of their own
        asyncio.run(sample_data.wait_current(lab, within=within))
    except (LabError, nats.errors.Error, OSError) as error:
        return str(error)[:300]
    return ""


def _run(hosts: Hosts, line: str, node: str | None, credentials: Path) -> Ran:
    if line.startswith(_FIX):
        # to the doctor, all emulated hosts are one machine
        names = hosts.everyone if " --restart " in line else ()
        services = "".join(f" --service '{name}=env HOST={name} systemctl {{action}} symphony'" for name in names)
        return hosts.run(f"{line} --yes{services}", node, credentials)
    deadline = time.monotonic() + _RETRIED_FOR
    while True:
        ran = hosts.run(line, node, credentials)
        if (
            ran.status == 0
            or "nats " not in line
            or not (changes(line) or line.startswith(_BACKUPS))
            or time.monotonic() > deadline
        ):
            return ran


def _credentials(lab: Lab, title: str, line: str) -> Path:
    """Choose the credentials that the title names; without any, an operator's context is that of the system account."""
    named = _ACCOUNT.search(title)
    if named is None or "$SYS" in line or shlex.split(line, comments=True)[:2] == ["nats", "server"]:
        return lab.system_credentials
    word = named[1].strip("(),;:.")
    keys = {each.key: each.name for each in (lab.keys.identity.symphony, *lab.keys.users)}
    return lab.credentials_of(keys.get(word, word))
