"""The options that say what to look at, in the order of ``--help``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import click

from symphony_doctor.cli.completion import complete_directory, complete_file
from symphony_doctor.cli.inventory import OPTIONS as INVENTORY
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.patterns import lazy_pattern

_DURATION = lazy_pattern(r"([0-9]+(?:\.[0-9]+)?)(ms|s|m|h|d)?")
_SIZE = lazy_pattern(r"(\d{1,12})\s*([kmg]?)(?:i?b)?")
_BYTES = {"": 1, "k": 1024, "m": 1024**2, "g": 1024**3}
_SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0, None: 1.0}


class _Duration(click.ParamType[float]):
    name = "duration"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float | int):
            return float(value)
        match = _DURATION.fullmatch(str(value))
        if match is None or float(match[1]) <= 0:
            self.fail(
                f"{value!r} is not a valid duration. Expected a number of seconds or, for example, 500ms, 30s or 5m",
                param,
                ctx,
            )
        return float(match[1]) * _SECONDS[match[2]]


DURATION = _Duration()


def codes(options: tuple[str, ...]) -> list[str]:
    """Split the values of ``--select`` and ``--ignore`` at their commas."""
    found = [code.strip() for option in options for code in option.split(",") if code.strip()]
    if options and not found:
        raise UsageError("--select or --ignore is empty; check for an unset shell variable")
    return found


def size(option: str, text: str) -> int:
    """Return the bytes that an option asks for; raise ``UsageError``."""
    found = _SIZE.fullmatch(text.strip().lower())
    if found is None or not int(found[1]):
        raise UsageError(f"{option}: {text!r} is not a valid size. Expected a number of bytes or, for example, 20M")
    return int(found[1]) * _BYTES[found[2]]


F = TypeVar("F", bound=Callable[..., Any])

OPTIONS = (
    click.option(
        "--node",
        "nodes",
        multiple=True,
        metavar="[NAME=]DIR",
        shell_complete=complete_directory,
        help="Symphony directory of a node: local, ssh://[USER@]HOST[:PORT]/DIR, docker://CONTAINER/DIR or "
        "k8s://NAMESPACE/POD[:CONTAINER]/DIR (repeatable).",
    ),
    click.option(
        "--ssh",
        is_flag=False,
        flag_value="",
        metavar="[USER]",
        help="Read the other nodes, too: through SSH, at the hosts that the routes name.",
    ),
    click.option("--sudo", is_flag=True, help="Read nodes through SSH with passwordless sudo."),
    click.option(
        "--local", is_flag=True, help="Find nodes on this machine: systemd units, processes, common directories."
    ),
    click.option(
        "--docker",
        is_flag=False,
        flag_value="",
        metavar="[PROJECT]",
        help="Find nodes of the Compose project here, or of PROJECT (name or file).",
    ),
    click.option(
        "--kubernetes",
        is_flag=False,
        flag_value="",
        metavar="[NAMESPACE]",
        help="Find nodes in the pods of the current kubectl context, or of NAMESPACE.",
    ),
    click.option(
        "--debug-pods",
        is_flag=False,
        flag_value="",
        metavar="[IMAGE]",
        help="Read the volumes of pods that do not run or have no shell, through temporary pods.",
    ),
    *INVENTORY,
    click.option(
        "-s", "--server", "servers", multiple=True, metavar="URL[,URL]", help="Client addresses of NATS servers."
    ),
    click.option(
        "--url",
        "urls",
        multiple=True,
        metavar="URL",
        help="Public address of the cluster: https://HOST, wss://HOST/PATH or nats://HOST:PORT (repeatable).",
    ),
    click.option(
        "--creds",
        multiple=True,
        metavar="FILE",
        type=UserPath(readable=False),
        help="Credentials file, best of the system account (repeatable).",
    ),
    click.option("--no-seeds", is_flag=True, help="Do not make users from the seeds in symphony.config."),
    click.option("--nkey", metavar="FILE", type=UserPath(), help="File with the nkey seed of a user."),
    click.option("--context", metavar="NAME", help="Context of the nats command line."),
    click.option("--tlsca", metavar="FILE", type=UserPath(), help="CA certificate file."),
    click.option("--tlscert", metavar="FILE", type=UserPath(), help="Client certificate file."),
    click.option("--tlskey", metavar="FILE", type=UserPath(), help="Key file for --tlscert."),
    click.option(
        "--load-balancer",
        "load_balancers",
        multiple=True,
        metavar="FILE",
        type=UserPath(),
        help="Configuration of nginx, HAProxy, Caddy or Traefik, or a Compose file with Traefik labels (repeatable).",
    ),
    click.option(
        "--log",
        "logs",
        multiple=True,
        metavar="[NAME=]FILE",
        shell_complete=complete_file,
        help="A log of one node or several: of nats-server, journalctl, docker, kubectl, stern, syslog (repeatable).",
    ),
    click.option(
        "--bundle",
        "bundles",
        multiple=True,
        metavar="FILE",
        type=UserPath(),
        help="Support bundle from `bundle collect` (repeatable, one for each node).",
    ),
    click.option(
        "--offline", is_flag=True, help="Do not use the network, except to read nodes on other hosts and in containers."
    ),
    click.option("--timeout", type=DURATION, default=5.0, metavar="S", help="Timeout for each node.  [default: 5s]"),
    click.option("--gentle", is_flag=True, help="Pause between requests to spare a busy cluster. Takes longer."),
)


def samples_option(default: int) -> Callable[[F], F]:
    """Return the options of asking more than once."""

    def add(function: F) -> F:
        between = click.option(
            "--interval", type=DURATION, default=5.0, metavar="S", help="Time between two samples.  [default: 5s]"
        )
        how_often = click.option(
            "--samples",
            type=click.IntRange(1, 20),
            default=default,
            show_default=True,
            metavar="N",
            help="Query the servers N times, to see whether replicas catch up or fall behind.",
        )
        return how_often(between(function))

    return add
