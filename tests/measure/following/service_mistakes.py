"""Mistakes in how systemd, or a person, starts a node."""

from __future__ import annotations

from functools import partial
from random import Random

from tests.hosts.lab import PROGRAM

from .entries import misspelled
from .hosts import NAME_VARIABLE, Site
from .mistake import UNIT, Instruction, Mistake

_DIRECTIVES = ("User", "WorkingDirectory", "ExecStart", f"Environment={NAME_VARIABLE}")
_ARGUMENTS = ("--port 4223", "--name {peer}", "--cluster_name test", "--store_dir /var/tmp/symphony")


def change_unit(site: Site, random: Random, node: str) -> Mistake:
    """Drop, misspell or copy a directive of a node's unit, or add an argument to its command line."""
    peer = random.choice([name for name in site.machines if name != node])
    text = site.unit_text(node)
    pairs = zip(text.splitlines(), site.unit_text(peer).splitlines(), strict=True)
    line, peer_line = random.choice([pair for pair in pairs if pair[0].startswith(_DIRECTIVES)])
    directive, _, value = line.rpartition("=")
    changes = ["", f"{directive}={misspelled(value, random.random())}"]
    if peer_line != line:
        changes.append(peer_line)
    if directive == "ExecStart":
        changes += [f"{line} {argument.format(peer=peer)}" for argument in _ARGUMENTS]
    changed = random.choice(changes)
    write_unit(site, node, text.replace(line, changed))
    unit = site.unit_of(node)
    patterns = (rf"{unit}\.service|systemctl edit [\w -]*{unit}", directive.rpartition("=")[2])
    instruction = Instruction(f"corrects the unit of {node}", patterns, partial(write_unit, site, node, text))
    words = f"set {changed}" if changed else f"drop {directive}"
    return Mistake((node,), f"in the unit, {words}", rf"\bunit\b|{unit}\.service", instruction=instruction, file=UNIT)


def write_unit(site: Site, node: str, text: str) -> None:
    site[node].write(site.unit_file_of(node), text)
    site[node].sh("systemctl daemon-reload")


def start_by_hand(site: Site, random: Random, node: str) -> Mistake:
    """Stop the service, and start its command in a shell. A restart of the unit then finds its ports taken."""
    user = random.choice(("root", "symphony"))
    configuration, data = site.directories_on_host(node)
    site.systemctl(node, "stop")
    site[node].sh(
        f"cd {data}; GOMAXPROCS=1 {NAME_VARIABLE}={node} setsid --fork "
        f"setpriv --reuid={user} --regid=$(id -g {user}) --clear-groups "
        f"{PROGRAM} -c {configuration}/nats.config >/var/tmp/{node}.out 2>&1"
    )
    return Mistake((node,), f"start the server by hand as {user}", r"by hand|outside|\bunit\b|\.service")
