"""Makes a bundle: gather, judge, render, mask, search for secrets, write."""

from __future__ import annotations

import asyncio
import json
import os
import re
import socket
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor import __version__
from symphony_doctor.bundles.answers import Answers
from symphony_doctor.bundles.collection import COLLECTION, Collection, trusted_program
from symphony_doctor.bundles.files import BundleFile, BundleText
from symphony_doctor.bundles.key import bundle_key, key_name
from symphony_doctor.bundles.manifest import (
    KIND,
    REPORT,
    REPORT_HTML,
    REPORT_TEXT,
    SCHEMA,
    SNAPSHOT,
    Manifest,
    Omitted,
    is_safe_name,
    to_json,
)
from symphony_doctor.bundles.mask_report import mask_report
from symphony_doctor.bundles.readable_files import node_folders, readable_files, server_folders
from symphony_doctor.bundles.write import clean, complete, fit, pack
from symphony_doctor.changes.journal import default_directory
from symphony_doctor.console.invocation import remember
from symphony_doctor.console.output import os_error_message, replace_file
from symphony_doctor.engine.diagnose import coverage, diagnose
from symphony_doctor.engine.summarise import summarise
from symphony_doctor.errors import InputError
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.judging import Judging
from symphony_doctor.model.log import Log
from symphony_doctor.model.offers import for_another_machine, launcher
from symphony_doctor.model.report import Report
from symphony_doctor.reports import FORMATS
from symphony_doctor.reports._summary import lacking_lines
from symphony_doctor.reports._words import listing
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.bundle import Origin
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem, LogFiles, UnreachedError
from symphony_doctor.sources.files.reading import read_text, text_of
from symphony_doctor.sources.logs.parts import tail_of
from symphony_doctor.sources.nats.credentials import by_account
from symphony_doctor.sources.nats.profiles import Profiles
from symphony_doctor.sources.node.directory import CONFIG_LIMIT, NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts, node_hosts
from symphony_doctor.sources.observation import Snapshot
from symphony_doctor.sources.remote.host import is_remote
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.bundle_offers import surroundings_at, with_commands_at_origin
from symphony_doctor.workflows.check_selection import load_checks, not_loaded
from symphony_doctor.workflows.diagnose import options_of
from symphony_doctor.workflows.gather import cluster_of, gather
from symphony_doctor.workflows.next_command import credentials_command

if TYPE_CHECKING:
    from symphony_doctor.bundles.pseudonyms import Pseudonyms


def render_reports(
    cluster: Cluster, origin: Origin, judging: Judging, secrets: Secrets
) -> tuple[Report, BundleFile, BundleFile]:
    """Return the report on a cluster by all checks, and that report as `run` writes it: as JSON and as text."""
    loaded = load_checks(None, judging)
    # mutes are for who sees them every day: support is told of everything
    published = replace(judging, mutes=())
    # the path of the program and the options of this call can name the user and the hosts
    with for_another_machine():
        surroundings = surroundings_at([origin])
        report = diagnose(
            loaded.checks, cluster, problems=not_loaded(loaded), judging=published, surroundings=surroundings
        )
        report = with_commands_at_origin(report, cluster, [origin], published)
    report, _ = secrets.clean_value(report)
    return report, _report_file(REPORT, "json", report), _report_file(REPORT_TEXT, "terminal", report, verbosity=2)


def _report_file(name: str, format_: str, report: Report, verbosity: int = 0) -> BundleFile:
    with for_another_machine():
        document = FORMATS[format_](summarise(report, format_), verbosity=verbosity)
    return BundleFile(name, document.encode("utf-8", "backslashreplace"))


def readable_texts(
    cluster: Cluster,
    answers: Answers,
    logs: Mapping[Log, LogFiles],
    since: float | None,
    secrets: Secrets,
    shown: Cluster,
    names: Pseudonyms | None = None,
) -> Iterator[BundleFile]:
    """Yield what people want to read, what helps most first.

    ``shown`` is the cluster as the bundle shows it: under pseudonyms, if it has ``names``. Secrets are masked,
    and JSON stays JSON. Of logs there are lines since a time, in Unix seconds; ``logs`` tells where those of nodes are.
    """
    folders = node_folders(shown)
    for each in readable_files(shown, folders):
        yield _file(each, secrets.redact(each.text), secrets.redact(each.origin))
    by_name = {name: folders.get(names.name(name) if names else name, "other") for name in node_folders(cluster)}
    for each in _log_tails(cluster, by_name, logs, since):
        text = secrets.redact(each.text)
        origin = secrets.redact(each.origin)
        yield _file(each, names.text(text) if names else text, names.name(origin) if names else origin)
    for each in answers.files(server_folders(shown, folders)):
        text = secrets.redact_json(each.text)
        yield _file(each, names.document(text) if names else text, secrets.redact(each.origin))


def _file(text: BundleText, content: str, origin: str) -> BundleFile:
    return BundleFile(text.name, content.encode("utf-8", "backslashreplace"), origin)


def _log_tails(
    cluster: Cluster, folders: dict[str, str], logs: Mapping[Log, LogFiles], since: float | None
) -> Iterator[BundleText]:
    """Yield the end of each log that was read, once where it is of several nodes."""
    done: set[tuple[int, str]] = set()
    for node in cluster.nodes:
        number = 0
        for log in node.log.value if isinstance(node.log, Seen) else ():
            files = logs.get(log, LOCAL)
            text = None if (id(files), log.path) in done else tail_of(Path(log.path), since, files)
            done.add((id(files), log.path))
            if text is not None:
                number += 1
                name = "log-tail.txt" if number == 1 else f"log-tail-{number}.txt"
                yield BundleText(f"nodes/{folders[node.name]}/{name}", text, log.path)


async def configurations(request: Request, hosts: NodeHosts) -> list[str]:
    """Return the texts of symphony.config of the directories asked for, as far as they can be read."""
    deadline = Deadline.after(request.seconds)
    every = await asyncio.gather(*(_configuration(each, hosts.files(each), deadline) for each in request.directories))
    return [text for text in every if text is not None]


async def _configuration(node: NodeDirectory, files: FileSystem, deadline: Deadline) -> str | None:
    try:
        found = await files.settle(lambda: files.read_file(node.symphony_config, CONFIG_LIMIT), deadline)
    except (TimeoutError, UnreachedError):
        return None  # what it is missed for is said where the evidence is
    return found.value.decode("utf-8", "replace") if isinstance(found, Seen) else None


def register(request: Request, secrets: Secrets) -> None:
    """Make the secrets of the credentials that were given known to the search before the bundle is written."""
    for each in filter(None, (request.credentials, *request.further_credentials)):
        for secret in (each.password, each.token):
            secrets.fingerprint(secret or "")
        for path in filter(None, (each.creds_file, each.nkey_file)):
            text = text_of(read_text(path, CONFIG_LIMIT))
            for span in secret_values.find(text):
                secrets.fingerprint(text[span.start : span.end])


def collection_of(request: Request, cluster: Cluster) -> Collection:
    """Return how a command on this machine reaches the same cluster, with the rights that a repair needs."""
    options = options_of(request, cluster)
    called = launcher()
    installed = [node for node in cluster.nodes if isinstance(node.instance, Seen)]
    has_local_service = any(not is_remote(node.directory or "") for node in installed)
    if "--sudo" in options:
        program = called.with_sudo_option
    elif has_local_service:
        program = called.as_root
    else:
        program = called.as_now
    has_relative_path = any(not node.directory.is_absolute() for node in request.directories)
    return Collection(
        program=trusted_program(program),
        options=options,
        working_directory=str(Path.cwd()) if has_relative_path else "",
        places=tuple(node.place for node in request.directories),
        controlled=tuple(node.place for node in request.directories if node.service),
        accounts=tuple(by_account(filter(None, (request.credentials, *request.further_credentials)))),
    )


def remote_names(request: Request) -> Iterator[str]:
    """Yield the names of hosts and users behind SSH."""
    for host in (each.host for each in request.directories):
        if host is not None:
            yield from filter(None, (host.host, host.user))


def file_name(host: str, made_at: float) -> str:
    """Return what a bundle is called if nothing else is said."""
    name = re.sub(r"[^A-Za-z0-9.-]+", "-", host).strip(".-") or "node"
    return f"symphony-bundle-{name}-{datetime.fromtimestamp(made_at, UTC):%Y%m%dT%H%M%SZ}.tar.gz"


def write_bundle(path: Path, manifest: Manifest, files: Iterable[BundleFile], secrets: Secrets) -> Manifest:
    """Write files that ``clean`` gave, for their owner alone; return the manifest as written. Raises ``InputError``."""
    manifest, every = complete(manifest, files, secrets)
    try:
        with replace_file(path) as file:
            pack(file, every, manifest.made_at)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        raise InputError(f"--output: {path}: {os_error_message(error)}") from None
    return manifest


def write_names(bundle: Path, mapping: Mapping[str, str], environment: Mapping[str, str]) -> Path:
    """Write what each name became in a bundle to this user's own directory; return where. Raises ``InputError``."""
    path = default_directory(environment) / "names" / f"{bundle.name}.json"
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with replace_file(path) as file:
            file.write(json.dumps({other: name for name, other in sorted(mapping.items())}, indent=1).encode())
    except OSError as error:
        raise InputError(f"{path}: cannot write the map of names: {os_error_message(error)}") from None
    return path


# The parts that can be left out of a bundle.
LOGS = "logs"
ANSWERS = "answers"


class BundleOptions(Struct, frozen=True):
    """Options of a bundle: size limit in bytes, excluded parts, start time of logs (Unix seconds).

    With ``anonymize`` people, companies, hosts, domains and addresses get pseudonyms.
    """

    limit: int
    left_out: frozenset[str] = frozenset()
    since: float | None = None
    anonymize: bool = False
    profiles: bool = False


class WrittenBundle(Struct, frozen=True):
    """A bundle that was written, what it says of itself, and where the map of its names is, if it has one.

    ``lacking`` says what could not be collected, and why.
    """

    path: Path
    manifest: Manifest
    names: Path | None
    lacking: tuple[str, ...] = ()


async def make_bundle(request: Request, output: Path | None, options: BundleOptions) -> WrittenBundle:
    """Write a bundle. Raises ``InputError`` where it cannot be written.

    A secret that is still in a file is masked there; a file in which that cannot be is left out.
    """
    logs = dict[Log, LogFiles]()
    # the labels in a profile name accounts and streams, in a form that gets no pseudonyms
    profiles = None if options.anonymize else Profiles(options.profiles)
    async with node_hosts(request.directories, request.environment) as hosts:
        key = bundle_key(await configurations(request, hosts))
        secrets = remember(Secrets(key))
        answers = Answers(secrets.fingerprint)
        register(request, secrets)
        asking = replace(
            request,
            keep_log=logs.__setitem__,
            record=None if ANSWERS in options.left_out else answers,
            read_logs=LOGS not in options.left_out,
            logs_since=options.since,
            profiles=profiles,
        )
        with for_another_machine():
            snapshot = await gather(asking, secrets, hosts, before_retry=answers.clear)
    host = socket.gethostname()
    names: Pseudonyms | None = None
    if options.anonymize:
        from symphony_doctor.bundles.pseudonyms import Pseudonyms

        names = Pseudonyms(key, snapshot, host, *remote_names(request))
    show = names.name if names is not None else str
    published = names.of(snapshot) if names is not None else snapshot
    cluster = cluster_of(snapshot)
    shown = cluster_of(published) if names is not None else cluster
    collection = collection_of(request, cluster)
    collection = collection.renamed(show) if names is not None else collection
    report, as_json, as_text = render_reports(shown, Origin(Path(), show(host), collection), request.judging, secrets)
    # before the reports are searched: logs can contain secrets that were unknown so far
    texts = [*readable_texts(cluster, answers, logs, options.since, secrets, shown, names)]
    texts += _profile_files(profiles, cluster)
    # the collection comes first, so that it can be read without unpacking the evidence
    evidence = [
        BundleFile(COLLECTION, to_json(Collection, collection)),
        BundleFile(SNAPSHOT, to_json(Snapshot, published)),
    ]
    needed, omitted_snapshot = clean(evidence, secrets)
    texts, omitted_texts = clean(texts, secrets)
    findings, omitted_findings = clean([as_json], secrets)
    pages, omitted_pages = clean([as_text, _report_file(REPORT_HTML, "html", report)], secrets)
    needed = [*needed, *findings]
    wanted = [*pages, *texts]
    needed.append(
        mask_report((*needed, *wanted), lambda mark: str(secrets.kind_of(mark) or "secret of a different run"))
    )
    unmaskable = (*omitted_snapshot, *omitted_findings, *omitted_pages, *omitted_texts)
    files, too_large = fit(needed, wanted, options.limit)
    manifest = Manifest(
        kind=KIND,
        schema=SCHEMA,
        doctor_version=__version__,
        made_at=snapshot.observed_at,
        host=show(host),
        fingerprints=key_name(key),
        nodes=tuple(node.name for node in shown.nodes),
        files=(),
        left_out=(*too_large, *unmaskable, *_unasked(options, answers)),
        directories=tuple(show(each.identity) for each in request.directories),
    )
    path = output if output is not None else Path(file_name(show(host), snapshot.observed_at))
    written = write_bundle(path, manifest, files, secrets)
    mapped = write_names(path, names.mapping, os.environ) if names is not None else None
    lacking = (
        *lacking_lines(coverage(cluster), cluster.unseen),
        *_not_collected(cluster, request),
        *_missing_profiles(profiles, cluster),
    )
    return WrittenBundle(path, written, mapped, tuple(map(secrets.redact, lacking)))


def _profile_files(profiles: Profiles | None, cluster: Cluster) -> Iterator[BundleFile]:
    folders = _folders_by_server(cluster)
    for (server_id, name), found in sorted(profiles.found.items()) if profiles else ():
        if isinstance(found, Seen) and is_safe_name(path := f"profiles/{folders.get(server_id, server_id)}/{name}"):
            yield BundleFile(path, found.value, f"PROFILEZ of {server_id[:8]}")


def _missing_profiles(profiles: Profiles | None, cluster: Cluster) -> Iterator[str]:
    if profiles is None:
        return
    folders = _folders_by_server(cluster)
    for (server_id, name), found in sorted(profiles.found.items()):
        if isinstance(found, Missing):
            yield f"Missing: {name} of {folders.get(server_id, server_id)}: {found.why}"
    asked = {folders.get(server_id) for server_id, _ in profiles.found}
    if profiles.is_asked and (left := [name for name, folder in node_folders(cluster).items() if folder not in asked]):
        yield f"Missing: the profiles of {listing(left)}, which only a running server gives to the system account"


def _folders_by_server(cluster: Cluster) -> dict[str, str]:
    """Return the folder of each server by its id. A stalled one has only greeted."""
    folders = node_folders(cluster)
    greeted = {
        each.greeting.value.server_id: folders[each.name] for each in cluster.nodes if isinstance(each.greeting, Seen)
    }
    return greeted | server_folders(cluster, folders)


def _not_collected(cluster: Cluster, request: Request) -> Iterator[str]:
    """Say what was not asked for, and how it gets into a bundle."""
    if not any(node.is_up or isinstance(node.nats_config, Seen) for node in cluster.nodes):
        return
    if unread := [node.name for node in cluster.nodes if node.directory is None]:
        yield f"Missing: the files and logs of {listing(unread)}. Use --ssh, or collect a bundle on each node"
    for node in cluster.nodes:
        if isinstance(node.log, Missing) and node.log.reason is Reason.NO_LOG:
            yield f"Missing: the log of {node.name}: {node.log.why}"
    if any(isinstance(node.server, Missing) and node.server.reason is Reason.NO_CREDENTIALS for node in cluster.nodes):
        making = credentials_command(cluster, request)
        how = f"Run `{shell_line(*making)}` first" if making else "Use --creds FILE"
        yield f"Missing: the state of the servers, which only the system account sees. {how}"


def _unasked(options: BundleOptions, answers: Answers) -> Iterator[Omitted]:
    yield from (Omitted(part, 0, f"--exclude {part}") for part in sorted(options.left_out))
    if answers.dropped:
        yield Omitted(f"{answers.dropped} server responses", 0, "the total is too large")
