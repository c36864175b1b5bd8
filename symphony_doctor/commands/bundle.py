"""``symphony-doctor bundle``: make a support bundle, look into one, check one."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from symphony_doctor.cli.options import OUTPUT, size
from symphony_doctor.cli.report_format import warn_of_suffix
from symphony_doctor.cli.request import Target, request_of
from symphony_doctor.cli.suggestions import SuggestingGroup
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.cli.time_options import TIME
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.console.interrupts import run_interruptible
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.formats.times import read_time
from symphony_doctor.model.command import shell_line
from symphony_doctor.terminal.prose import print_notice

if TYPE_CHECKING:
    from symphony_doctor.bundles.manifest import Manifest, Omitted
    from symphony_doctor.workflows.bundle import WrittenBundle


def made_lines(made: WrittenBundle) -> Iterator[str]:
    """Say what could not be had, what is not in the bundle, what must not be sent, and where it was written."""
    yield from map(printable, made.lacking)
    for each in made.manifest.left_out:
        yield _left_out(each)
    if made.names is not None:
        yield f"the real names are in {made.names}; do not send this file"
    yield f"Created {made.path} ({made.path.stat().st_size:,} bytes). Check it with `bundle verify`. Diagnose it with:"


def content_lines(manifest: Manifest) -> Iterator[str]:
    """Show a manifest: who made it, then all files as a tree, each with its size and what it was made of."""
    made = datetime.fromtimestamp(manifest.made_at, UTC).isoformat(timespec="seconds")
    yield printable(
        f"created {made} on {manifest.host} with symphony-doctor {manifest.doctor_version}, schema {manifest.schema}"
    )
    yield printable(f"nodes: {', '.join(manifest.nodes) or 'none'}")
    every = sorted(manifest.files, key=lambda entry: entry.name.split("/"))
    rows = [(2 * each.name.count("/"), each.name.rpartition("/")[2]) for each in every]
    width = max((depth + len(name) for depth, name in rows), default=0)
    folders: set[str] = set()
    for each, (depth, name) in zip(every, rows, strict=True):
        above = each.name.split("/")[:-1]
        for level, folder in enumerate(above):
            path = "/".join(above[: level + 1])
            if path not in folders:
                folders.add(path)
                size = sum(file.size for file in every if file.name.startswith(f"{path}/"))
                yield printable(f"{size:>14,}  {'  ' * level}{folder}/")
        origin = f"  {each.origin}" if each.origin else ""
        yield printable(f"{each.size:>14,}  {' ' * depth}{name:{width - depth}}{origin}").rstrip()
    yield f"{sum(each.size for each in every):>14,}  total"
    for omitted in manifest.left_out:
        yield printable(_left_out(omitted))


def _left_out(each: Omitted) -> str:
    size = f", {each.size:,} bytes" if each.size else ""
    return f"not included: {each.name}{size} ({each.why})"


_FILE = click.argument("file", type=UserPath())


@click.group("bundle", cls=SuggestingGroup)
def command() -> None:
    """Collect the evidence of a cluster for support, without secrets; list or check a bundle.

    \b
    Examples:
      symphony-doctor bundle collect --ssh --sudo
      symphony-doctor bundle verify node1.tar.gz
    """  # noqa: D301 - \b keeps click from joining lines


@command.command("collect")
@evidence_options(samples=2)
@OUTPUT.but(help="File to write.  [default: symphony-bundle-HOST-TIME.tar.gz]")
@click.option("--max-size", default="64M", show_default=True, metavar="SIZE", help="Maximum size of the file.")
@click.option(
    "--exclude",
    "excluded",
    multiple=True,
    type=click.Choice(["logs", "answers"]),
    help="Exclude logs (checks skip them too), or the raw responses of the servers (repeatable).",
)
@click.option(
    "--since", type=TIME, metavar="T", help="Include only log lines since this time (UTC) or age, such as 24h."
)
@click.option("--anonymize", is_flag=True, help="Replace people, companies, hosts and addresses with pseudonyms.")
@click.option(
    "--profiles", is_flag=True, help="Add the goroutine, heap and CPU profiles of each server. Takes 5 s longer."
)
def collect(
    target: Target,
    output: Path | None,
    max_size: str,
    excluded: tuple[str, ...],
    since: str | None,
    anonymize: bool,
    profiles: bool,
) -> int:
    """Collect the same evidence as `run`, and write it with the report to one file.

    If the machines cannot reach each other, create one bundle on each node. Then pass all of them to `run`.

    \b
    Examples:
      symphony-doctor bundle collect --node /opt/symphony --offline
      symphony-doctor bundle collect --node /opt/symphony --creds system.creds --since 24h
      symphony-doctor run --bundle node1.tar.gz --bundle node2.tar.gz --bundle node3.tar.gz
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.console.output import check_writable
    from symphony_doctor.workflows.bundle import LOGS, BundleOptions, make_bundle

    request = request_of(target)
    if request.bundles:
        raise UsageError("bundle collect cannot be used with --bundle")
    if LOGS in excluded and (request.logs or since is not None):
        raise UsageError("--exclude logs cannot be used with --log or --since")
    if profiles and (anonymize or not request.network):
        why = "--anonymize: profiles name accounts and streams" if anonymize else "--offline"
        raise UsageError(f"--profiles cannot be used with {why}")
    start = read_time(since, time.time()).start if since is not None else None
    if start is not None and start > time.time():
        raise UsageError(f"--since: {since!r} is in the future. A time without a zone is in UTC")
    options = BundleOptions(size("--max-size", max_size), frozenset(excluded), start, anonymize, profiles)
    if output is not None:
        check_writable(output)
    warn_of_suffix(output, "a .tar.gz archive")
    made = run_interruptible(make_bundle(request, output, options))
    for line in made_lines(made):
        print_notice(line)
    click.echo(shell_line("symphony-doctor", "run", "--bundle", str(made.path)))
    return 0


@command.command("inspect")
@_FILE
def inspect(file: Path) -> int:
    """List the contents of FILE with sizes and origins, without unpacking it.

    \b
    Example:
      symphony-doctor bundle inspect node1.tar.gz
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.sources.bundle import read_bundle

    click.echo("\n".join(content_lines(read_bundle(file).manifest)))
    return 0


@command.command("verify")
@_FILE
def verify(file: Path) -> int:
    """Check that FILE is complete and contains no secrets. Exit status 1 if it fails.

    The doctor compares every file with the manifest, and the evidence with its schema. The search for secrets is
    stricter than the one that masked them: it reports every value that may be secret.

    \b
    Example:
      symphony-doctor bundle verify node1.tar.gz
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.formats import pprof
    from symphony_doctor.formats.secrets.detector import detect
    from symphony_doctor.sources.bundle import read_bundle
    from symphony_doctor.sources.name_redaction import names_in

    def search(names: tuple[bytes, ...], found: list[str], name: str, content: bytes) -> None:
        content = pprof.texts_of(content) if name.endswith(pprof.SUFFIX) else content
        for each in names:
            content = content.replace(each, b"")
        found.extend(f"{name}, line {each.line}: {each.kind}" for each in detect(content))

    suspects: list[str] = []
    bundle = read_bundle(file, partial(search, (), suspects))
    manifest = bundle.manifest
    if suspects:
        # a stream may be called `token=orders`: its name is shown everywhere, and hides nothing
        given = sorted(set(names_in(bundle.snapshot.observations)), key=len, reverse=True)
        odd = {each.line for each in detect("\n".join(given).encode())}
        if odd:
            suspects = []
            read_bundle(file, partial(search, tuple(given[line - 1].encode() for line in odd), suspects))
    click.echo(f"{file} is complete: {len(manifest.files)} files match the manifest")
    for each in suspects:
        click.echo(each)
    click.echo(f"{len(suspects)} possible secrets found; do not send the bundle" if suspects else "no secrets found")
    return 1 if suspects else 0
