"""Configuration files: readable, complete, and the same where they must be."""

from __future__ import annotations

import re
from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    ConfigProblem,
    CopyConfiguration,
    DamagedFiles,
    EvidenceEntry,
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
    State,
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
    describe_keys,
    effective,
    gaps_in,
    is_absent,
    is_unusable,
    is_written_since_start,
    items_of,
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
from ..common.unread import read_first
from ..common.wording import listing, verb
from ..remedies.commands import RESTART, copy_key, edit, restart, set_key
from ..remedies.identities import ADAPT_COPY
from ..remedies.lost_machines import replace_machines
from ..remedies.starting import lacks_store_key
from ..remedies.unloaded_edits import load_or_revert
from .deliberate import first_lacking
from .symphony_not_loaded import symphony_not_loaded

_PLACE = re.compile(r"(?::\d+){1,2}$")
"""Line and column behind the path of a file."""

_ENCODING = re.compile(r"(?P<path>.+?):1:1: .*?(?:(?P<wide>UTF-(?:16|32))$|a byte order mark(?! of))")
"""How the parsers report a file that is not plain UTF-8."""

_LACKING = frozenset(
    {State.NOT_ASKED, State.DENIED, State.TIMED_OUT, State.UNREACHABLE, State.INTERRUPTED, State.CONTRADICTORY}
)
_WIZARD = "Symphony shows the setup wizard when it starts without them"
_NO_WIZARD = "Do not run the wizard there, because it would create a second identity."

_NOT_READ = frozenset({Reason.LINK_NOT_FOLLOWED, Reason.ONLY_DATA})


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
        if is_absent(node.symphony_config) and is_absent(node.nats_config) and (source := _with_identity(cluster)):
            yield _without_files(cluster, node, source)
            continue
        for name, evidence in (("symphony.config", node.symphony_config), ("nats.config", node.nats_config)):
            if isinstance(evidence, Missing) and _is_unknown(evidence):
                yield Gap(node.name, evidence)
            elif isinstance(evidence, Missing):
                yield _unreadable(node, name, evidence.where, evidence.why)
            elif isinstance(evidence.value, NatsConfig) and (first := first_problem(node, evidence.value)):
                # the message on a missing include has its place already
                message = first.message.removeprefix(f"{first.where}: ")
                lacking = _lacking_settings(cluster, node)
                found = _unreadable(node, name, first.where, f"{first.where}: {message}", is_parsed=True, lacks=lacking)
                yield replace(found, subject=_subject(node, first)) if first.key else found
            elif name == "nats.config" and node.is_down and (missing := missing_certificates(node)):
                text = f"The certificate file {missing[0]} does not exist"
                yield _unreadable(node, name, evidence.where, text, is_parsed=True)
            elif isinstance(evidence.value, NatsConfig) and evidence.value.unknown and not node.is_up:
                # a server that runs has accepted the value
                yield Gap(node.name, evidence.value.unresolved)


def _lacking_settings(cluster: Cluster, node: Node) -> str:
    """List the settings that all intact peers have and a nats.config lacks. Its error may only follow from that."""
    models = [{setting.path[:2] for setting in model.settings} for _, model in nats_models(cluster, node)]
    if not models:
        return ""
    config = node.nats_config.get()
    own = {setting.path for setting in config.settings}
    paths = {first_lacking(path, own) for path in set.intersection(*models)}
    keys = sorted(".".join(path) for path in paths if path and not path[-1].isdecimal())
    return listing((key for key in keys if config.lacking(key) is None), most=3)


def _is_unknown(evidence: Missing) -> bool:
    """Tell whether only the doctor cannot read a file. The server may have a permission that the doctor lacks."""
    return evidence.state in _LACKING or evidence.reason in _NOT_READ


def _subject(node: Node, problem: ConfigProblem) -> Subject:
    """Return the subject of the check that compares this setting between nodes."""
    return Subject("node", node.name) if problem.key == "server_name" else Subject("cluster", problem.key)


def _with_identity(cluster: Cluster) -> str | None:
    return next((each.name for each in cluster.nodes if _has_identity(each.symphony_config, each.nats_config)), None)


def _without_files(cluster: Cluster, node: Node, source: str) -> Finding:
    """Report a node that has neither file: both are copied at once."""
    files = {"symphony.config": node.symphony_config, "nats.config": node.nats_config}
    symphony, nats = (
        _unreadable(node, name, evidence.where, evidence.why)
        for name, evidence in files.items()
        if isinstance(evidence, Missing)
    )
    copy = _copy(source, node.name)
    return replace(
        nats,
        title=f"{node.name} has neither symphony.config nor nats.config",
        detail=f"{_WIZARD}. {_NO_WIZARD}",
        evidence=(*symphony.evidence, *nats.evidence),
        remedies=(*replace_machines(cluster), replace(copy, condition=f"the machine of {node.name} is new")),
    )


def _unreadable(node: Node, name: str, where: str, why: str, *, is_parsed: bool = False, lacks: str = "") -> Finding:
    # the shell's own words for looking at the file, as the doctor cannot know which of the reasons it is
    path = path_argument(_PLACE.sub("", where) or name)
    place = _PLACE.search(where)
    # an included file is opened by its own path
    file = name if path.endswith(f"/{name}") else path
    if (saved := _ENCODING.match(why)) is not None:
        path = path_argument(saved["path"])
        remedy = _recode(node, name, path, saved["wide"])
    elif place is not None:
        line = place[0].split(":")[1]
        change = f"check line {line}, restore {lacks} as on the other nodes" if lacks else f"correct line {line}"
        remedy = edit(file, (node.name,), change, setting=SettingChange("", line=int(line)))
    else:
        evidence = node.nats_config if name == "nats.config" else node.symphony_config
        title = f"Check {name} on {node.name}, and correct its contents or permissions"
        if isinstance(evidence, Missing) and is_unusable(evidence):
            title = f"Restore {name} on {node.name} from a backup or from your deployment"
        # the rebuild from the peers comes before this, wherever it is possible
        remedy = Remedy(title, on_each((node.name,), Inspect(("ls", "-l", NodePath(path)))), is_last_resort=True)
    return node_finding(
        title=f"{node.name} cannot start with its {name}" if is_parsed else f"Cannot read {name} on {node.name}",
        detail=f"It lacks {lacks}, which the other nodes have. {why}." if lacks else f"{why}.",
        subject=Subject("file", f"{node.name}/{name}"),
        evidence=EvidenceEntry(node.name, where, f"a readable, valid {name}", why),
        remedies=remedy,
    )


def _recode(node: Node, name: str, path: str, encoding: str | None) -> Remedy:
    file = name if path.endswith(f"/{name}") else path
    if encoding is not None:
        return edit(file, (node.name,), f"convert it from {encoding} to UTF-8 without a byte order mark")
    return Remedy(
        f"Remove the invisible byte order mark from {file} on {node.name}, and restart Symphony there",
        on_each((node.name,), remove_byte_order_mark(path), RESTART),
        Risk.DISRUPTIVE,
    )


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

    By hand: put the jetstream block of another node into nats.config and restart.

    Verify: `nats server report jetstream` lists the node.
    """
    values = yield from require(cluster, lambda node: node.jetstream_enabled)
    for node in cluster.nodes:
        seen = values.get(node.name)
        if seen is None or seen.value:
            continue
        block = node.nats_config.value.jetstream if isinstance(node.nats_config, Seen) else None
        configured = block is not None and block.enabled
        if block is None and effective.option_for(node, "jetstream.enabled") and effective.was_reloaded(node):
            yield _off_after_reload(node, seen.where)
            continue
        if configured and node.is_up and is_written_since_start(cluster, node, "nats.config"):
            yield _off_before_edit(node, seen.where)
            continue
        by_itself = configured and node.is_up
        still_on = not configured and isinstance(node.jetstream, Seen) and node.jetstream.value.enabled
        yield node_finding(
            title=f"JetStream is off {'in nats.config ' if still_on else ''}on {node.name}",
            detail=(
                f"nats.config enables JetStream, but the server of {node.name} disabled it."
                if by_itself
                else f"nats.config disables JetStream. The server of {node.name} still runs it until its next start."
                if still_on
                else f"Without JetStream, {node.name} cannot serve stream replicas or vote for the quorum."
            ),
            evidence=EvidenceEntry(node.name, seen.where, "JetStream on", "JetStream off"),
            remedies=(
                (
                    Remedy(
                        f"Find the cause on {node.name}, which is usually a full or read-only disk",
                        on_each(
                            (node.name,),
                            Inspect(("df", "-h"), is_inside=True),
                            ReadLog(grep=("-i", "DISABLED")),
                        ),
                    ),
                    restart((node.name,), "that enables JetStream", condition="you have removed the cause"),
                )
                if by_itself
                else _enable(node, _with_jetstream(cluster, values))
            ),
        )


def _off_after_reload(node: Node, where: str) -> Finding:
    """Report a server that has JetStream only from its command line: a reload can forget that option."""
    store = effective.option_for(node, "jetstream.store_dir")
    directory = store.value if store else "the present directory of its data"
    finding = node_finding(
        title=f"JetStream is off on {node.name} after a reload",
        detail="Only its command line enables JetStream. A reload applies nats.config, which has no jetstream block.",
        evidence=EvidenceEntry(node.name, where, "JetStream on", "JetStream off"),
        remedies=edit("nats.config", (node.name,), f"add a jetstream block whose store_dir is {directory}"),
    )
    return replace(finding, explains=("AC006",))


def _off_before_edit(node: Node, where: str) -> Finding:
    """Report a server without JetStream whose nats.config enables it, and was written after the start."""
    return node_finding(
        title=f"JetStream is off on {node.name}",
        detail="nats.config enables JetStream, but was written after the server started.",
        evidence=EvidenceEntry(node.name, where, "JetStream on", "JetStream off"),
        remedies=restart((node.name,), "the server has not loaded its nats.config"),
    )


def _enable(node: Node, model: str | None) -> Remedy:
    key = "jetstream.enabled"
    if setting_of(node, key) is not None:
        return set_key((node.name,), key, "true")
    change = "add the jetstream block of the other nodes" if model else "add a jetstream block with its store_dir"
    return copy_key((node.name,), change, key="jetstream", model=model)


def _with_jetstream(cluster: Cluster, enabled: Mapping[str, Seen[bool]]) -> str | None:
    """Return a node whose nats.config has a jetstream block that is on."""
    configs = known(cluster, lambda node: node.nats_config)[0]
    having = {name for name, seen in configs.items() if seen.value.jetstream is not None}
    return next((name for name, seen in enabled.items() if seen.value and name in having), None)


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
        if _has_identity(symphony, nats) or (isinstance(symphony, Missing) and isinstance(nats, Missing)):
            continue
        lacking = nats.value.lacking("operator") if isinstance(nats, Seen) else None
        if lacking is not None:
            yield Gap(node.name, lacking)
            continue
        source = _with_identity(cluster)
        yield node_finding(
            title=f"{node.name} is not set up: its configuration contains no identity",
            detail=f"With this symphony.config and nats.config, Symphony starts the setup wizard. {_NO_WIZARD}",
            evidence=EvidenceEntry(
                node.name,
                symphony.where if isinstance(symphony, Seen) else nats.where,
                "an operator JWT, an account JWT or a seed",
                "none",
            ),
            remedies=_copy(source, node.name) if source is not None else (),
        )


def _has_identity(symphony: Seen[SymphonyConfig] | Missing, nats: Seen[NatsConfig] | Missing) -> bool:
    if isinstance(symphony, Seen) and symphony.value.has_identity:
        return True
    return isinstance(nats, Seen) and bool(nats.value.operators)


def _copy(source: str, node: str) -> Remedy:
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
    newer file is a warning if /api/v1/symphonyinfo announces another OIDC issuer. Otherwise it is only information,
    because the content may be the same. It is not reported if another node has had the same settings since before that
    start, unless `fix` has edited the file.

    What else it could be: an administrator is editing the file, and will restart the node soon.

    By hand: if the server refused the edit, or the other nodes contradict it, put the former value back. If the edit is
    intended, check the file with `symphony-doctor run --offline --select CF001`, and restart the node.

    Verify: `symphony-doctor run` shows no CF011.
    """
    yield from symphony_not_loaded(cluster)
    changed: list[Finding] = []
    for node in cluster.nodes:
        if node.is_down or terminating(node) is not None:
            continue
        state = effective.file_state(node)
        if state is effective.FileState.LOADED:
            continue
        pending = effective.pending_settings(node)
        entries = (*_digests(node), *(_difference(node, setting) for setting in pending))
        if refused := _refused_reload(node):
            yield _with_differences(_not_loaded(cluster, node, refused, entries), pending)
        elif state is effective.FileState.CHANGED and lacks_store_key(node):
            yield _lost_key(node.name, entries[0])
        elif state is effective.FileState.CHANGED or pending:
            changed.append(_with_differences(_changed_since(cluster, node, entries), pending))
        elif not entries:
            yield from gaps_in(node.name, node.nats_config, node.server, node.log)
    yield from _once_for_shared_file(cluster, changed)


def _once_for_shared_file(cluster: Cluster, findings: list[Finding]) -> Iterator[Finding]:
    """Yield findings about an edit that is not loaded, with one for all pods that only need to load the same object."""
    shared: dict[tuple[ObjectKey, str], list[Finding]] = {}
    for finding in findings:
        origin = origin_of(node_of(cluster, finding.nodes[0]), "nats.config")
        if origin is None or len(finding.remedies) > 1:
            yield finding
        else:
            shared.setdefault((origin, finding.detail), []).append(finding)
    for (origin, _), group in shared.items():
        names = [finding.nodes[0] for finding in group]
        pods = f"{listing(names)} {verb(len(names), 'does', 'do')}"
        yield replace(
            group[0],
            title=f"{pods} not use the present {describe_keys([origin])} yet",
            subject=Subject("file", f"{origin.name}/nats.config"),
            nodes=tuple(names),
            evidence=tuple(chain.from_iterable(finding.evidence for finding in group)),
            remedies=(restart(names),),
            former_subjects=tuple(finding.subject for finding in group),
        )


def _digests(node: Node) -> tuple[EvidenceEntry, ...]:
    """Return the digests of the file and of the loaded configuration, if both are known."""
    file = node.nats_config.value.digest if isinstance(node.nats_config, Seen) else ""
    loaded = node.server.value.config_digest if isinstance(node.server, Seen) else ""
    if not file or not loaded:
        return ()
    return (EvidenceEntry(node.name, node.server.where, f"config_digest {file[:19]}", loaded[:19]),)


def _difference(node: Node, setting: effective.EffectiveSetting) -> EvidenceEntry:
    running, written = setting.shown
    return EvidenceEntry(node.name, node.server.where, f"{setting.key} {written}", running)


def _with_differences(finding: Finding, pending: list[effective.EffectiveSetting]) -> Finding:
    """Name the values that the server still has from the former file, and claim what follows from them."""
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


def _changed_since(cluster: Cluster, node: Node, entries: tuple[EvidenceEntry, ...]) -> Finding:
    block = node.nats_config.get().cluster
    running = node.route_tls
    is_changed = block is not None and isinstance(running, Seen) and block.has_tls != running.value
    first = read_first(cluster, Kind.NATS_CONFIG, "whether TLS is the same there") if is_changed else ()
    return node_finding(
        title=f"The server of {node.name} does not use the present nats.config yet",
        detail="The file has changed since the server loaded it. The change has no effect until Symphony restarts.",
        evidence=entries,
        remedies=first or load_or_revert(cluster, node, is_refused=False),
    )


def _lost_key(node: str, entry: EvidenceEntry) -> Finding:
    change = "set jetstream.key to the former key again"
    return node_finding(
        title=f"{node} cannot start with its present nats.config: jetstream.key is missing",
        detail="The store is encrypted. Without its key, the next start will fail.",
        evidence=entry,
        remedies=edit("nats.config", (node,), change, setting=SettingChange("jetstream.key")),
        severity=Severity.ERROR,
    )


def _is_corrected(node: Node, refused: LogEvent) -> bool:
    """Tell whether the files that made a reload fail were repaired since."""
    if not isinstance(node.nats_config, Seen) or cannot_start(node):
        return False
    config = node.nats_config.value
    if _TLS_FILE_ERROR.search(refused.about) and config.tls_files is not None:
        return True
    # a log can round its times down to the second
    return refused.last_at is not None and (config.written_at or 0.0) > refused.last_at + 1


def _not_loaded(cluster: Cluster, node: Node, refused: LogEvent, entries: tuple[EvidenceEntry, ...]) -> Finding:
    reason = refused.about
    is_corrected = _is_corrected(node, refused)
    remedies: tuple[Remedy, ...]
    if _NEEDS_START in reason:
        remedies = load_or_revert(cluster, node, is_refused=not is_corrected)
    elif is_corrected:
        remedies = (restart((node.name,), "its files were corrected since, and it then loads them"),)
    else:
        remedies = (edit("nats.config", (node.name,), "correct the refused setting"),)
    return node_finding(
        title=f"The server of {node.name} refused to reload nats.config",
        detail=(f"Reported by the server: {reason}. " if reason else "")
        + "The former configuration stays in effect until the next start.",
        evidence=(*entries, EvidenceEntry(node.name, refused.where, "Reloaded server configuration", refused.text)),
        remedies=remedies,
    )
