"""Configuration that differs between nodes where it must be the same."""

from __future__ import annotations

from itertools import takewhile

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    DamagedFiles,
    Difference,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    Remedy,
    RequestEffect,
    Seen,
    Setting,
    SettingChange,
    Severity,
    Subject,
    check,
    differences,
)
from symphony_doctor.internal_api import is_unusable, node_finding

from ..common.causes import IDENTITY, of_subject_on_node, on_same_node
from ..common.terminating import require_staying, terminating
from ..common.unread import if_outvoted
from ..common.wording import Settings, comparable_secrets, listing
from ..remedies.commands import edit
from .deliberate import first_lacking, is_key, with_directions
from .false_majority import is_misspelt, with_true_model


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
    a JWT that is not valid is never copied over a valid one.

    By hand: copy the correct value from another node, keep network.uiport, and restart the instance.

    Verify: `symphony-doctor run` with all nodes' directories.
    """
    values = yield from require_staying(cluster, lambda node: node.symphony_config)
    # a group without keys sets nothing: the same as no group
    settings = {
        node: tuple(each for each in seen.value.settings if each.shown != "{}") for node, seen in values.items()
    }
    settings = yield from comparable_secrets(settings, {node: seen.value.fingerprints for node, seen in values.items()})
    paths = {node: seen.where for node, seen in values.items()}
    for difference in differences(settings, ignore=lambda path: path == ("network", "uiport")):
        yield _file_differs(cluster, "symphony.config", difference, paths, settings)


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
    values = yield from require_staying(cluster, lambda node: node.nats_config)
    settings = {node: tuple(map(_comparable, seen.value.settings)) for node, seen in values.items()}
    settings = yield from comparable_secrets(settings, {node: seen.value.fingerprints for node, seen in values.items()})
    unknown = {
        node: tuple(each for each in seen.value.unknown if not _differs_by_right(each.path))
        for node, seen in values.items()
    }
    yield from (Gap(node, values[node].value.unresolved) for node, found in unknown.items() if found)
    paths = {node: seen.where for node, seen in values.items()}
    for difference in differences(settings, ignore=_differs_by_right, unknown=unknown):
        written = {shown for shown, where in difference.values.values() if where}
        if written == {_DEFAULTS.get(difference.path)}:
            continue
        yield _file_differs(cluster, "nats.config", difference, paths, settings)
    if len(values) < len(cluster.nodes):
        compared = frozenset(each.path for found in settings.values() for each in found)
        yield from _running_drift(cluster, compared)


def _running_drift(cluster: Cluster, compared: frozenset[tuple[str, ...]]) -> Iterator[Finding]:
    """Compare the settings that the servers run with, but for those that were compared in files."""
    running = {
        node.name: tuple(Setting((key,), shown, node.server.where) for key, shown in node.server.value.settings)
        for node in cluster.nodes
        if isinstance(node.server, Seen) and terminating(node) is None
    }
    for difference in differences(running, ignore=lambda path: path in compared):
        key = difference.key
        odd = difference.odd
        change = f"set {key} to {difference.usual}" if difference.model else f"set {key} to one value on all nodes"
        setting = SettingChange(key, "set", difference.usual) if difference.model else SettingChange(key)
        yield _differs(cluster, "nats.config", difference, {}, edit("nats.config", odd, change, setting=setting))


_STORE_KEY = ("jetstream", "key")
_ORIGINS = ("websocket", "allowed_origins")


def _comparable(setting: Setting) -> Setting:
    """Take any certificate or store key of a node for that of another: each may have its own."""
    if setting.path == _STORE_KEY:
        return replace(setting, shown="a key")
    return replace(setting, shown="a file") if setting.path[-1:] in {("cert_file",), ("key_file",)} else setting


def _differs_by_right(path: tuple[str, ...]) -> bool:
    named = any(name in _PER_NODE or name in _IDENTITY_KEYS for name in path[:1])
    return named or path in _PER_NODE_INNER or path in _OF_OTHER_CHECKS


def _file_differs(
    cluster: Cluster, file: str, by_majority: Difference, paths: Mapping[str, str], settings: Settings
) -> Finding:
    """Return the finding for a difference between files, with the remedy that the evidence supports."""
    difference = with_true_model(cluster, file, by_majority)
    if unjudged := _with_key_of_unknown_identity(cluster, difference, settings):
        remedy = Remedy(
            f"Let the doctor read nats.config of {listing(unjudged)}",
            (),
            preconditions=("Do not replace this key yet: it may belong to a separate identity",),
        )
        return _differs(cluster, file, difference, paths, remedy)
    remedy = _align(file, difference, settings)
    if difference.model != by_majority.model:
        # most nodes may have removed the setting on purpose
        remedy = replace(remedy, is_choice=remedy.action is not None)
        return replace(_differs(cluster, file, difference, paths, remedy), remedies=(remedy,))
    if is_misspelt(difference, settings):
        # the key with the right name is a finding too, and one plan repairs both
        return _differs(cluster, file, difference, paths, replace(remedy, is_choice=False))
    if _removes_key(cluster, remedy, settings):
        remedy = Remedy(f"Find out why only {listing(difference.odd)} has {difference.key}, and do not remove it", ())
    return with_directions(cluster, file, _differs(cluster, file, difference, paths, remedy), difference, settings)


def _with_key_of_unknown_identity(cluster: Cluster, difference: Difference, settings: Settings) -> list[str]:
    """Return the odd nodes whose value is a key, and whose nats.config was not read. An edit by hand keeps no copy."""
    names = []
    for node in cluster.nodes:
        config = node.nats_config
        if node.name not in difference.odd or isinstance(config, Seen) or is_unusable(config):
            continue
        own = (setting for setting in settings.get(node.name, ()) if setting.path == difference.path)
        if any(is_key(cluster, node.name, setting) for setting in own):
            names.append(node.name)
    return names


def _removes_key(cluster: Cluster, remedy: Remedy, settings: Settings) -> bool:
    """Tell whether a remedy removes a seed, a JWT or the salt that the other nodes lack. It can be the only copy."""
    parameters = dict(remedy.parameters)
    if parameters.get("operation") != "unset" or parameters["file"] != "symphony.config":
        return False
    return any(
        f"{setting.key}.".startswith(f"{parameters['key']}.") and is_key(cluster, name, setting)
        for name in parameters["nodes"].split(",")
        for setting in settings.get(name, ())
    )


def _differs(cluster: Cluster, file: str, difference: Difference, paths: Mapping[str, str], remedy: Remedy) -> Finding:
    key = difference.key
    odd = difference.odd
    kind = Kind.SYMPHONY_CONFIG if file == "symphony.config" else Kind.NATS_CONFIG if paths else Kind.SERVER
    may = "network.uiport" if file == "symphony.config" else "addresses, paths and the cluster block"
    return node_finding(
        title=f"{key} in {file} differs on {listing(odd)}",
        detail=f"Only {may} may differ between the nodes of a cluster.",
        subject=Subject("setting", f"{file}/{key}"),
        nodes=odd,
        evidence=(
            EvidenceEntry(node, where or paths[node], difference.usual, shown)
            for node, (shown, where) in sorted(difference.values.items())
        ),
        remedies=if_outvoted(cluster, kind, odd, remedy),
    )


def _align(file: str, difference: Difference, settings: Settings) -> Remedy:
    key = difference.key
    odd = difference.odd
    model = difference.model
    if difference.path == _STORE_KEY:
        # a server cannot read an encrypted store without its key, but encrypts one when it gets a key
        encrypted = [node for node, (_, where) in sorted(difference.values.items()) if where]
        plain = [node for node in difference.values if node not in encrypted]
        change = f"set {key} to the value of {encrypted[0]} (its store cannot be read without the key)"
        return edit(file, plain, change, setting=SettingChange(key, "copy", encrypted[0]), is_choice=False)
    if difference.path[:2] == _ORIGINS:
        # users whose address is removed can no longer connect
        key = ".".join(_ORIGINS)
        change = f"set {key} to one list that has every address that users open"
        return edit(file, difference.values, change, setting=SettingChange(key))
    if model is None:
        return edit(file, odd, f"choose the correct value of {key} for all nodes")
    usual = {each.path for each in settings[model]}
    # a list is copied or removed as a whole
    path = tuple(takewhile(lambda name: not name.isdecimal(), difference.path))
    if lacking := first_lacking(path, usual):
        # a part of a block can be worse than none: with half of a tls block no server starts
        key = ".".join(lacking)
        change = f"remove {key}" if lacking == path else f"remove the {key} block"
        return edit(file, odd, change, setting=SettingChange(key, "unset"))
    if file == "nats.config":
        path = min((first_lacking(path, {each.path for each in settings[node]}) or path for node in odd), key=len)
    key = ".".join(path)
    setting = SettingChange(key, "copy", model)
    is_choice = "tls" in path or path != difference.path
    return edit(file, odd, f"set {key} to the value of {model}", setting=setting, is_choice=is_choice)
