"""``symphony-doctor bundle``: make a support bundle, look into one, check one."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from symphony_doctor.cli.options import OUTPUT, parse_size
from symphony_doctor.cli.report_format import warn_of_suffix
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.suggestions import SuggestingGroup
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.cli.time_options import TIME
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.formats.times import read_time
from symphony_doctor.model.command import shell_line
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.prose import print_notice

if TYPE_CHECKING:
    from symphony_doctor.sources.bundle import Bundle
    from symphony_doctor.sources.bundles.manifest import Manifest, OmittedFile
    from symphony_doctor.workflows.bundle import WrittenBundle


def creation_notices(bundle: WrittenBundle) -> Iterator[str]:
    """Yield the notices about a new bundle: missing evidence, omitted files, the file of real names, its path."""
    yield from map(printable, bundle.lacking)
    for omitted in bundle.manifest.left_out:
        yield _omission_line(omitted)
    if bundle.names is not None:
        yield f"the real names are in {bundle.names}; do not send this file"
    file_size = bundle.path.stat().st_size
    yield f"Created {bundle.path} ({file_size:,} bytes). Check it with `bundle verify`. Diagnose it with:"


def content_lines(manifest: Manifest) -> Iterator[str]:
    """Yield the listing of a bundle: its origin, its files as a tree, their total size, and the omitted files."""
    created = datetime.fromtimestamp(manifest.made_at, UTC).isoformat(timespec="seconds")
    yield printable(
        f"created {created} on {manifest.host} with symphony-doctor {manifest.doctor_version}, schema {manifest.schema}"
    )
    nodes = ", ".join(manifest.nodes) or "none"
    yield printable(f"nodes: {nodes}")
    yield from _tree_lines(manifest)
    total_size = sum(file.size for file in manifest.files)
    yield f"{total_size:>14,}  total"
    for omitted in manifest.left_out:
        yield printable(_omission_line(omitted))


def _tree_lines(manifest: Manifest) -> Iterator[str]:
    """Yield a line for each folder and file of a bundle, with its size. A file also has its origin, in one column."""
    files = sorted(manifest.files, key=lambda file: file.name.split("/"))
    width = max((len(_indented_name(file.name)) for file in files), default=0)
    listed_folders: set[str] = set()
    for file in files:
        for folder in _parent_folders(file.name):
            if folder not in listed_folders:
                listed_folders.add(folder)
                folder_size = sum(other.size for other in files if other.name.startswith(f"{folder}/"))
                yield printable(f"{folder_size:>14,}  {_indented_name(folder)}/")
        origin = f"  {file.origin}" if file.origin else ""
        yield printable(f"{file.size:>14,}  {_indented_name(file.name):{width}}{origin}").rstrip()


def _parent_folders(file_name: str) -> list[str]:
    """Return the folders that contain a file, outermost first: ``a`` and ``a/b`` for ``a/b/c.txt``."""
    *folders, _ = file_name.split("/")
    return ["/".join(folders[:depth]) for depth in range(1, len(folders) + 1)]


def _indented_name(path: str) -> str:
    """Return the last part of a path, indented by its depth."""
    *folders, name = path.split("/")
    return "  " * len(folders) + name


def _omission_line(omitted: OmittedFile) -> str:
    size = f", {omitted.size:,} bytes" if omitted.size else ""
    return f"not included: {omitted.name}{size} ({omitted.why})"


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
    target: ClusterOptions,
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
    from symphony_doctor.output.terminal.output import check_writable
    from symphony_doctor.workflows.bundle import LOGS, BundleOptions, make_bundle

    request = request_of(target)
    if request.bundles:
        raise UsageError("bundle collect cannot be used with --bundle")
    if LOGS in excluded and (request.logs or since is not None):
        raise UsageError("--exclude logs cannot be used with --log or --since")
    if profiles:
        _check_profiles_allowed(anonymize=anonymize, is_offline=not request.network)
    log_start = _parse_log_start(since)
    options = BundleOptions(parse_size("--max-size", max_size), frozenset(excluded), log_start, anonymize, profiles)
    if output is not None:
        check_writable(output)
    warn_of_suffix(output, "a .tar.gz archive")
    bundle = run_interruptible(make_bundle(request, output, options))
    for line in creation_notices(bundle):
        print_notice(line)
    click.echo(shell_line("symphony-doctor", "run", "--bundle", str(bundle.path)))
    return 0


def _check_profiles_allowed(*, anonymize: bool, is_offline: bool) -> None:
    """Raise ``UsageError`` if another option rules out ``--profiles``."""
    if anonymize or is_offline:
        why = "--anonymize: profiles name accounts and streams" if anonymize else "--offline"
        raise UsageError(f"--profiles cannot be used with {why}")


def _parse_log_start(since: str | None) -> float | None:
    """Return the Unix time that ``--since`` names, if it was given. Raises ``UsageError`` for a time in the future."""
    log_start = read_time(since, time.time()).start if since is not None else None
    if log_start is not None and log_start > time.time():
        raise UsageError(f"--since: {since!r} is in the future. A time without a zone is in UTC")
    return log_start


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
    from symphony_doctor.sources.bundle import read_bundle

    suspects: list[str] = []
    # this raises if the bundle is damaged; the callback adds the possible secrets of each file to ``suspects``
    bundle = read_bundle(file, partial(_search_for_secrets, suspects=suspects))
    # A stream may be called `token=orders`: its name is shown everywhere, and hides nothing. Such names are known only
    # after the first pass, so search again without them.
    if suspects and (harmless_names := _names_like_secrets(bundle)):
        suspects = []
        read_bundle(file, partial(_search_for_secrets, suspects=suspects, ignored_names=harmless_names))
    click.echo(f"{file} is complete: {len(bundle.manifest.files)} files match the manifest")
    for suspect in suspects:
        click.echo(suspect)
    click.echo(f"{len(suspects)} possible secrets found; do not send the bundle" if suspects else "no secrets found")
    return 1 if suspects else 0


def _search_for_secrets(
    file_name: str, content: bytes, *, suspects: list[str], ignored_names: tuple[bytes, ...] = ()
) -> None:
    """Add the line and the kind of each possible secret in a file of a bundle to ``suspects``."""
    from symphony_doctor.formats import pprof
    from symphony_doctor.formats.secrets.detector import detect

    if file_name.endswith(pprof.SUFFIX):
        content = pprof.texts_of(content)
    for name in ignored_names:
        content = content.replace(name, b"")
    suspects.extend(f"{file_name}, line {suspect.line}: {suspect.kind}" for suspect in detect(content))


def _names_like_secrets(bundle: Bundle) -> tuple[bytes, ...]:
    """Return the names of the cluster's objects, such as streams, that the detector takes for secrets."""
    from symphony_doctor.formats.secrets.detector import detect
    from symphony_doctor.sources.name_redaction import names_in

    names = sorted(set(names_in(bundle.snapshot.observations)), key=len, reverse=True)
    one_name_per_line = "\n".join(names).encode()
    suspect_lines = {suspect.line for suspect in detect(one_name_per_line)}
    return tuple(names[line - 1].encode() for line in suspect_lines)
