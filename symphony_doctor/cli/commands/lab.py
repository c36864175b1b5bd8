"""``symphony-doctor lab``: a real cluster on this machine, to break and to try things on."""

from __future__ import annotations

import asyncio
import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from symphony_doctor.cli.completion import complete_faults, complete_lab_nodes
from symphony_doctor.cli.suggestions import SuggestingGroup
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.common.errors import UsageError
from symphony_doctor.lab.errors import LabError
from symphony_doctor.model.command import doctor_command, shell_line

DEFAULT = Path("symphony-lab")

DIRECTORY = click.option(
    "--dir",
    "directory",
    type=UserPath(),
    default=DEFAULT,
    show_default=True,
    help="Directory of the lab.",
)


@click.group("lab", cls=SuggestingGroup)
def command() -> None:
    """Start, break and stop a test cluster on this machine.

    \b
    Example:
      symphony-doctor lab break absent-replica --dir /tmp/lab
    """  # noqa: D301 - \b keeps click from joining lines


@command.command("up")
@DIRECTORY
@click.option("--nodes", type=click.IntRange(1, 5), default=3, show_default=True, help="Number of nodes.")
@click.option("--users", type=click.IntRange(0, 8), default=3, show_default=True, help="Number of user accounts.")
@click.option("--tls", is_flag=True, help="Use TLS on the client and route ports, with new certificates.")
def up(directory: Path, nodes: int, users: int, tls: bool) -> None:
    """Start a cluster with sample data and leave it running.

    \b
    Example:
      symphony-doctor lab up --dir /tmp/lab
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.lab.cluster import Lab

    had_no_files = _is_empty_or_missing(directory)
    try:
        lab = asyncio.run(Lab.create(directory, nodes=nodes, user_accounts=users, detached=True, tls=tls))
    except BaseException:
        if had_no_files:
            # what was written so far would be in the way of the next attempt
            shutil.rmtree(directory, ignore_errors=True)
        raise
    click.echo(f"{nodes} nodes are up in {lab.root}", err=True)
    node_options: list[str] = []
    for node in lab.nodes:
        node_options += ("--node", str(node.directory))
    ca_option = ("--tlsca", str(lab.authority)) if lab.authority is not None else ()
    credentials = str(lab.system_credentials)
    click.echo(shell_line("symphony-doctor", "run", *node_options, "--creds", credentials, *ca_option))
    click.echo(shell_line("symphony-doctor", "lab", "break", "FAULT", "--dir", str(lab.root)))
    click.echo(shell_line("symphony-doctor", "lab", "down", "--dir", str(lab.root)))


def _is_empty_or_missing(directory: Path) -> bool:
    try:
        return not any(directory.iterdir())
    except FileNotFoundError:
        return True
    except OSError:
        return False


@command.command("break")
@click.argument("fault", required=False, shell_complete=complete_faults)
@DIRECTORY
@click.option("--node", shell_complete=complete_lab_nodes, help="Node to break, if the fault affects one node.")
def break_(fault: str | None, directory: Path, node: str | None) -> None:
    """Cause FAULT on the running cluster. Without FAULT, list all faults.

    \b
    Example:
      symphony-doctor lab break absent-replica --dir /tmp/lab
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.lab.cluster import Lab
    from symphony_doctor.lab.faults import FAULTS

    if fault is None:
        width = max(len(name) for name in FAULTS)
        for name, definition in FAULTS.items():
            click.echo(f"{name:{width}}  {definition.description}")
        return
    if fault not in FAULTS:
        import difflib

        similar = difflib.get_close_matches(fault, FAULTS, 1)
        hint = f"did you mean {similar[0]}?" if similar else f"{doctor_command('lab break')} lists all faults"
        raise UsageError(f"unknown fault {fault!r}; {hint}")
    broken = asyncio.run(Lab.open(directory).break_(fault, node))
    click.echo(broken.text)


@contextmanager
def _lab_lock(directory: Path) -> Iterator[None]:
    """Wait until no other process starts or stops a node of the lab, as a service manager does."""
    try:
        handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        raise LabError(f"no lab in {directory}") from None
    try:
        fcntl.flock(handle, fcntl.LOCK_EX)
        yield
    finally:
        os.close(handle)


@command.command("start")
@click.argument("node", shell_complete=complete_lab_nodes)
@DIRECTORY
def start(node: str, directory: Path) -> None:
    """Start NODE, by name or directory. A new directory in the lab is added to it.

    \b
    Example:
      symphony-doctor lab start node2 --dir /tmp/lab
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.lab.cluster import Lab

    with _lab_lock(directory):
        asyncio.run(Lab.open(directory).start_directory(Path(node).name))


@command.command("stop")
@click.argument("node", shell_complete=complete_lab_nodes)
@DIRECTORY
def stop(node: str, directory: Path) -> None:
    """Stop NODE. The others continue to run.

    \b
    Example:
      symphony-doctor lab stop node2 --dir /tmp/lab
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.lab.cluster import Lab

    with _lab_lock(directory):
        lab = Lab.open(directory)
        # NODE can be a name or the node's directory; one that is not a node of the lab is ignored
        name = Path(node).name
        if any(member.address.name == name for member in lab.state.nodes):
            asyncio.run(lab.stop_node(name))


@command.command("down")
@DIRECTORY
@click.option("--keep", is_flag=True, help="Do not remove the directory.")
def down(directory: Path, keep: bool) -> None:
    """Stop all processes of the lab, and remove its directory.

    \b
    Example:
      symphony-doctor lab down --dir /tmp/lab
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.lab.cluster import Lab

    lab = Lab.open(directory)
    asyncio.run(lab.stop())
    if not keep:
        shutil.rmtree(lab.root, ignore_errors=True)
        # errors were ignored so that as much as possible is removed; a mount point is one cause of a remainder
        if lab.root.exists():
            mount_point = next((path for path in lab.root.rglob("*") if path.is_mount()), None)
            advice = f"Unmount {mount_point}, then run" if mount_point else "Run"
            removal = shell_line("rm", "-r", str(lab.root))
            raise LabError(f"the lab was stopped, but not all of its files can be removed. {advice} {removal}")
    click.echo(f"stopped the lab in {lab.root}", err=True)
