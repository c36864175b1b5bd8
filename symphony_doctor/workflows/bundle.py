"""Makes a bundle: gather, judge, render, mask, search for secrets, write."""

from __future__ import annotations

import asyncio
import json
import os
import re
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor import __version__
from symphony_doctor.changes.session.journal import default_directory
from symphony_doctor.common.errors import InputError
from symphony_doctor.diagnosis.engine.diagnose import coverage, diagnose
from symphony_doctor.diagnosis.engine.summarise import summarise
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.judging import Judging
from symphony_doctor.model.log import Log
from symphony_doctor.model.offers import for_another_machine, launcher, node_options
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports import FORMATS
from symphony_doctor.output.reports._summary import missing_evidence_lines
from symphony_doctor.output.reports._words import listing
from symphony_doctor.output.terminal.invocation import remember
from symphony_doctor.output.terminal.output import os_error_message, replace_file
from symphony_doctor.sources.bundle import BundleOrigin
from symphony_doctor.sources.bundles.answers import Answers
from symphony_doctor.sources.bundles.collection import COLLECTION, Collection, trusted_program
from symphony_doctor.sources.bundles.files import BundleFile, BundleText
from symphony_doctor.sources.bundles.key import bundle_key, key_name
from symphony_doctor.sources.bundles.manifest import (
    KIND,
    REPORT,
    REPORT_HTML,
    REPORT_TEXT,
    SCHEMA,
    SNAPSHOT,
    Manifest,
    OmittedFile,
    is_safe_name,
    to_json,
)
from symphony_doctor.sources.bundles.mask_report import mask_report
from symphony_doctor.sources.bundles.readable_files import node_folders, readable_files, server_folders
from symphony_doctor.sources.bundles.write import clean, complete, fit, pack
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
    from symphony_doctor.sources.bundles.pseudonyms import Pseudonyms


class _Collected(Struct, frozen=True, kw_only=True):
    """All that was read for a bundle, under its real names."""

    snapshot: Snapshot
    key: bytes
    """the key of fingerprints and pseudonyms"""
    secrets: Secrets
    answers: Answers
    """the raw responses of the servers"""
    logs: Mapping[Log, LogFiles]
    """the files from which each log was read"""
    tails: Mapping[Log, str | None]
    """the end of each of these logs, unmasked"""
    profiles: Profiles | None


class _Reports(Struct, frozen=True):
    """The report of a bundle, and its files as `run` writes them."""

    report: Report
    as_json: BundleFile
    as_text: BundleFile


def render_reports(cluster: Cluster, origin: BundleOrigin, judging: Judging, secrets: Secrets) -> _Reports:
    """Return the report on a cluster by all checks, and that report as `run` writes it: as JSON and as text.

    Its commands are for the ``origin``, the machine that collects the bundle. ``judging`` has the checks' settings.
    """
    loaded = load_checks(None, judging)
    # mutes serve the operator's daily reports; support needs all findings
    without_mutes = replace(judging, mutes=())
    # the path of the program and the options of this call can name the user and the hosts
    with for_another_machine():
        surroundings = surroundings_at([origin])
        report = diagnose(
            loaded.checks, cluster, problems=not_loaded(loaded), judging=without_mutes, surroundings=surroundings
        )
        report = with_commands_at_origin(report, cluster, [origin], without_mutes)
    report, _ = secrets.clean_value(report)
    return _Reports(
        report=report,
        as_json=_report_file(REPORT, "json", report),
        as_text=_report_file(REPORT_TEXT, "terminal", report, verbosity=2),
    )


def _report_file(name: str, format_: str, report: Report, verbosity: int = 0) -> BundleFile:
    """Render a report as a file of the bundle, with commands that do not depend on this machine."""
    with for_another_machine():
        document = FORMATS[format_](summarise(report, format_), verbosity=verbosity)
    return BundleFile(name, document.encode("utf-8", "backslashreplace"))


def readable_texts(
    collected: _Collected, cluster: Cluster, shown: Cluster, since: float | None, pseudonyms: Pseudonyms | None
) -> Iterator[BundleFile]:
    """Yield the files for people to read, the most useful first: those of nodes, the ends of logs, server responses.

    ``shown`` is the cluster as the bundle shows it: with the ``pseudonyms``, if any. Secrets are masked, and JSON stays
    valid. Logs begin at ``since``, in Unix seconds.
    """
    secrets = collected.secrets
    folders = node_folders(shown)
    for file in readable_files(shown, folders):
        yield _encoded_file(file.name, secrets.redact(file.text), secrets.redact(file.origin))

    folders_by_real_name = {}
    for name in node_folders(cluster):
        shown_name = pseudonyms.name(name) if pseudonyms else name
        folders_by_real_name[name] = folders.get(shown_name, "other")
    for tail in _log_tails(cluster, folders_by_real_name, collected, since):
        text = secrets.redact(tail.text)
        origin = secrets.redact(tail.origin)
        if pseudonyms:
            text = pseudonyms.text(text)
            origin = pseudonyms.name(origin)
        yield _encoded_file(tail.name, text, origin)

    for response in collected.answers.files(server_folders(shown, folders)):
        text = secrets.redact_json(response.text)
        if pseudonyms:
            text = pseudonyms.document(text)
        yield _encoded_file(response.name, text, secrets.redact(response.origin))


def _encoded_file(name: str, text: str, origin: str) -> BundleFile:
    return BundleFile(name, text.encode("utf-8", "backslashreplace"), origin)


def _log_tails(
    cluster: Cluster, folder_by_node: dict[str, str], collected: _Collected, since: float | None
) -> Iterator[BundleText]:
    """Yield the end of each log that was read. A log that several nodes share appears once.

    The tails begin at ``since``, in Unix seconds.
    """
    seen_logs: set[tuple[int, str]] = set()
    for node in cluster.nodes:
        if not isinstance(node.log, Seen):
            continue
        number = 0
        for log in node.log.value:
            files = collected.logs.get(log, LOCAL)
            identity = (id(files), log.path)
            if identity in seen_logs:
                continue  # another node has the same log
            seen_logs.add(identity)
            text = collected.tails[log] if log in collected.tails else tail_of(Path(log.path), since)
            if text is None:
                continue  # it cannot be read
            number += 1
            name = "log-tail.txt" if number == 1 else f"log-tail-{number}.txt"
            yield BundleText(f"nodes/{folder_by_node[node.name]}/{name}", text, log.path)


async def _read_symphony_configs(request: Request, hosts: NodeHosts) -> list[str]:
    """Return the text of each symphony.config that can be read in the requested directories."""
    deadline = Deadline.after(request.seconds)
    reads = [_read_symphony_config(node, hosts.files(node), deadline) for node in request.directories]
    texts = await asyncio.gather(*reads)
    return [text for text in texts if text is not None]


async def _read_symphony_config(node: NodeDirectory, files: FileSystem, deadline: Deadline) -> str | None:
    """Return the text of a node's symphony.config; ``None`` if it cannot be read in time."""
    try:
        content = await files.settle(lambda: files.read_file(node.symphony_config, CONFIG_LIMIT), deadline)
    except (TimeoutError, UnreachedError):
        return None  # the snapshot reports why the file is missing
    return content.value.decode("utf-8", "replace") if isinstance(content, Seen) else None


def _register_credentials(request: Request, secrets: Secrets) -> None:
    """Register the secrets in the given credentials, so that they are masked wherever the bundle contains them."""
    # taking the fingerprint of a secret registers it
    for credentials in filter(None, (request.credentials, *request.further_credentials)):
        for secret in (credentials.password, credentials.token):
            secrets.fingerprint(secret or "")
        for path in filter(None, (credentials.creds_file, credentials.nkey_file)):
            text = text_of(read_text(path, CONFIG_LIMIT))
            for span in secret_values.find(text):
                secrets.fingerprint(text[span.start : span.end])


def collection_of(request: Request, cluster: Cluster) -> Collection:
    """Return how a command on this machine reaches the same cluster, with the rights that a repair needs.

    The bundle stores this, so that a report on it can print commands that work on this machine.
    """
    options = options_of(request, cluster)
    program = _program_for_repairs(cluster, options)
    has_relative_path = any(not node.directory.is_absolute() for node in request.directories)
    given_credentials = filter(None, (request.credentials, *request.further_credentials))
    return Collection(
        program=trusted_program(program),
        options=options,
        working_directory=str(Path.cwd()) if has_relative_path else "",
        places=tuple(node.place for node in request.directories),
        # the node directories whose service command is known, from the inventory or a container
        controlled=tuple(node.place for node in request.directories if node.service),
        accounts=tuple(by_account(given_credentials)),
    )


def _program_for_repairs(cluster: Cluster, options: tuple[str, ...]) -> tuple[str, ...]:
    """Return the command that starts the doctor on this machine with the rights that a repair needs.

    The repair of a service on this machine needs root, unless the ``options`` have ``--sudo`` already.
    """
    launch = launcher()
    if "--sudo" in options:
        return launch.with_sudo_option
    installed = [node for node in cluster.nodes if isinstance(node.instance, Seen)]
    has_local_service = any(not is_remote(node.directory or "") for node in installed)
    return launch.as_root if has_local_service else launch.as_now


def remote_names(request: Request) -> Iterator[str]:
    """Yield the names of hosts and users behind SSH."""
    for directory in request.directories:
        remote = directory.host
        if remote is None:
            continue
        if remote.host:
            yield remote.host
        if remote.user:
            yield remote.user


def default_file_name(host: str, made_at: float) -> str:
    """Return the name of a bundle without ``--output``. ``made_at`` is in Unix seconds."""
    name = re.sub(r"[^A-Za-z0-9.-]+", "-", host).strip(".-") or "node"
    return f"symphony-bundle-{name}-{datetime.fromtimestamp(made_at, UTC):%Y%m%dT%H%M%SZ}.tar.gz"


def write_bundle(path: Path, manifest: Manifest, files: Iterable[BundleFile], secrets: Secrets) -> Manifest:
    """Write an archive that only its owner can read, and return the completed manifest. Raises ``InputError``.

    The ``files`` must have their secrets masked already, by ``clean``.
    """
    manifest, all_files = complete(manifest, files, secrets)
    try:
        with replace_file(path) as file:
            pack(file, all_files, manifest.made_at)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        raise InputError(f"--output: {path}: {os_error_message(error)}") from None
    return manifest


def write_names(bundle: Path, mapping: Mapping[str, str], environment: Mapping[str, str]) -> Path:
    """Write the real name of each pseudonym to the user's state directory; return the path. Raises ``InputError``.

    ``mapping`` has the pseudonym of each real name. The file has the reverse.
    """
    path = default_directory(environment) / "names" / f"{bundle.name}.json"
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with replace_file(path) as file:
            real_names = {pseudonym: name for name, pseudonym in sorted(mapping.items())}
            file.write(json.dumps(real_names, indent=1).encode())
    except OSError as error:
        raise InputError(f"{path}: cannot write the map of names: {os_error_message(error)}") from None
    return path


# The parts that can be excluded from a bundle.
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
    """A bundle that was written. ``names`` is the file that translates its pseudonyms, if it has any.

    ``lacking`` has a sentence on each part that could not be collected, with the reason.
    """

    path: Path
    manifest: Manifest
    names: Path | None
    lacking: tuple[str, ...] = ()


async def make_bundle(request: Request, output: Path | None, options: BundleOptions) -> WrittenBundle:
    """Collect the evidence and write it as a bundle. Raises ``InputError`` if it cannot be written.

    A secret that is still in a file is masked there. A file in which that is impossible is omitted.
    """
    collected = await _collect(request, options)
    snapshot = collected.snapshot
    secrets = collected.secrets
    host = socket.gethostname()
    cluster = cluster_of(snapshot)
    collection = collection_of(request, cluster)

    # the `shown_` values go into the bundle: the real ones, or with --anonymize their pseudonyms
    pseudonyms: Pseudonyms | None = None
    shown_name: Callable[[str], str] = str
    shown_snapshot = snapshot
    shown_cluster = cluster
    if options.anonymize:
        from symphony_doctor.sources.bundles.pseudonyms import Pseudonyms

        pseudonyms = Pseudonyms(collected.key, snapshot, host, *remote_names(request))
        shown_name = pseudonyms.name
        shown_snapshot = pseudonyms.of(snapshot)
        shown_cluster = cluster_of(shown_snapshot)
        collection = collection.renamed(shown_name)

    origin = BundleOrigin(Path(), shown_name(host), collection)
    reports = render_reports(shown_cluster, origin, request.judging, secrets)
    # read the logs before `_mask_and_fit`: they can reveal secrets that must be masked in the reports too
    texts = list(readable_texts(collected, cluster, shown_cluster, options.since, pseudonyms))
    texts.extend(_profile_files(collected.profiles, cluster))
    # the collection comes first, so that it can be read without unpacking the evidence
    evidence = [
        BundleFile(COLLECTION, to_json(Collection, collection)),
        BundleFile(SNAPSHOT, to_json(Snapshot, shown_snapshot)),
    ]
    files, omitted = _mask_and_fit(evidence, reports, texts, secrets, options.limit)

    manifest = Manifest(
        kind=KIND,
        schema=SCHEMA,
        doctor_version=__version__,
        made_at=snapshot.observed_at,
        host=shown_name(host),
        fingerprints=key_name(collected.key),
        nodes=tuple(node.name for node in shown_cluster.nodes),
        files=(),
        left_out=(*omitted, *_omitted_parts(options, collected.answers)),
        directories=tuple(shown_name(directory.identity) for directory in request.directories),
    )
    path = output if output is not None else Path(default_file_name(shown_name(host), snapshot.observed_at))
    manifest = write_bundle(path, manifest, files, secrets)
    # the real name of each pseudonym goes to a separate file on this machine, outside the bundle
    names_path = write_names(path, pseudonyms.mapping, os.environ) if pseudonyms is not None else None
    # the sentences that tell the user what the bundle lacks
    lacking = (
        *missing_evidence_lines(coverage(cluster), cluster.unseen),
        *_not_collected(cluster, request),
        *_missing_profiles(collected.profiles, cluster),
    )
    return WrittenBundle(path=path, manifest=manifest, names=names_path, lacking=tuple(map(secrets.redact, lacking)))


async def _collect(request: Request, options: BundleOptions) -> _Collected:
    """Read the cluster, and keep the raw responses, logs and profiles that the options ask for."""
    logs: dict[Log, LogFiles] = {}
    # the labels in a profile name accounts and streams, in a form that gets no pseudonyms
    profiles = None if options.anonymize else Profiles(is_asked=options.profiles)
    async with node_hosts(request.directories, request.environment) as hosts:
        key = bundle_key(await _read_symphony_configs(request, hosts))
        secrets = remember(Secrets(key))
        answers = Answers(secrets.fingerprint)
        _register_credentials(request, secrets)
        recording_request = replace(
            request,
            keep_log=logs.__setitem__,  # collects the files of each log that is read
            record=None if ANSWERS in options.left_out else answers,
            read_logs=LOGS not in options.left_out,
            logs_since=options.since,
            profiles=profiles,
        )
        with for_another_machine():
            snapshot = await gather(recording_request, secrets, hosts, before_retry=answers.clear)
        # the files of other hosts are dropped with their connections
        tails = {log: tail_of(Path(log.path), options.since, files) for log, files in logs.items()}
    return _Collected(
        snapshot=snapshot, key=key, secrets=secrets, answers=answers, logs=logs, tails=tails, profiles=profiles
    )


def _mask_and_fit(
    evidence: list[BundleFile], reports: _Reports, texts: list[BundleFile], secrets: Secrets, limit_bytes: int
) -> tuple[list[BundleFile], tuple[OmittedFile, ...]]:
    """Mask the secrets in all files. Return the files that fit, and those omitted for their size or for a secret.

    The ``texts``, such as logs, and the text and HTML reports are optional. Raises ``InputError`` if the evidence, the
    JSON report and the list of masked places exceed the limit.
    """

    def kind_of_secret(fingerprint: str) -> str:
        return str(secrets.kind_of(fingerprint) or "secret of a different run")

    evidence, omitted_evidence = clean(evidence, secrets)
    texts, omitted_texts = clean(texts, secrets)
    findings, omitted_findings = clean([reports.as_json], secrets)
    pages, omitted_pages = clean([reports.as_text, _report_file(REPORT_HTML, "html", reports.report)], secrets)
    required = [*evidence, *findings]
    optional = [*pages, *texts]
    required.append(mask_report((*required, *optional), kind_of_secret))
    files, too_large = fit(required, optional, limit_bytes)
    return files, (*too_large, *omitted_evidence, *omitted_findings, *omitted_pages, *omitted_texts)


def _profile_files(profiles: Profiles | None, cluster: Cluster) -> Iterator[BundleFile]:
    """Yield a file for each Go profile that a server returned, unless its path is unsafe in an archive."""
    if profiles is None:
        return
    folders = _folders_by_server(cluster)
    for (server_id, name), profile in sorted(profiles.found.items()):
        path = f"profiles/{folders.get(server_id, server_id)}/{name}"
        if isinstance(profile, Seen) and is_safe_name(path):
            yield BundleFile(path, profile.value, f"PROFILEZ of {server_id[:8]}")


def _missing_profiles(profiles: Profiles | None, cluster: Cluster) -> Iterator[str]:
    """Yield a sentence for each profile that failed, and with ``--profiles`` one for the skipped nodes."""
    if profiles is None:
        return
    folders = _folders_by_server(cluster)
    for (server_id, name), profile in sorted(profiles.found.items()):
        if isinstance(profile, Missing):
            yield f"Missing: {name} of {folders.get(server_id, server_id)}: {profile.why}"
    if profiles.is_asked and (skipped := _nodes_without_profiles(profiles, cluster, folders)):
        yield f"Missing: the profiles of {listing(skipped)}, which only a running server gives to the system account"


def _nodes_without_profiles(profiles: Profiles, cluster: Cluster, folders_by_server: Mapping[str, str]) -> list[str]:
    """Return the nodes whose servers were not asked for any profile. A node's folder in the bundle identifies it."""
    queried_folders = {folders_by_server.get(server_id) for server_id, _ in profiles.found}
    return [name for name, folder in node_folders(cluster).items() if folder not in queried_folders]


def _folders_by_server(cluster: Cluster) -> dict[str, str]:
    """Return the folder of each server by its id. The id of a stalled server is only in its INFO greeting."""
    folders = node_folders(cluster)
    from_greetings = {
        node.greeting.value.server_id: folders[node.name] for node in cluster.nodes if isinstance(node.greeting, Seen)
    }
    return from_greetings | server_folders(cluster, folders)


def _not_collected(cluster: Cluster, request: Request) -> Iterator[str]:
    """Yield a sentence on each part that was out of reach, and how to include it; none if no node was reached."""
    was_any_node_reached = any(node.is_up or isinstance(node.nats_config, Seen) for node in cluster.nodes)
    if not was_any_node_reached:
        return
    yield from _missing_files_and_logs(cluster)
    if _lacks_server_state(cluster):
        command = credentials_command(cluster, request)
        advice = f"Run `{shell_line(*command)}` first" if command else "Use --creds FILE"
        yield f"Missing: the state of the servers, which only the system account sees. {advice}"


def _missing_files_and_logs(cluster: Cluster) -> Iterator[str]:
    """Yield one sentence on the nodes whose directories were not read, and one on each node that has no log."""
    unread = [node.name for node in cluster.nodes if node.directory is None]
    if unread:
        option = node_options("--ssh")
        yield f"Missing: the files and logs of {listing(unread)}. Use {option}, or collect a bundle on each node"
    for node in cluster.nodes:
        if isinstance(node.log, Missing) and node.log.reason is Reason.NO_LOG:
            yield f"Missing: the log of {node.name}: {node.log.why}"


def _lacks_server_state(cluster: Cluster) -> bool:
    """Tell whether the state of any server is missing because the doctor had no credentials to ask for it."""
    return any(
        isinstance(node.server, Missing) and node.server.reason is Reason.NO_CREDENTIALS for node in cluster.nodes
    )


def _omitted_parts(options: BundleOptions, answers: Answers) -> Iterator[OmittedFile]:
    """Yield the manifest's entries for the excluded parts, and for the responses that were dropped for their size."""
    for part in sorted(options.left_out):
        yield OmittedFile(part, size=0, why=f"--exclude {part}")
    if answers.dropped:
        yield OmittedFile(f"{answers.dropped} server responses", size=0, why="the total is too large")
