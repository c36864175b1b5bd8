"""Configuration files: readable, complete, and the same where they must be."""

from __future__ import annotations

import re
from functools import partial
from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    ConfigProblem,
    CopyConfiguration,
    DamagedFiles,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    LogEvent,
    LogKind,
    Mapping,
    Missing,
    NatsConfig,
    Node,
    NodePath,
    ReadLog,
    Reason,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    SettingChange,
    Severity,
    Subject,
    SymphonyConfig,
    cannot_start,
    check,
    first_problem,
    known,
    missing_certificates,
    on_each,
    path_argument,
)
from symphony_doctor.internal_api import (
    ObjectKey,
    StartFault,
    describe_keys,
    effective,
    gaps_in,
    is_absent,
    is_unusable,
    is_written_since_start,
    items_of,
    judges_start,
    nats_models,
    node_finding,
    node_of,
    one_sample,
    origin_of,
    remove_byte_order_mark,
    require,
)

from ..common.causes import DIVIDED, STORE_FAILS, of_subject_on_node, on_same_node
from ..common.ongoing_complaints import events_of
from ..common.settings import setting_of
from ..common.terminating import terminating
from ..common.unread import find_out, read_first, unread
from ..common.wording import listing, verb
from ..remedies.commands import RESTART, copy_key, edit, restart, set_key
from ..remedies.identities import ADAPT_COPY
from ..remedies.lost_machines import replace_machines
from ..remedies.names import replace_refused_name
from ..remedies.starting import lacks_store_key
from ..remedies.unloaded_edits import load_or_revert
from .deliberate import first_lacking
from .symphony_not_loaded import symphony_not_loaded

_LINE_AND_COLUMN = re.compile(r"(?::\d+){1,2}$")
"""Line and column behind the path of a file."""

_ENCODING_ERROR = re.compile(r"(?P<path>.+?):1:1: .*?(?:(?P<wide>UTF-(?:16|32))$|a byte order mark(?! of))")
"""How the parsers report a file that is not plain UTF-8."""

_STATES_OF_FAILED_READ = frozenset(
    {
        EvidenceState.NOT_ASKED,
        EvidenceState.DENIED,
        EvidenceState.TIMED_OUT,
        EvidenceState.UNREACHABLE,
        EvidenceState.INTERRUPTED,
        EvidenceState.CONTRADICTORY,
    }
)
_WIZARD = "Symphony shows the setup wizard when it starts without them"
_NO_WIZARD = "Do not run the wizard there, because it would create a second identity."

_REASONS_NOT_TO_READ = frozenset({Reason.LINK_NOT_FOLLOWED, Reason.ONLY_DATA})


@check(
    "CF001",
    name="config-unreadable",
    severity=Severity.ERROR,
    needs=(Kind.SYMPHONY_CONFIG, Kind.NATS_CONFIG),
    explained_by=(
        *on_same_node("CF006", "DL002"),
        # they name the value that is needed
        *of_subject_on_node("RT001", "RT004", "ID002"),
    ),
    repairs_start=True,
    from_damaged_files=DamagedFiles.SETTINGS | DamagedFiles.WHOLE | DamagedFiles.TLS,
)
def config_unreadable(cluster: Cluster) -> Iterator[Finding | Gap]:
    """symphony.config or nats.config is missing or invalid, so the server does not start.

    What it means: the instance does not start, or exits right after its start. If a file cannot be parsed, the doctor
    cannot use any of its settings.

    How it is seen: the doctor parses both files like nats-server and a JSON parser. Then it applies the rules that
    nats-server applies when it starts: settings that exclude or need each other, certificates, keys and directories
    that the file names. The first problem is named with file, line and column.

    What else it could be: --node names the wrong directory. If the doctor has no permission to read a file, it skips
    this check.

    By hand: correct the reported line. The log of the last start names the reason, too. With the files of the other
    nodes, `fix` can derive what is lost.

    Verify: run symphony-doctor again on the same directory.
    """
    for node in cluster.nodes:
        # a directory with neither file is that of a new machine
        has_neither_file = is_absent(node.symphony_config) and is_absent(node.nats_config)
        if has_neither_file and (source := _first_node_with_identity(cluster)):
            yield _no_files_finding(cluster, node, source)
        else:
            yield from _check_file(cluster, node, "symphony.config", node.symphony_config)
            yield from _check_file(cluster, node, "nats.config", node.nats_config)


def _check_file(
    cluster: Cluster, node: Node, name: str, evidence: Seen[SymphonyConfig] | Seen[NatsConfig] | Missing
) -> Iterator[Finding | Gap]:
    """Yield the first reason why the file ``name`` keeps a node from starting, or a gap if that is unknown."""
    if isinstance(evidence, Missing):
        if _is_unreadable_only_for_doctor(evidence):
            yield Gap(node.name, evidence)
        else:
            yield _unusable_file_finding(node, name, evidence.where, evidence.why)
        return
    config = evidence.value
    # for symphony.config, it is enough that the file could be parsed
    if isinstance(config, NatsConfig):
        yield from _check_parsed_nats_config(cluster, node, name, config, evidence.where)


def _check_parsed_nats_config(
    cluster: Cluster, node: Node, name: str, config: NatsConfig, where: str
) -> Iterator[Finding | Gap]:
    """Yield the reason why nats-server would not start with a nats.config whose syntax is correct.

    The reason is an invalid setting, or a certificate file that does not exist. ``name`` is the name of the file, and
    ``where`` is its location.
    """
    if problem := first_problem(node, config):
        yield _invalid_setting_finding(cluster, node, problem)
    elif node.is_down and (absent_files := missing_certificates(node)):
        reason = f"The certificate file {absent_files[0]} does not exist"
        yield _unusable_file_finding(node, name, where, reason, is_parsed=True)
    elif config.unknown and not node.is_up:
        # the doctor cannot resolve a value, and only a running server would prove that it is valid
        yield Gap(node.name, config.unresolved)


def _invalid_setting_finding(cluster: Cluster, node: Node, problem: ConfigProblem) -> Finding:
    """Return the finding for a nats.config that can be parsed, but that the server refuses at its start."""
    # the message on a missing include has its place already
    message = problem.message.removeprefix(f"{problem.where}: ")
    reason = f"{problem.where}: {message}"
    lacking = _lacking_settings(cluster, node)
    finding = _unusable_file_finding(node, "nats.config", problem.where, reason, is_parsed=True, lacks=lacking)
    name = node.nats_config.get().server_name
    is_about_name = name is not None and name.where == problem.where
    if is_about_name and (rename := replace_refused_name(cluster, node)):
        finding = replace(finding, remedies=(rename,))
    return replace(finding, subject=_subject_of_setting(node, problem)) if problem.key else finding


def _lacking_settings(cluster: Cluster, node: Node) -> str:
    """Name the settings that the node's nats.config lacks although every peer with an intact file has them.

    An error in the file may only be a consequence of such a missing setting. The result is a text for a message, such
    as "cluster.name and websocket". It is empty if nothing is missing.
    """
    common_paths = _paths_that_all_peers_set(cluster, node)
    if common_paths is None:
        return ""
    config = node.nats_config.get()
    # the doctor cannot resolve every value, so a key that seems absent may be there after all
    certainly_absent = (key for key in _absent_keys(config, common_paths) if config.lacking(key) is None)
    return listing(certainly_absent, most=3)


def _paths_that_all_peers_set(cluster: Cluster, node: Node) -> set[tuple[str, ...]] | None:
    """Return the settings that every intact nats.config of the other nodes has; ``None`` if there is no such file.

    Paths are cut to two levels, so cluster.tls.cert_file counts as ``("cluster", "tls")``.
    """
    paths_of_peers = []
    for _, peer_config in nats_models(cluster, node):
        paths_of_peers.append({setting.path[:2] for setting in peer_config.settings})
    return set.intersection(*paths_of_peers) if paths_of_peers else None


def _absent_keys(config: NatsConfig, expected_paths: set[tuple[str, ...]]) -> list[str]:
    """Return the sorted, dotted keys of the expected settings that a file lacks.

    If a whole block is missing, only the block is named. Items of lists, whose paths end with a number, are left out.
    """
    present_paths = {setting.path for setting in config.settings}
    absent_paths = {first_lacking(path, present_paths) for path in expected_paths}
    return sorted(".".join(path) for path in absent_paths if path and not path[-1].isdecimal())


def _is_unreadable_only_for_doctor(evidence: Missing) -> bool:
    """Tell whether only the doctor cannot read a file. The server may have a permission that the doctor lacks."""
    return evidence.state in _STATES_OF_FAILED_READ or evidence.reason in _REASONS_NOT_TO_READ


def _subject_of_setting(node: Node, problem: ConfigProblem) -> Subject:
    """Return the subject of the check that compares this setting between nodes."""
    return Subject("node", node.name) if problem.key == "server_name" else Subject("cluster", problem.key)


def _first_node_with_identity(cluster: Cluster) -> str | None:
    """Return the name of the first node whose files contain an identity, or ``None`` if no node is set up."""
    return next((node.name for node in cluster.nodes if _has_identity(node.symphony_config, node.nats_config)), None)


def _no_files_finding(cluster: Cluster, node: Node, source: str) -> Finding:
    """Return one finding for a node that lacks both files, with a remedy that copies both from the node ``source``."""
    files = {"symphony.config": node.symphony_config, "nats.config": node.nats_config}
    symphony_finding, nats_finding = (
        _unusable_file_finding(node, name, evidence.where, evidence.why)
        for name, evidence in files.items()
        if isinstance(evidence, Missing)
    )
    copy_files = replace(_copy_files_remedy(source, node.name), condition=f"the machine of {node.name} is new")
    return replace(
        nats_finding,
        title=f"{node.name} has neither symphony.config nor nats.config",
        # the detail warns that the setup wizard appears, and would create a second identity
        detail=f"{_WIZARD}. {_NO_WIZARD}",
        evidence=(*symphony_finding.evidence, *nats_finding.evidence),
        # `join --replace` comes first, if the node can take the place of a lost peer
        remedies=(*replace_machines(cluster), copy_files),
    )


def _unusable_file_finding(
    node: Node, name: str, where: str, why: str, *, is_parsed: bool = False, lacks: str = ""
) -> Finding:
    """Return the finding that a node cannot start with its file ``name``, because of the error ``why`` at ``where``.

    ``is_parsed`` means that the syntax is valid, and a value is wrong. ``lacks`` names the settings that only the
    other nodes have.
    """
    remedy = _correct_file_remedy(node, name, where, why, lacks)
    return node_finding(
        title=f"{node.name} cannot start with its {name}" if is_parsed else f"Cannot read {name} on {node.name}",
        detail=f"It lacks {lacks}, which the other nodes have. {why}." if lacks else f"{why}.",
        subject=Subject("file", f"{node.name}/{name}"),
        evidence=EvidenceEntry(node.name, where, f"a readable, valid {name}", why),
        remedies=remedy,
    )


def _correct_file_remedy(node: Node, name: str, where: str, why: str, lacks: str) -> Remedy:
    """Return the most specific remedy for the error ``why`` in a file.

    That is to change the encoding, or else to correct the line that ``where`` names, or else to inspect the file.

    ``name`` is the file's name, and ``where`` is ``PATH`` or ``PATH:LINE:COLUMN``. ``lacks`` lists the settings that
    only the other nodes have, and can be empty.
    """
    if (encoding_error := _ENCODING_ERROR.match(why)) is not None:
        return _encoding_remedy(node, name, path_argument(encoding_error["path"]), encoding_error["wide"])
    path = path_argument(_LINE_AND_COLUMN.sub("", where) or name)
    position = _LINE_AND_COLUMN.search(where)
    if position is None:
        return _inspect_file_remedy(node, name, path)
    line = position.group().split(":")[1]
    change = f"check line {line}, restore {lacks} as on the other nodes" if lacks else f"correct line {line}"
    # the error can be in an included file; the change has no key, only a line
    return edit(_file_to_edit(name, path), (node.name,), change, setting=SettingChange("", line=int(line)))


def _file_to_edit(name: str, path: str) -> str:
    """Return the plain ``name`` if ``path`` is that file. An included file is opened by its own path."""
    return name if path.endswith(f"/{name}") else path


def _inspect_file_remedy(node: Node, name: str, path: str) -> Remedy:
    """Return the remedy that lists a file with ``ls -l``, for an error whose cause the doctor cannot know."""
    evidence = node.nats_config if name == "nats.config" else node.symphony_config
    if isinstance(evidence, Missing) and is_unusable(evidence):
        title = f"Restore {name} on {node.name} from a backup or from your deployment"
    else:
        title = f"Check {name} on {node.name}, and correct its contents or permissions"
    # the rebuild from the peers comes before this, wherever it is possible
    return Remedy(title, on_each((node.name,), Inspect(("ls", "-l", NodePath(path)))), is_last_resort=True)


def _encoding_remedy(node: Node, name: str, path: str, encoding: str | None) -> Remedy:
    """Return the remedy that makes a file plain UTF-8. ``encoding`` is ``None`` for UTF-8 with a byte order mark."""
    file = _file_to_edit(name, path)
    if encoding is not None:
        return edit(file, (node.name,), f"convert it from {encoding} to UTF-8 without a byte order mark")
    return Remedy(
        f"Remove the invisible byte order mark from {file} on {node.name}, and restart Symphony there",
        on_each((node.name,), remove_byte_order_mark(path), RESTART),
        Risk.DISRUPTIVE,
    )


@judges_start
@check(
    "CF002",
    name="jetstream-disabled",
    severity=Severity.ERROR,
    needs=(Kind.JETSTREAM_ENABLED,),
    explained_by=(*on_same_node("CF006", "CF001"), *STORE_FAILS),
    affects_requests=RequestEffect.LIKELY,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def jetstream_disabled(cluster: Cluster) -> Iterator[Finding | Gap]:
    """JetStream is off on a node: the node has no replicas.

    What it means: Symphony keeps its state in JetStream. A node without it does not count toward the quorum and has no
    copy of any bucket (specification, Troubleshooting: Replication warnings).

    How it is seen: nats.config has no jetstream block or disables it, or the server reports it in its greeting or in
    JSZ.

    What else it could be: the server disabled JetStream itself, because its disk was full or not writable. Its log then
    contains 'will be DISABLED'.

    By hand: put the jetstream block of another node into nats.config and restart. If JetStream is off on all nodes, let
    the doctor read their stores first: a reload erases the meta group, and the next start deletes the streams (DL001).

    Verify: `nats server report jetstream` lists the node.
    """
    enabled_by_node = yield from require(cluster, lambda node: node.jetstream_enabled)
    is_off_everywhere = not any(enabled.value for enabled in enabled_by_node.values())
    unread_stores = unread(cluster, Kind.STORE) if is_off_everywhere else ()
    for node in cluster.nodes:
        enabled = enabled_by_node.get(node.name)
        if enabled is None or enabled.value:
            continue  # JetStream is on, or the gap is reported already
        is_on_in_file = _file_enables_jetstream(node)
        if _has_lost_jetstream_in_reload(node):
            finding = _off_after_reload_finding(node, enabled.where)
        elif is_on_in_file and node.is_up:
            finding = _off_despite_file_finding(cluster, node, enabled.where)
        else:
            node_to_copy_from = _first_node_with_jetstream(cluster, enabled_by_node)
            finding = _jetstream_off_finding(node, enabled.where, node_to_copy_from, is_on_in_file=is_on_in_file)
        if unread_stores and not _has_stored_meta_group(cluster):
            remedy = find_out(cluster, unread_stores, "whether a start deletes the streams")
            reason = "JetStream is off on all nodes, and it is unknown whether a meta group still has its streams"
            finding = replace(finding, remedies=(remedy,), start_faults=(StartFault(node.name, reason),))
        yield finding


def _has_stored_meta_group(cluster: Cluster) -> bool:
    """Tell whether a store still has the meta group. A reload that turns JetStream off erases it."""
    return any(isinstance(node.store, Seen) and isinstance(node.store.value.meta, Seen) for node in cluster.nodes)


def _file_enables_jetstream(node: Node) -> bool:
    """Tell whether the node's nats.config was read, and has a jetstream block that is not disabled."""
    block = node.nats_config.value.jetstream if isinstance(node.nats_config, Seen) else None
    return block is not None and block.enabled


def _has_lost_jetstream_in_reload(node: Node) -> bool:
    """Tell whether only the command line enables JetStream, and the server has reloaded its configuration.

    A reload can turn JetStream off when nats.config has no jetstream block.
    """
    block = node.nats_config.value.jetstream if isinstance(node.nats_config, Seen) else None
    is_only_on_command_line = block is None and effective.option_for(node, "jetstream.enabled")
    return bool(is_only_on_command_line and effective.was_reloaded(node))


def _off_despite_file_finding(cluster: Cluster, node: Node, where: str) -> Finding:
    """Return the finding for a server that runs without JetStream although its nats.config enables it."""
    if is_written_since_start(cluster, node, "nats.config"):
        return _enabled_after_start_finding(node, where)
    # the file enabled JetStream when the server started, so the server must have turned it off by itself
    return _disabled_by_server_finding(node, where)


def _disabled_by_server_finding(node: Node, where: str) -> Finding:
    """Return the finding for a server that turned JetStream off by itself, usually because of its disk."""
    find_cause = Remedy(
        f"Find the cause on {node.name}, which is usually a full or read-only disk",
        on_each((node.name,), Inspect(("df", "-h"), is_inside=True), ReadLog(grep=("-i", "DISABLED"))),
    )
    restart_node = restart((node.name,), "that enables JetStream", condition="you have removed the cause")
    return node_finding(
        title=f"JetStream is off on {node.name}",
        detail=f"nats.config enables JetStream, but the server of {node.name} disabled it.",
        evidence=EvidenceEntry(node.name, where, "JetStream on", "JetStream off"),
        remedies=(find_cause, restart_node),
    )


def _jetstream_off_finding(node: Node, where: str, model: str | None, *, is_on_in_file: bool) -> Finding:
    """Return the finding for a node that has no JetStream, or that will lose it at its next start.

    ``model`` names a node whose jetstream block the remedy can copy.
    """
    server_runs_jetstream = isinstance(node.jetstream, Seen) and node.jetstream.value.enabled
    if server_runs_jetstream and not is_on_in_file:
        title = f"JetStream is off in nats.config on {node.name}"
        detail = f"nats.config disables JetStream. The server of {node.name} still runs it until its next start."
    else:
        title = f"JetStream is off on {node.name}"
        detail = f"Without JetStream, {node.name} cannot serve stream replicas or vote for the quorum."
    return node_finding(
        title=title,
        detail=detail,
        evidence=EvidenceEntry(node.name, where, "JetStream on", "JetStream off"),
        remedies=_enable_jetstream_remedy(node, model),
    )


def _off_after_reload_finding(node: Node, where: str) -> Finding:
    """Return the finding for a server that had JetStream only from its command line, which a reload can forget."""
    store_option = effective.option_for(node, "jetstream.store_dir")
    directory = store_option.value if store_option else "the present directory of its data"
    finding = node_finding(
        title=f"JetStream is off on {node.name} after a reload",
        detail="Only its command line enables JetStream. A reload applies nats.config, which has no jetstream block.",
        evidence=EvidenceEntry(node.name, where, "JetStream on", "JetStream off"),
        remedies=edit("nats.config", (node.name,), f"add a jetstream block whose store_dir is {directory}"),
    )
    return replace(finding, explains=("AC006",))


def _enabled_after_start_finding(node: Node, where: str) -> Finding:
    """Return the finding for a server that started before its nats.config was edited to enable JetStream."""
    return node_finding(
        title=f"JetStream is off on {node.name}",
        detail="nats.config enables JetStream, but was written after the server started.",
        evidence=EvidenceEntry(node.name, where, "JetStream on", "JetStream off"),
        remedies=restart((node.name,), "the server has not loaded its nats.config"),
    )


def _enable_jetstream_remedy(node: Node, model: str | None) -> Remedy:
    """Return the remedy that sets jetstream.enabled if the file has that key, or else adds the block of ``model``."""
    key = "jetstream.enabled"
    if setting_of(node, key) is not None:
        return set_key((node.name,), key, "true")
    change = "add the jetstream block of the other nodes" if model else "add a jetstream block with its store_dir"
    return copy_key((node.name,), change, key="jetstream", model=model)


def _first_node_with_jetstream(cluster: Cluster, enabled_by_node: Mapping[str, Seen[bool]]) -> str | None:
    """Return the name of the first node that has JetStream on and a jetstream block in its file, or ``None``."""
    configs, _ = known(cluster, lambda node: node.nats_config)
    nodes_with_block = {name for name, config in configs.items() if config.value.jetstream is not None}
    return next((name for name, enabled in enabled_by_node.items() if enabled.value and name in nodes_with_block), None)


@check(
    "CF006",
    name="setup-incomplete",
    severity=Severity.ERROR,
    needs=(Kind.SYMPHONY_CONFIG, Kind.NATS_CONFIG),
    repairs_start=True,
    from_damaged_files=DamagedFiles.SETTINGS | DamagedFiles.WHOLE,
)
def setup_incomplete(cluster: Cluster) -> Iterator[Finding | Gap]:
    """An instance still shows the setup wizard: its configuration contains no identity.

    What it means: 'a node still showing the setup wizard does not participate in quorum' (specification,
    Troubleshooting).

    How it is seen: symphony.config contains neither an operator or account JWT nor a seed, and nats.config has no
    operator.

    What else it could be: --node names the wrong directory, or not all files were copied.

    By hand: do not run the wizard there. Copy symphony.config and nats.config from a node that is set up,
    and adjust network.uiport, server_name, the ports and the cluster block.

    Verify: after a restart of that instance, `symphony-doctor run` shows no CF006.
    """
    for node in cluster.nodes:
        symphony = node.symphony_config
        nats = node.nats_config
        if gaps := gaps_in(node.name, symphony, nats):
            yield from gaps
            continue
        if isinstance(symphony, Missing) and isinstance(nats, Missing):
            continue  # CF001 reports a node without a usable file
        if _has_identity(symphony, nats):
            continue
        why_operator_is_unknown = nats.value.lacking("operator") if isinstance(nats, Seen) else None
        if why_operator_is_unknown is not None:
            yield Gap(node.name, why_operator_is_unknown)
        else:
            yield _not_set_up_finding(cluster, node)


def _not_set_up_finding(cluster: Cluster, node: Node) -> Finding:
    """Return the finding for a node without an identity. It has a remedy only if another node is set up."""
    source = _first_node_with_identity(cluster)
    where = node.symphony_config.where if isinstance(node.symphony_config, Seen) else node.nats_config.where
    return node_finding(
        title=f"{node.name} is not set up: its configuration contains no identity",
        detail=f"With this symphony.config and nats.config, Symphony starts the setup wizard. {_NO_WIZARD}",
        evidence=EvidenceEntry(node.name, where, "an operator JWT, an account JWT or a seed", "none"),
        remedies=_copy_files_remedy(source, node.name) if source is not None else (),
    )


def _has_identity(symphony: Seen[SymphonyConfig] | Missing, nats: Seen[NatsConfig] | Missing) -> bool:
    if isinstance(symphony, Seen) and symphony.value.has_identity:
        return True
    return isinstance(nats, Seen) and bool(nats.value.operators)


def _copy_files_remedy(source: str, node: str) -> Remedy:
    return Remedy(
        f"Copy symphony.config and nats.config from {source} to {node}",
        on_each((node,), CopyConfiguration(source), RESTART),
        Risk.DISRUPTIVE,
        follow_ups=(ADAPT_COPY, f"Restart Symphony on {node}"),
    )


_FILE_CHECKS = (
    "CF001", "CF002", "CF003", "CF004", "CF005", "CF006", "CF007", "CF008", "CF009", "CF010", "CF014", "CF019",
    "DL001", "DL003", "DL004", "ID003", "ID005", "JS013", "RT001", "RT002", "RT003", "RT004", "RT005", "RT007",
)  # fmt: skip
"""Checks of settings in nats.config: their findings are more specific than a file that is not loaded."""

_TLS_FILE_ERROR = re.compile(
    r"X509 certificate/key pair|root ca certificate|: open .*: (permission denied|no such file)"
)
_NEEDS_START = "not supported"
"""In the reason of a refused reload: the file is valid, and only a start loads it."""


@one_sample("only an operator changes a setting")
@judges_start
@check(
    "CF011",
    name="config-not-loaded",
    severity=Severity.WARNING,
    needs=(Kind.NATS_CONFIG, Kind.SYMPHONY_CONFIG, Kind.SERVER, Kind.LOG),
    explained_by=(*DIVIDED, *on_same_node(*_FILE_CHECKS)),
    repairs_start=True,
)
def config_not_loaded(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node runs with a former nats.config or symphony.config: the file has changed since, or a reload was refused.

    What it means: the change has no effect yet. The next start loads it. A server that refuses one setting refuses the
    whole reload, including renewed certificates.

    How it is seen: the log shows that the last reload was refused. Servers from 2.11 also report a digest of the
    configuration that they loaded (config_digest). If it differs, and the file was written after the server loaded its
    configuration, the change is not loaded. If it matches the file, there is no finding.
    The finding names the names, ports, routes and limits in which the server differs from the file. Only those show
    the change on an older server. A limit that is reached, and higher in the file, is a related finding.
    For symphony.config, the doctor compares the time of the file with the start of the process, on the same host. A
    newer file is a warning if /api/v1/symphonyinfo announces another OIDC issuer, or if its UI port is closed.
    Otherwise it is only information, because the content may be the same. It is not reported if another node has had
    the same settings since before that start, unless `fix` has edited the file.

    What else it could be: an administrator is editing the file, and will restart the node soon.

    By hand: if the server refused the edit, or the other nodes contradict it, put the former value back. If the edit is
    intended, check the file with `symphony-doctor run --offline --select CF001`, and restart the node.

    Verify: `symphony-doctor run` shows no CF011.
    """
    yield from symphony_not_loaded(cluster)
    # the rest is about nats.config
    changed_file_findings: list[Finding] = []
    for node in filter(_may_run_with_former_file, cluster.nodes):
        has_file_changed = effective.file_state(node) is effective.FileState.CHANGED
        # these are the settings whose value in the file is not in use yet
        pending_settings = effective.pending_settings(node)
        evidence = (*_digest_evidence(node), *map(partial(_setting_evidence, node), pending_settings))
        if refusal := _refused_reload(node):
            finding = _refused_reload_finding(cluster, node, refusal, evidence)
            yield _with_pending_settings(finding, pending_settings)
        # the file has lost the key with which the store is encrypted; the first evidence is the changed digest
        elif has_file_changed and lacks_store_key(node):
            yield _lost_store_key_finding(node.name, evidence[0])
        elif has_file_changed or pending_settings:
            finding = _changed_file_finding(cluster, node, evidence)
            changed_file_findings.append(_with_pending_settings(finding, pending_settings))
        elif not evidence:
            # nothing could be compared
            yield from gaps_in(node.name, node.nats_config, node.server, node.log)
    # pods that get the file from one Kubernetes object share one finding
    yield from _merge_findings_of_shared_file(cluster, changed_file_findings)


def _may_run_with_former_file(node: Node) -> bool:
    """Tell whether a node keeps running, and is not known to have loaded its current nats.config.

    A node that is down, or whose pod terminates, loads the file at its next start anyway.
    """
    if node.is_down or terminating(node) is not None:
        return False
    return effective.file_state(node) is not effective.FileState.LOADED


def _merge_findings_of_shared_file(cluster: Cluster, findings: list[Finding]) -> Iterator[Finding]:
    """Yield findings about an unloaded nats.config, and merge those of pods that get the file from one object.

    Pods can share a Kubernetes object such as a Secret, so one edit concerns them all. A finding stays as it is if
    its file does not come from such an object, or if it offers a choice between several remedies.
    """
    by_origin_and_detail: dict[tuple[ObjectKey, str], list[Finding]] = {}
    for finding in findings:
        # the origin is the Secret or ConfigMap from which the pod gets the file
        origin = origin_of(node_of(cluster, finding.nodes[0]), "nats.config")
        if origin is None or len(finding.remedies) > 1:
            yield finding
        else:
            by_origin_and_detail.setdefault((origin, finding.detail), []).append(finding)
    for (origin, _), group in by_origin_and_detail.items():
        names = [finding.nodes[0] for finding in group]
        yield replace(
            group[0],
            title=f"{listing(names)} {verb(len(names), 'does', 'do')} not use the present "
            f"{describe_keys([origin])} yet",
            subject=Subject("file", f"{origin.name}/nats.config"),
            nodes=tuple(names),
            evidence=tuple(chain.from_iterable(finding.evidence for finding in group)),
            remedies=(restart(names),),
            former_subjects=tuple(finding.subject for finding in group),
        )


def _digest_evidence(node: Node) -> tuple[EvidenceEntry, ...]:
    """Return the digests of the file and of the loaded configuration, if both are known."""
    file_digest = node.nats_config.value.digest if isinstance(node.nats_config, Seen) else ""
    loaded_digest = node.server.value.config_digest if isinstance(node.server, Seen) else ""
    if not file_digest or not loaded_digest:
        return ()
    return (EvidenceEntry(node.name, node.server.where, f"config_digest {file_digest[:19]}", loaded_digest[:19]),)


def _setting_evidence(node: Node, setting: effective.EffectiveSetting) -> EvidenceEntry:
    running, written = setting.shown
    return EvidenceEntry(node.name, node.server.where, f"{setting.key} {written}", running)


def _with_pending_settings(finding: Finding, pending: list[effective.EffectiveSetting]) -> Finding:
    """Add to a finding the values that the server still has from the former file.

    The finding then explains the faults that end when the file is loaded: those of a limit that the file raises, and
    those of outdated routes.
    """
    if not pending:
        return finding
    values = listing((f"{setting.key} {' instead of '.join(setting.shown)}" for setting in pending), most=3)
    symptoms = [setting.key for setting in pending if setting.is_raised_in_file]
    if any(setting.key == effective.ROUTES for setting in pending):
        symptoms += ("RT006", "LG004")
    return replace(finding, detail=f"{finding.detail} The server still runs with {values}.", explains=tuple(symptoms))


def _refused_reload(node: Node) -> LogEvent | None:
    """Return the reload that a server refused, if it was the last one since its start."""
    return next(events_of((log for log in items_of(node.log) if not log.stopped), LogKind.RELOAD), None)


def _changed_file_finding(cluster: Cluster, node: Node, evidence: tuple[EvidenceEntry, ...]) -> Finding:
    """Return the finding for a nats.config that has changed since the server loaded it.

    The remedy is to load the file, or to revert the edit. There is one exception: routes work only if all nodes
    agree on TLS. So if the edit turns TLS of the routes on or off, and the files of some nodes were not read, the
    only remedy is to read them.
    """
    cluster_block = node.nats_config.get().cluster
    running_tls = node.route_tls
    changes_route_tls = (
        cluster_block is not None and isinstance(running_tls, Seen) and cluster_block.has_tls != running_tls.value
    )
    read_others = read_first(cluster, Kind.NATS_CONFIG, "whether TLS is the same there") if changes_route_tls else ()
    return node_finding(
        title=f"The server of {node.name} does not use the present nats.config yet",
        detail="The file has changed since the server loaded it. The change has no effect until Symphony restarts.",
        evidence=evidence,
        remedies=read_others or load_or_revert(cluster, node, is_refused=False),
    )


def _lost_store_key_finding(node: str, entry: EvidenceEntry) -> Finding:
    """Return the error for an edit that has removed the key of an encrypted store from nats.config."""
    change = "set jetstream.key to the former key again"
    return node_finding(
        title=f"{node} cannot start with its present nats.config: jetstream.key is missing",
        detail="The store is encrypted. Without its key, the next start will fail.",
        evidence=entry,
        remedies=edit("nats.config", (node,), change, setting=SettingChange("jetstream.key")),
        start_faults=(StartFault(node, "nats.config lacks the key of its encrypted store"),),
        severity=Severity.ERROR,
    )


def _was_corrected_since(node: Node, refused: LogEvent) -> bool:
    """Tell whether the files that made a reload fail were repaired since."""
    if not isinstance(node.nats_config, Seen) or cannot_start(node):
        return False
    config = node.nats_config.value
    if _TLS_FILE_ERROR.search(refused.about) and config.tls_files is not None:
        return True
    # a log can round its times down to the second
    return refused.last_at is not None and (config.written_at or 0.0) > refused.last_at + 1


def _refused_reload_finding(
    cluster: Cluster, node: Node, refusal: LogEvent, evidence: tuple[EvidenceEntry, ...]
) -> Finding:
    """Return the finding for a reload that the server refused. The remedy depends on the reason in its log.

    If the setting cannot change in a running server, the operator can restart or revert the edit. For any other reason,
    the file must be corrected; if it was corrected since the refusal, a restart loads it.
    """
    reason = refusal.about
    is_corrected = _was_corrected_since(node, refusal)
    needs_start_to_load = _NEEDS_START in reason
    remedies: tuple[Remedy, ...]
    if needs_start_to_load:
        remedies = load_or_revert(cluster, node, is_refused=not is_corrected)
    elif is_corrected:
        remedies = (restart((node.name,), "its files were corrected since, and it then loads them"),)
    else:
        remedies = (edit("nats.config", (node.name,), "correct the refused setting"),)
    quoted_reason = f"Reported by the server: {reason}. " if reason else ""
    return node_finding(
        title=f"The server of {node.name} refused to reload nats.config",
        detail=f"{quoted_reason}The former configuration stays in effect until the next start.",
        evidence=(*evidence, EvidenceEntry(node.name, refusal.where, "Reloaded server configuration", refusal.text)),
        remedies=remedies,
    )
