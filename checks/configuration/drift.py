"""Configuration that differs between nodes where it must be the same."""

from __future__ import annotations

from collections.abc import Generator
from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    DamagedFiles,
    Doctor,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    NatsConfig,
    Remedy,
    RequestEffect,
    Seen,
    Setting,
    SettingChange,
    SettingDifference,
    Severity,
    Subject,
    check,
    differences,
)
from symphony_doctor.internal_api import is_unusable, is_written_since_start, node_finding

from ..common.causes import IDENTITY, of_subject_on_node, on_same_node
from ..common.terminating import require_staying, terminating
from ..common.unread import if_outvoted
from ..common.wording import Settings, comparable_secrets, listing
from ..remedies.commands import edit
from .deliberate import first_lacking, is_key, is_seed_or_jwt, with_choice_of_value, without_list_index
from .false_majority import is_misspelt, with_trustworthy_model

_DOCUMENTED_GROUPS = ("naming.", "oidc.", "rbac.")
_MAX_DIFFERENCES = 200
"""A file with more differences is reported as a whole. Each remedy for a single one takes a pass over the file."""
_MIN_OWN_VALUES = 3
"""With two nodes, one mistake gives each of them a value of its own."""


@check(
    "CF008",
    name="config-drift",
    severity=Severity.ERROR,
    needs=(Kind.SYMPHONY_CONFIG,),
    explained_by=(*IDENTITY, *on_same_node("ID003", "CF006", "CF014")),
    compares=True,
    affects_requests=RequestEffect.NONE,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def config_drift(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A key of symphony.config differs between nodes; only network.uiport may differ.

    What it means: the behaviour for users depends on the node that the load balancer selects; some nodes may refuse
    their login. If the key is part of the identity, the node does not replicate.

    How it is seen: the doctor compares symphony.config key by key, and secret values by fingerprint. The secrets in
    bundles can be compared only if the nodes share the operator's seed. A pod that terminates is not compared.

    What else it could be: a change that was not copied to the other nodes yet. If the file with the odd value is the
    newer one and its node works, you choose: the report has one command that reverts the change, and one that copies it
    to the other nodes. Keys and the salt are never copied that way. A missing or empty value is not such a change.
    If most nodes lack a key and their files are newer, the remedy copies it from the node that still has it. A seed or
    a JWT that is not valid is never copied over a valid one. An undocumented key with which each node runs with a value
    of its own is only information: Symphony may have written it.

    By hand: copy the correct value from another node, keep network.uiport, and restart the instance.

    Verify: `symphony-doctor run` with all nodes' directories.
    """
    # a node whose file is unknown, or whose pod terminates, yields a gap and is left out
    configs = yield from require_staying(cluster, lambda node: node.symphony_config)
    settings = {name: _without_empty_groups(config.value.settings) for name, config in configs.items()}
    # secrets are stored as keyed fingerprints, and are blanked out unless all nodes have used the same key
    fingerprints = {name: config.value.fingerprints for name, config in configs.items()}
    settings = yield from comparable_secrets(settings, fingerprints)
    file_paths = {name: config.where for name, config in configs.items()}
    found = list(differences(settings, ignore=lambda path: path == ("network", "uiport")))
    if len(found) > _MAX_DIFFERENCES:
        nodes = sorted(set(chain.from_iterable(difference.odd for difference in found)))
        yield node_finding(
            title=f"symphony.config differs in {len(found):,} settings on {listing(nodes)}",
            detail="Only network.uiport may differ between the nodes of a cluster.",
            subject=Subject("setting", "symphony.config"),
            evidence=(EvidenceEntry(node, file_paths[node], "the same on all nodes", "another file") for node in nodes),
            remedies=(Remedy("Compare the files, and find out which one is right", (Doctor("diff"),)),),
        )
        return
    for difference in found:
        if _may_be_own_value(cluster, difference):
            remedy = Remedy("Do not copy the value unless Symphony's documentation says that it is shared", ())
            finding = _difference_finding(cluster, "symphony.config", difference, file_paths, remedy)
            yield replace(finding, detail="Each node runs with a value of its own.", severity=Severity.INFO)
        else:
            yield _file_difference_finding(cluster, "symphony.config", difference, file_paths, settings)


def _may_be_own_value(cluster: Cluster, difference: SettingDifference) -> bool:
    """Tell whether Symphony may have written a setting for each node, such as an ID or a seed that it has encrypted.

    That is an undocumented key with another value on each of three or more nodes, which all run with their files.
    """
    key = difference.key.lower()
    is_documented = key.startswith(_DOCUMENTED_GROUPS) or "salt" in key
    values = {shown for shown, _ in difference.values.values()}
    if is_documented or len(values) < max(cluster.size, _MIN_OWN_VALUES):
        return False
    for node in cluster.nodes:
        _, where = difference.values[node.name]
        is_edited = is_written_since_start(cluster, node, "symphony.config")
        if not node.is_up or is_edited or is_seed_or_jwt(cluster, node.name, where):
            return False
    return True


def _without_empty_groups(settings: tuple[Setting, ...]) -> tuple[Setting, ...]:
    """Drop the groups without keys. They set nothing, so they equal an absent group."""
    return tuple(setting for setting in settings if setting.shown != "{}")


# aliases, such as monitor_port and system, are read under the names that stand here
_PER_NODE = frozenset(
    {
        "host", "port", "listen", "server_name", "logfile", "store_dir", "http", "http_port", "https", "https_port",
        "cluster", "client_advertise", "pid_file", "ports_file_dir", "server_tags", "server_metadata", "prof_port",
    }
)  # fmt: skip
_IDENTITY_KEYS = frozenset({"operator", "system_account", "resolver_preload"})
_PER_NODE_INNER = frozenset(
    {
        ("websocket", "port"), ("websocket", "listen"), ("websocket", "host"), ("websocket", "advertise"),
        ("mqtt", "port"), ("mqtt", "listen"), ("mqtt", "host"),
        ("leafnodes", "port"), ("leafnodes", "listen"), ("leafnodes", "host"), ("leafnodes", "advertise"),
        ("leafnodes", "leafnode_advertise"),
        ("gateway", "port"), ("gateway", "listen"), ("gateway", "host"), ("gateway", "advertise"),
        ("jetstream", "store_dir"), ("jetstream", "prev_key"),
    }
)  # fmt: skip
_OF_OTHER_CHECKS = frozenset(
    {
        # CF003
        ("jetstream", "max_mem"), ("jetstream", "max_file"),
        # CF005
        ("resolver", "interval"),
    }
)  # fmt: skip

_DEFAULTS = {
    ("debug",): "false", ("trace",): "false", ("trace_verbose",): "false", ("logtime",): "true",
    ("logtime_utc",): "false", ("max_payload",): "1048576", ("max_control_line",): "4096",
    ("max_pending",): "67108864", ("max_connections",): "65536", ("ping_interval",): "120s", ("ping_max",): "2",
    ("write_deadline",): "10s", ("lame_duck_duration",): "120s", ("lame_duck_grace_period",): "10s",
    ("jetstream", "enabled"): "true", ("jetstream", "sync_interval"): "120s",
    ("websocket", "same_origin"): "false", ("websocket", "compression"): "false",
    ("resolver", "allow_delete"): "false", ("resolver", "hard_delete"): "false", ("resolver", "timeout"): "1.9s",
}  # fmt: skip
"""What the server takes where a key is not set (const.go, opts.go)."""


@check(
    "CF009",
    name="nats-config-drift",
    severity=Severity.WARNING,
    needs=(Kind.NATS_CONFIG,),
    explained_by=(
        *IDENTITY,
        *on_same_node("CF002", "CF006", "CF001", "RT007", "CF004", "CF014"),
        *of_subject_on_node("CF010"),
    ),
    compares=True,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def nats_config_drift(cluster: Cluster) -> Iterator[Finding | Gap]:
    """nats.config differs between nodes in more than addresses, paths and the cluster block.

    What it means: the nodes behave differently, for example in limits, resolver intervals or TLS.

    How it is seen: the doctor parses nats.config like the server and compares it key by key. These keys may differ:
    host, port, listen, server_name, the WebSocket port, log, store_dir, monitoring and the cluster block
    (specification, step 2). Other checks compare the identities (ID001 to ID003), JetStream's limits (CF003) and the
    resolver's interval (CF005). Certificate files and encryption keys are not compared. Paths in a node's own directory
    are compared relative to it. A key that is not set has the server's default. If files are missing, the doctor
    compares the limits and timeouts that the servers report (VARZ). A pod that terminates is not compared.

    What else it could be: a node with less memory or disk that has lower limits on purpose. If the file with the odd
    value is the newer one and its node works, you choose between the two values, as for CF008.

    By hand: set the same value on all nodes and restart them one at a time.

    Verify: `symphony-doctor run` with all nodes' directories.
    """
    # a node whose file is unknown, or whose pod terminates, yields a gap and is left out
    configs = yield from require_staying(cluster, lambda node: node.nats_config)
    settings = yield from _settings_to_compare(configs)
    yield from _compare_files(cluster, configs, settings)

    lacks_some_files = len(configs) < len(cluster.nodes)
    if lacks_some_files:
        # compare the remaining settings by what the running servers report
        compared_paths = frozenset(setting.path for setting in chain.from_iterable(settings.values()))
        yield from _running_drift(cluster, compared_paths)


def _settings_to_compare(configs: Mapping[str, Seen[NatsConfig]]) -> Generator[Gap, None, Settings]:
    """Return the settings of each node's nats.config in a form that can be compared between nodes.

    The doctor stores a secret only as a fingerprint that is made with a key. Fingerprints that were made with
    different keys cannot be compared, so the secrets are then blanked out, and gaps are yielded for them.
    """
    settings = {name: tuple(map(_comparable, config.value.settings)) for name, config in configs.items()}
    fingerprints = {name: config.value.fingerprints for name, config in configs.items()}
    return (yield from comparable_secrets(settings, fingerprints))


def _compare_files(
    cluster: Cluster, configs: Mapping[str, Seen[NatsConfig]], settings: Settings
) -> Iterator[Finding | Gap]:
    """Yield a finding for each of the ``settings`` in which the nodes' nats.config files differ.

    A value that the doctor cannot resolve is neither equal to that of another node nor different, so a gap is yielded
    for each node with such a value. A file that only spells out the server's default does not differ.
    """
    unresolved = {}
    for name, config in configs.items():
        unresolved[name] = tuple(
            setting for setting in config.value.unknown if not _is_exempt_from_comparison(setting.path)
        )
        if unresolved[name]:
            yield Gap(name, config.value.unresolved)

    file_paths = {name: config.where for name, config in configs.items()}
    for difference in differences(settings, ignore=_is_exempt_from_comparison, unknown=unresolved):
        if not _only_spells_out_default(difference):
            yield _file_difference_finding(cluster, "nats.config", difference, file_paths, settings)


def _only_spells_out_default(difference: SettingDifference) -> bool:
    """Tell whether every file that has the key sets it to the server's default, so that all nodes behave alike."""
    written_values = {shown for shown, where in difference.values.values() if where}
    return written_values == {_DEFAULTS.get(difference.path)}


def _running_drift(cluster: Cluster, compared_paths: frozenset[tuple[str, ...]]) -> Iterator[Finding]:
    """Yield a finding for each setting in which the running servers differ, according to VARZ.

    The settings in ``compared_paths`` are left out, because they were compared in the files already.
    """
    running_settings = {}
    for node in cluster.nodes:
        if isinstance(node.server, Seen) and terminating(node) is None:
            reported = node.server.value.settings
            running_settings[node.name] = tuple(Setting((key,), shown, node.server.where) for key, shown in reported)
    for difference in differences(running_settings, ignore=lambda path: path in compared_paths):
        key = difference.key
        # ``model`` names a node with the value that the others should get, and ``odd`` the nodes that differ from it
        has_usual_value = bool(difference.model)
        if has_usual_value:
            description = f"set {key} to {difference.usual}"
            change = SettingChange(key, "set", difference.usual)
        else:
            description = f"set {key} to one value on all nodes"
            change = SettingChange(key)
        remedy = edit("nats.config", difference.odd, description, setting=change)
        yield _difference_finding(cluster, "nats.config", difference, file_paths={}, remedy=remedy)


_STORE_KEY = ("jetstream", "key")
_ORIGINS = ("websocket", "allowed_origins")


def _comparable(setting: Setting) -> Setting:
    """Replace a store key or the path of a certificate by a fixed text, because each node may have its own."""
    if setting.path == _STORE_KEY:
        return replace(setting, shown="a key")
    return replace(setting, shown="a file") if setting.path[-1:] in {("cert_file",), ("key_file",)} else setting


def _is_exempt_from_comparison(path: tuple[str, ...]) -> bool:
    """Tell whether a setting of nats.config may differ between nodes, or is compared by another check."""
    is_top_level_exempt = any(name in _PER_NODE or name in _IDENTITY_KEYS for name in path[:1])
    return is_top_level_exempt or path in _PER_NODE_INNER or path in _OF_OTHER_CHECKS


def _file_difference_finding(
    cluster: Cluster, file: str, by_majority: SettingDifference, file_paths: Mapping[str, str], settings: Settings
) -> Finding:
    """Return the finding for a setting that differs between the nodes' files, with a remedy that is safe.

    ``by_majority`` takes the value of most nodes for the right one, and the usual remedy copies that value. The
    exceptions protect seeds and other keys from being lost, and leave deliberate changes to the operator.
    """
    # The model is the node to copy from. A minority becomes the model if it has the stronger TLS, the only value that
    # later edits have not removed, or the only valid seed or JWT.
    difference = with_trustworthy_model(cluster, file, by_majority)
    if unread_nodes := _nodes_with_key_of_unknown_identity(cluster, difference, settings):
        remedy = Remedy(
            f"Read nats.config of {listing(unread_nodes)}, to see which identity it has",
            (),
            preconditions=("Do not replace this value yet: it may belong to a separate identity",),
        )
        return _difference_finding(cluster, file, difference, file_paths, remedy)
    remedy = _align_remedy(file, difference, settings)
    is_majority_overruled = difference.model != by_majority.model
    if is_majority_overruled:
        # most nodes may have removed the setting on purpose, so the operator must confirm an automatic repair
        remedy = replace(remedy, is_choice=remedy.action is not None)
        finding = _difference_finding(cluster, file, difference, file_paths, remedy)
        # keep this remedy, also where the finding has replaced it with the advice to read further nodes
        return replace(finding, remedies=(remedy,))
    if is_misspelt(difference, settings):
        # the key with the right name is a finding too, and one plan repairs both
        return _difference_finding(cluster, file, difference, file_paths, replace(remedy, is_choice=False))
    # a seed, a JWT or the salt that the other nodes lack can be the only copy
    if _removes_key(cluster, remedy, settings):
        remedy = Remedy(f"Find out why only {listing(difference.odd)} has {difference.key}, and do not remove it", ())
    finding = _difference_finding(cluster, file, difference, file_paths, remedy)
    # if the value may have been changed on purpose, the operator can also copy it to the other nodes
    return with_choice_of_value(cluster, file, finding, difference, settings)


def _nodes_with_key_of_unknown_identity(
    cluster: Cluster, difference: SettingDifference, settings: Settings
) -> list[str]:
    """Return the deviating nodes that also differ in a seed or another key, and whose nats.config was not read.

    Without nats.config, the identity of a node is unknown. Its file may belong to a separate identity, and an operator
    who overwrites a secret by hand would keep no copy of it.
    """
    names = []
    for node in cluster.nodes:
        was_read = isinstance(node.nats_config, Seen) or is_unusable(node.nats_config)
        is_deviating = node.name in difference.odd
        if is_deviating and not was_read and _differs_in_key(cluster, node.name, difference, settings):
            names.append(node.name)
    return names


def _differs_in_key(cluster: Cluster, node_name: str, difference: SettingDifference, settings: Settings) -> bool:
    """Tell whether a node has a seed or another cryptographic key that differs: this setting, or any other."""
    model_values = {setting.path: setting.shown for setting in settings.get(difference.model or "", ())}
    differing_settings = (
        setting
        for setting in settings.get(node_name, ())
        if setting.path == difference.path or model_values.get(setting.path, setting.shown) != setting.shown
    )
    return any(is_key(cluster, node_name, setting) for setting in differing_settings)


def _removes_key(cluster: Cluster, remedy: Remedy, settings: Settings) -> bool:
    """Tell whether a remedy removes a seed, a JWT or the salt that the other nodes lack. It can be the only copy."""
    parameters = dict(remedy.parameters)
    if parameters.get("operation") != "unset" or parameters["file"] != "symphony.config":
        return False
    for name in parameters["nodes"].split(","):
        for setting in settings.get(name, ()):
            # the remedy removes either this very setting, or a group that contains it
            is_removed = f"{setting.key}.".startswith(f"{parameters['key']}.")
            if is_removed and is_key(cluster, name, setting):
                return True
    return False


def _difference_finding(
    cluster: Cluster, file: str, difference: SettingDifference, file_paths: Mapping[str, str], remedy: Remedy
) -> Finding:
    """Return the finding for a differing setting, with the value of every node as evidence.

    ``file_paths`` has the path of the file on each node. It is empty if the values come from the running servers. If
    unread nodes could turn the majority, advice to read them replaces the ``remedy``.

    ``difference.odd`` names the nodes that differ from the ``usual`` value, which most nodes have.
    """
    if file == "symphony.config":
        compared_kind = Kind.SYMPHONY_CONFIG
        may_differ = "network.uiport"
    else:
        compared_kind = Kind.NATS_CONFIG if file_paths else Kind.SERVER
        may_differ = "addresses, paths and the cluster block"
    return node_finding(
        title=f"{difference.key} in {file} differs on {listing(difference.odd)}",
        detail=f"Only {may_differ} may differ between the nodes of a cluster.",
        subject=Subject("setting", f"{file}/{difference.key}"),
        nodes=difference.odd,
        evidence=(
            EvidenceEntry(node, where or file_paths[node], difference.usual, shown)
            for node, (shown, where) in sorted(difference.values.items())
        ),
        remedies=if_outvoted(cluster, compared_kind, difference.odd, remedy),
    )


def _align_remedy(file: str, difference: SettingDifference, settings: Settings) -> Remedy:
    """Return the edit that makes a setting the same on all nodes.

    Usually, the deviating nodes get the value of the model node. The key of the store and the allowed origins are
    exceptions, because their majority value can do harm.

    ``difference.odd`` names the deviating nodes. ``difference.model`` is the node to copy from, and ``None`` if no
    value is known to be right.
    """
    # a server cannot read an encrypted store without jetstream.key, so that key is only added and never removed
    if difference.path == _STORE_KEY:
        return _add_store_key_remedy(file, difference)
    # copying one node's allowed origins could remove an address, whose users could then no longer connect
    if difference.path[:2] == _ORIGINS:
        key = ".".join(_ORIGINS)
        change = f"set {key} to one list that has every address that users open"
        # ``values`` has all nodes, so all of them are edited
        return edit(file, difference.values, change, setting=SettingChange(key))
    if difference.model is None:
        return edit(file, difference.odd, f"choose the correct value of {difference.key} for all nodes")
    return _follow_model_remedy(file, difference, difference.model, settings)


def _add_store_key_remedy(file: str, difference: SettingDifference) -> Remedy:
    """Return the edit that copies jetstream.key to the nodes that have none, even if these are the majority.

    A server cannot read an encrypted store without its key, but encrypts a plain store when it gets a key.
    """
    key = difference.key
    encrypted_nodes = [node for node, (_, where) in sorted(difference.values.items()) if where]
    plain_nodes = [node for node in difference.values if node not in encrypted_nodes]
    source = encrypted_nodes[0]
    change = f"set {key} to the value of {source} (its store cannot be read without the key)"
    return edit(file, plain_nodes, change, setting=SettingChange(key, "copy", source), is_choice=False)


def _follow_model_remedy(file: str, difference: SettingDifference, model: str, settings: Settings) -> Remedy:
    """Return the edit that copies a setting from the node ``model``, or removes it if that node does not have it.

    A list, and a block that one side lacks, is copied or removed as a whole. A part of a block can be worse than none:
    with half of a tls block, no server starts.

    ``difference.odd`` names the nodes to edit, and ``settings`` has the settings of each node. A path is a key with its
    enclosing blocks, such as ``("cluster", "tls", "ca_file")``.
    """
    path = without_list_index(difference.path)
    model_paths = {setting.path for setting in settings[model]}
    # this is the outermost block or key of the path that the model lacks; empty if the model has the setting
    if surplus_path := first_lacking(path, model_paths):
        key = ".".join(surplus_path)
        change = f"remove {key}" if surplus_path == path else f"remove the {key} block"
        return edit(file, difference.odd, change, setting=SettingChange(key, "unset"))
    if file == "nats.config":
        # if the nodes to edit lack an enclosing block, copy all of that block
        path = _outermost_lacking_path(path, difference.odd, settings)
    key = ".".join(path)
    is_list_or_block = path != difference.path
    return edit(
        file,
        difference.odd,
        f"set {key} to the value of {model}",
        setting=SettingChange(key, "copy", model),
        # `fix --yes` does not copy TLS settings, lists or blocks unless the operator selects the finding
        is_choice="tls" in path or is_list_or_block,
    )


def _outermost_lacking_path(path: tuple[str, ...], nodes: tuple[str, ...], settings: Settings) -> tuple[str, ...]:
    """Return the outermost block around ``path`` that one of the nodes lacks, or ``path`` itself if none lacks one."""
    lacking_paths = []
    for node in nodes:
        present_paths = {setting.path for setting in settings[node]}
        lacking_paths.append(first_lacking(path, present_paths) or path)
    return min(lacking_paths, key=len)
