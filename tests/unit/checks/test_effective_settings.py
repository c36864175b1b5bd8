"""The origin of each running value, and the findings that follow from a difference or from a default."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Disk, Health, Missing, Reason, Seen, Setting, Severity
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.start_faults import with_start_faults
from symphony_doctor.model.effective import SettingOrigin, effective_settings
from symphony_doctor.model.instance import Instance, Override
from symphony_doctor.model.jetstream import Position
from symphony_doctor.safety.gate import Gate, RefusalKind
from symphony_doctor.testing import NOW, changed, healthy, installed_checks, rebuilt

from .judging import causes, only, silent, with_log, with_server, with_streams

NODES = ("node1", "node2", "node3")
BUCKET = "KV_symphony_roles"


def with_config(cluster, name, **changes):
    config = cluster.node(name).nats_config
    return changed(cluster, name, nats_config=replace(config, value=replace(config.value, **changes)))


def limited(written, **changes):
    """Return a cluster whose node2 is at its limit of 10 connections."""
    cluster = with_server(healthy(), "node2", settings=(("max_connections", "10"),), max_connections=10, connections=10)
    settings = (Setting(("max_connections",), written, "nats.config:4"),) if written else ()
    return with_config(cluster, "node2", settings=settings, **changes)


def with_option(cluster, name, *override):
    return changed(cluster, name, instance=Seen(Instance(is_running=True, overrides=(Override(*override),)), "/proc"))


@pytest.mark.parametrize(
    ("written", "changes", "origin"),
    [
        ("10", {}, SettingOrigin.FILE),
        ("10", {"keys_with_variables": ("max_connections",)}, SettingOrigin.ENVIRONMENT),
        ("99", {"written_at": NOW - 5}, SettingOrigin.FORMER_FILE),
        ("99", {"digest": "sha256:0", "written_at": NOW - 5}, SettingOrigin.START),
        ("99", {"digest": "sha256:1"}, SettingOrigin.UNKNOWN),
        ("", {}, SettingOrigin.VERSION_DEFAULT),
        ("0", {}, SettingOrigin.VERSION_DEFAULT),
        ("", {"digest": "sha256:1", "written_at": NOW - 5}, SettingOrigin.UNKNOWN),
    ],
)
def test_the_origin_of_a_value(written, changes, origin):
    assert effective_settings(limited(written, **changes).node("node2"))["max_connections"].origin is origin


@pytest.mark.parametrize(
    ("written", "changes", "cause"),
    [
        ("99", {"written_at": NOW - 5}, "CF011"),
        ("99", {"digest": "sha256:0"}, "CF018"),
        ("5", {"written_at": NOW - 5}, ""),
    ],
)
def test_a_reached_limit_is_a_symptom_only_if_the_file_has_a_higher_one(written, changes, cause):
    assert list(causes(limited(written, **changes), "SV006", "CF011", "CF018").values()) == [cause]


def test_cf018_absent():
    """The server runs with the value of its file."""
    assert silent("CF018", limited("10", digest="sha256:0"))


def test_cf018_near_miss_an_option_repeats_the_file():
    """The command line has the same name as nats.config, or the server advertises another port."""
    assert silent("CF018", with_option(healthy(), "node2", "--name", "server_name", "node2"))
    assert silent("CF018", with_server(limited("10", digest="sha256:0"), "node2", client_port=443))


def test_a_name_under_which_a_server_has_joined_is_kept():
    cluster = with_server(with_option(healthy(), "node2", "-n", "server_name", "east"), "node2", server_name="east")
    (remedy,) = only("CF018", cluster).remedies
    assert "Keep the name" in remedy.title
    assert "server_name to east" in remedy.title
    assert not any(step.operation for step in remedy.procedure)


def test_a_value_that_the_program_may_set_on_all_nodes_is_information():
    assert only("CF018", limited("5", digest="sha256:0")).severity is Severity.INFO


def unloaded(*names, problem="stream not found"):
    cluster = with_streams(
        healthy(), lambda node, state: None if node in names and state.config.name == BUCKET else state
    )
    text = f"JetStream stream '{cluster.symphony_account} > {BUCKET}' is not current: {problem}"
    for name in names:
        cluster = changed(cluster, name, health=Seen(Health(ok=False, problems=(text,)), "HEALTHZ"))
    return cluster


def test_js040_absent():
    """All servers have loaded their streams."""
    assert silent("JS040", healthy())


def test_js040_near_miss_one_replica_is_missing():
    """The other servers have loaded the stream, and no limit is named. JS003 reports that."""
    assert silent("JS040", unloaded("node2"))


def test_a_stream_that_no_server_has_loaded_is_counted():
    cluster = unloaded(*NODES)
    assert cluster.stream(cluster.symphony_account, BUCKET).assigned == set(NODES)
    assert only("JS040", cluster).remedies[0].title.startswith("Restart")
    for name in NODES:
        cluster = changed(cluster, name, stream_directories=Missing.of(Reason.NO_DIRECTORY))
    assert diagnose([], cluster).overview.may_lack_streams
    assert only("JS040", cluster).nodes == NODES


def test_a_stream_that_failed_at_this_start_gets_no_plain_restart():
    reason = "insufficient storage resources available (10047)"
    logged = with_log(unloaded("node2"), (60, f'[WRN]   Error recreating stream "{BUCKET}": {reason}'))
    for cluster in (logged, unloaded("node2", problem=f"stream assignment error: {reason}")):
        found = only("JS040", cluster)
        assert found.detail.endswith(f"Reported by node2: {reason}.")
        assert not any(step.operation for remedy in found.remedies for step in remedy.procedure)


@pytest.mark.parametrize(
    ("sequences", "grounds"),
    [((9, 9, 9), set()), ((5, 9, 9), {RefusalKind.LOADING, RefusalKind.UNKNOWN}), ((9, 9), {RefusalKind.UNKNOWN})],
)
def test_only_the_newest_copies_of_an_unloaded_stream_may_return(sequences, grounds):
    cluster = unloaded(*NODES)
    for name, last in zip(NODES, sequences, strict=False):
        store = replace(
            cluster.node(name).store.get(), positions=(Position(cluster.symphony_account, BUCKET, last, NOW - 99),)
        )
        cluster = changed(cluster, name, store=Seen(store, store.path))
    assert {gate_refusal.ground for gate_refusal in Gate(cluster).gate_refusals(("node1",))} == grounds


@pytest.mark.parametrize(("disk_mb", "advice"), [(200, "to 160MB"), (150, "to one value that suits all nodes")])
def test_a_computed_limit_that_is_too_small_is_the_root_cause(disk_mb, advice):
    cluster = healthy()
    for node in cluster.nodes:
        cluster = with_config(cluster, node.name, jetstream=replace(node.nats_config.get().jetstream, max_file=None))
        jetstream = replace(node.jetstream.get(), max_storage=60 << 20, storage=120 << 20)
        store = replace(node.store.get(), disk=Disk(disk_mb << 20, (disk_mb - 120) << 20))
        cluster = changed(cluster, node.name, jetstream=Seen(jetstream, "JSZ"), store=Seen(store, store.path))
    (root,) = diagnose([check for check in installed_checks() if check.code == "CF003"], cluster).roots
    assert (root.severity, "60 MB on node1" in root.finding.detail) == (Severity.ERROR, True)
    assert advice in root.finding.remedies[0].title


def with_consumers(count, version="2.15.1", default=1000, own=-1):
    def change(_, state):
        config = replace(state.config, settings=(("max_consumers", str(own)),))
        return (
            replace(state, consumers=count, config=config)
            if state.config.name == BUCKET and not state.config.mirror
            else state
        )

    cluster = with_streams(healthy(), change)
    for name in NODES:
        cluster = with_server(cluster, name, jetstream_limits=(("default_max_consumers", default),) if default else ())
        cluster = changed(cluster, name, version=Seen(version, "VARZ"))
    return cluster


def test_co008_absent():
    """The stream has less than 90 % of the default limit."""
    assert silent("CO008", with_consumers(899))


def test_co008_near_miss_the_default_does_not_apply():
    """The stream has its own limit, or the servers have none."""
    assert silent("CO008", with_consumers(1020, own=5000))
    assert silent("CO008", with_consumers(1020, default=-1))


def test_a_count_without_the_consumers_of_one_server_is_a_lower_bound():
    cluster = with_consumers(950)
    capped = replace(
        cluster.node("node3").jetstream.get(), consumers_lacking=Missing.of(Reason.NOT_READ, "JSZ", "many")
    )
    assert "has 950 consumers" in only("CO008", cluster).title
    assert "has at least 950 consumers" in only("CO008", changed(cluster, "node3", jetstream=Seen(capped, "JSZ"))).title


def test_sv020_absent():
    """The stream is one consumer below the later default."""
    assert silent("SV020", with_consumers(999, "2.14.6", 0))
    assert only("SV020", with_consumers(1000, "2.14.6", 0)).nodes == NODES


def test_sv020_near_miss_an_upgrade_changes_nothing():
    """The stream has its own limit, or the servers have the default already."""
    assert silent("SV020", with_consumers(1020, "2.14.6", 0, own=5000))
    assert silent("SV020", with_consumers(1020))


def test_a_reload_can_turn_off_what_only_an_option_has_enabled():
    cluster = with_config(with_option(healthy(), "node2", "-js", "jetstream.enabled", "true"), "node2", jetstream=None)
    cluster = changed(cluster, "node2", jetstream_enabled=Seen(value=False, where="JSZ"))
    assert only("CF002", cluster).title == "JetStream is off in nats.config on node2"
    assert only("CF002", with_server(cluster, "node2", config_loaded_at=NOW - 9)).title.endswith("after a reload")


def test_no_node_is_restarted_with_a_system_account_that_has_jetstream():
    node = healthy().node("node2")
    accounts = tuple(replace(it, token=replace(it.token, grants_jetstream=True)) for it in node.account_claims.get())
    cluster = changed(healthy(), "node2", account_claims=Seen(accounts, "accounts"))
    assert "system account" in only("AC004", cluster).title
    assert "JetStream limits on node2" in only("AC004", cluster).title
    assert [gate_refusal.ground for gate_refusal in Gate(with_start_faults(cluster)).gate_refusals(("node2",))] == [
        RefusalKind.CONFIGURATION
    ]


@pytest.mark.parametrize(("size", "command"), [(3, "join"), (5, "remove-node")])
def test_a_node_that_blocks_a_stream_can_be_started_or_given_up(size, command):
    def block(node, state):
        if state.config.name != BUCKET or state.config.mirror:
            return state
        return replace(state, leader="", config=replace(state.config, num_replicas=2)) if node == "node1" else None

    def remedies(cluster):
        cluster = rebuilt(
            cluster,
            [
                replace(node, directory=f"ssh://{node.name}/opt", pod=Missing.of(Reason.NO_CONTAINER))
                for node in cluster.nodes
            ],
        )
        down = Seen(replace(cluster.node("node2").running.get(), up=False), "")
        return only("QU002" if size == 3 else "QU004", changed(cluster, "node2", running=down)).remedies

    start, give_up = remedies(with_streams(healthy(size), block))
    assert start.title.startswith("Start Symphony on node2")
    assert give_up.is_alternative
    assert give_up.lines[0].startswith(f"symphony-doctor {command} ")
    assert give_up.costs[0].startswith(("Giving it up loses", "Giving it up can lose"))
    assert remedies(healthy(size)) == (start,)


def test_no_upgrade_is_advised_for_a_node_whose_next_start_loses_data():
    cluster = changed(healthy(), "node3", version=Seen("2.15.9", "VARZ"))
    assert only("SV001", cluster).remedies[0].title.startswith("Upgrade node1 and node2")
    name = replace(cluster.node("node2").nats_config.get().server_name, value="east")
    renamed = with_config(cluster, "node2", server_name=name, written_at=NOW - 5)
    (found,) = diagnose([check for check in installed_checks() if check.code == "SV001"], renamed).findings
    assert found.finding.remedies[0].preconditions[0].startswith("Do not restart node2 yet")
