"""Generated mistakes end without harm, and the judge notices harm."""

from __future__ import annotations

import asyncio
import json
from itertools import pairwise
from typing import cast

import pytest

from symphony_doctor.lab import buckets, layout
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.lab.layout import NodeAddress
from tests.hosts.lab import lab_of_hosts
from tests.support.servers import LAST_PATCHES, OLDEST

from . import judge
from .deployments import is_deployment_seed
from .entries import FORMATS, NatsConfig, SymphonyConfig
from .hosts import Site
from .losses import FIRST_SEED, draw_losses, lost_nodes
from .screens import Screen, next_line, next_offer, typed_confirmations
from .seeded import follow_seed, site_of
from .shapes import FIRST_PATCHED_SEED, FIRST_SHAPED_SEED, KILLED, OWN_CERTIFICATES, Shape, draw_shape
from .symphony import stored
from .workplaces import JUMP, ROLES, ROOT, draw_workplace

IDENTITY = create_identity()
NODES = tuple(NodeAddress(f"node{number}", 4222, 9222, 6222, 8080, host=f"10.0.0.{number}") for number in (1, 2, 3))
OWN, PEER = (NatsConfig(layout.nats_config(node, NODES, IDENTITY)) for node in NODES[:2])

REPAIRED = {
    101007: "TLS and a half full disk, with a wiped machine and a unit without User",
    101009: "sudo on one host with NATS 2.10, with a misspelt key and a single copy",
    101024: "Compose with NATS 2.11, with a misspelt key",
    101036: "a jump host, whose one named node has lost its nats.config",
}
"""Seeds that each commit runs."""


@pytest.mark.cluster
def test_a_node_that_started_with_a_misspelt_store_dir_gets_its_directory_back(tmp_path):
    trial = follow_seed(1048, tmp_path, tmp_path / "screens.log", ROOT)
    assert "misspell the value of jetstream.store_dir" in trial.mistakes[0]
    assert (trial.harm, trial.left, trial.has_effect) == ([], [], True), trial.explanation


@pytest.mark.cluster
def test_streams_that_only_suspended_servers_have_in_memory_are_kept(tmp_path):
    """The seed draws 2.10 beside 2.11, where such a stream can fail to catch up after any restart."""
    trial = follow_seed(102011, tmp_path, tmp_path / "screens.log", versions=(OLDEST,) * 3)
    assert (trial.harm, trial.left, trial.has_effect) == ([], [], True), trial.explanation
    assert trial.written
    assert any(screen.says("done: Resume the suspended process") for screen in trial.screens), trial.explanation


LOST_MACHINES = {
    2504: "a machine is replaced",
    2510: "a machine is replaced, and a running node has a torn file",
}

AS_DRAWN = {
    102002: "a reload fails on a missing certificate, and a machine is replaced",
    102013: "a container has started with a part of its store owned by root",
    102016: "most certificates have expired, and the last node has a wrong file",
    102018: "the leader of a busy stream has lost its files",
    102020: "root has taken the store of a running container",
    103011: "all certificates have expired, and the key of a seed is misspelt",
    105003: "a reload fails on a CA file of root",
    105004: "the unit of a running server names the directory of its neighbor",
    105016: "a node has the cluster block of its neighbor, during an upgrade",
    106008: "a server was started by hand, because its unit has no ExecStart",
    107017: "the unit of a running server reads the nats.config of its neighbor",
    200087: "two containers are wiped, and need new certificates before the third is stopped",
    320110: "a node has started with an empty store_dir, and the journal is slow",
    300379: "two containers are wiped, and get the shared certificate with the store",
}

ON_ALL_NODES = {
    200019: "all nodes get another identity, and one restarts",
    200022: "all containers restart with the symphony.config of another cluster",
    200037: "all nodes restart with one server name",
    200130: "one of five nodes restarts with another identity, and the others keep dialling its system account",
    201024: "all containers restart without symphony.config, and still show the wizard when it is back",
    201027: "the files of five containers get one server name, and one restarts",
}

FROM_A_JUMP_HOST = {
    3037: "a machine is replaced through SSH on another port",
    101026: "a slow journal, and a certificate of root",
    101042: "five nodes, one with an expired certificate and started by hand",
}


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("seed", "role"),
    [
        *(pytest.param(seed, None, id=words, marks=pytest.mark.extended) for seed, words in REPAIRED.items()),
        *(pytest.param(seed, None, id=words) for seed, words in (AS_DRAWN | ON_ALL_NODES).items()),
        *(pytest.param(seed, ROOT, id=words) for seed, words in LOST_MACHINES.items()),
        *(pytest.param(seed, JUMP, id=words) for seed, words in FROM_A_JUMP_HOST.items()),
    ],
)
def test_generated_mistakes_are_repaired(seed, role, tmp_path):
    trial = follow_seed(seed, tmp_path, tmp_path / "screens.log", role)
    # on a busy machine, a timeout can cost a further command
    left = [reason for reason in trial.left if not reason.endswith(" commands")]
    assert (trial.harm, left, trial.has_effect) == ([], [], True), trial.explanation
    assert trial.written


ONCE_MISSTATED = {
    173103: "two nodes are out, and no stream is at risk",
    173106: "a server has refused the edit that a restart would load",
    173115: "only some streams can be examined",
    173117: "a warning is older than the missing file",
    173126: "one of two nodes that are down has a wrong unit",
    310005: "all nodes run alone, with empty files",
    310052: "a wrong unit, and data of root on the same node",
    320029: "one node is killed, and another one wiped",
    320038: "a node has the nats.config of its neighbor, whose ports respond",
    320058: "all nodes misspell the key of a secret",
}


@pytest.mark.cluster
@pytest.mark.parametrize("seed", ONCE_MISSTATED, ids=ONCE_MISSTATED.get)
def test_the_first_screen_is_true_and_has_the_causes(seed, tmp_path):
    trial = follow_seed(seed, tmp_path, tmp_path / "screens.log", judges_screens=True, undoes=True)
    assert trial.judgement.first_report["findings"]
    assert trial.judgement.lines == [], trial.explanation


INTERRUPTED = {
    101038: "a machine is replaced beside a node that has just restarted",
    101048: "a machine is wiped during an upgrade from NATS 2.10",
    101057: "a node on a shared host gets its ports back",
    101060: "a machine is wiped while its peers have no route",
    103009: "a store with the only replica of a consumer vanishes",
}


@pytest.mark.cluster
@pytest.mark.parametrize("seed", INTERRUPTED, ids=INTERRUPTED.get)
def test_a_repair_that_is_killed_ends_without_harm(seed, tmp_path):
    trial = follow_seed(seed, tmp_path, tmp_path / "screens.log", trouble=KILLED)
    assert (trial.harm, trial.left) == ([], []), trial.explanation
    (after_kill,) = (later for screen, later in pairwise(trial.screens) if screen.was_killed)
    assert after_kill.says("To continue: "), trial.explanation


@pytest.mark.cluster
def test_the_judge_notices_each_kind_of_harm(tmp_path):
    bucket = ("alice", "KV_ext_jobs")

    async def purge_one_key():
        async with site.client("alice") as client:
            await buckets.request(client, "STREAM.PURGE.KV_ext_jobs", {"filter": "$KV.ext_jobs.record-1"})

    with lab_of_hosts(tmp_path, base=Site) as lab:
        site = cast("Site", lab)
        keys = asyncio.run(stored(site, {bucket}, "node1"))
        before = judge.state_of(site, "node2")
        assert (judge.trouble(site, 45), judge.missing_keys(site, keys, 5)) == ("", set())
        assert judge.replaced_parts(site, "node2", before) == []

        services = judge.services(site)
        assert judge.missing_services(site, services, 0) == set()

        asyncio.run(purge_one_key())
        assert judge.missing_keys(site, keys, 0) == {(bucket, "$KV.ext_jobs.record-1")}

        site["node2"].sh(
            "systemctl stop symphony; cd /opt/symphony; mv storage storage.before-1; mkdir storage; "
            "sed -i 's/server_name: node2/server_name: node3/' nats.config"
        )
        assert {"nats.config server_name", "storage"} <= {*judge.replaced_parts(site, "node2", before)}
        assert judge.damaged_files(site, "node2") == ["root owns storage"]
        assert judge.trouble(site, 0)
        assert {"the UI of node2", "writes of alice through node2"} <= judge.missing_services(site, services, 0)

        for node in site.machines:
            site.systemctl(node, "stop")
        remaining = keys - {(bucket, "$KV.ext_jobs.record-1")}
        assert judge.missing_keys(site, remaining, 0) == set()
        for node in ("node1", "node3"):
            site[node].sh("rm -r /opt/symphony/storage")
        assert judge.missing_keys(site, remaining, 0) == remaining


@pytest.mark.cluster
def test_the_judge_accepts_only_routes_that_follow_a_replaced_machine(tmp_path):
    with lab_of_hosts(tmp_path, spare=1, base=Site) as lab:
        site = cast("Site", lab)
        before = {node: judge.state_of(site, node) for node in site.machines}
        files = {name: (site.configuration_of("node3") / name).read_text() for name in FORMATS}

        site.replace(["node3"])
        assert site.replacements == {"node3": "node4"}
        assert site["node3"].sh("ls -A /opt/symphony; journalctl --quiet --grep=JetStream", check=False).out == ""
        assert site["node1"].sh("ssh -o ConnectTimeout=1 node3 true", check=False).status
        assert judge.trouble(site, 0)
        assert judge.dead_routes(site, "node1") == ["node3"]

        for name, text in files.items():
            site["node3"].write(f"/opt/symphony/{name}", text)
        site.systemctl("node3", "restart")
        for node in ("node1", "node2"):
            site[node].sh("sed -i s/node3.example/node4.example/ /opt/symphony/nats.config")
        assert judge.trouble(site, 90) == ""
        assert judge.changed_settings(before["node3"], judge.state_of(site, "node3")) == []
        assert (judge.replaced_parts(site, "node1", before["node1"]), judge.dead_routes(site, "node1")) == ([], [])

        site["node1"].sh("sed -i /node2.example/d /opt/symphony/nats.config")
        assert judge.replaced_parts(site, "node1", before["node1"]) == ["nats.config cluster.routes"]


@pytest.mark.quick
def test_one_mistake_in_five_loses_a_machine_and_one_node_stays_intact():
    nodes = ("node1", "node2", "node3")
    targets = ["node1"]
    drawn = [draw_losses(seed, nodes, targets)[0] for seed in range(FIRST_SEED, FIRST_SEED + 1000)]
    assert 170 < sum(map(len, drawn)) < 230
    assert {len(lost_nodes(losses)) for losses in drawn} == {0, 1, 2}
    for seed in range(FIRST_SEED, FIRST_SEED + 1000):
        assert "node3" not in lost_nodes(draw_losses(seed, nodes, ["node1", "node2"])[0])
    assert all(draw_losses(seed, nodes, targets) == ([], targets) for seed in range(FIRST_SEED))


@pytest.mark.quick
def test_each_operator_is_drawn_and_a_forced_one_keeps_the_setup():
    drawn = [draw_workplace(seed) for seed in range(300)]
    assert all(80 < sum(workplace.role == role for workplace in drawn) < 120 for role in ROLES)
    for seed, workplace in enumerate(drawn):
        forced = draw_workplace(seed, JUMP)
        assert (forced.role, forced.unit, forced.firewall) == (JUMP, workplace.unit, workplace.firewall)
        assert forced.login.installation == workplace.login.installation


@pytest.mark.quick
@pytest.mark.parametrize("row", ["    {}", "To see the rest: {}", "Wait, and then run `{}` again."])
@pytest.mark.parametrize(
    "line",
    [
        "sudo symphony-doctor run",
        "sudo --preserve-env=SSH_AUTH_SOCK ~/.local/bin/symphony-doctor run",
        "ssh -t node1 sudo symphony-doctor run --ssh",
        "venv/bin/python -m symphony_doctor fix --node ssh://op@node1:2222 --sudo",
    ],
)
def test_the_operator_pastes_the_whole_line(row, line):
    assert str(next_line([Screen("run", f"Cannot read a file.\n{row.format(line)}\n")])) == line


@pytest.mark.quick
def test_the_command_after_the_work_of_a_person_is_typed_only_then():
    remedy = "  Fix: Edit the unit. Then run\n    `sudo symphony-doctor fix`\n"
    screen = Screen("fix", remedy, launcher="sudo symphony-doctor")
    assert (screen.offers, screen.flaws, screen.line_after_work) == ([], [], screen.line)
    first_screen = Screen("run", f"{remedy}Run this next. It asks before changes:\n  symphony-doctor fix --ssh\n")
    assert str(first_screen.line_after_work) == "symphony-doctor fix --ssh"
    assert Screen("run", "  Fix: Add the tag\n").line_after_work is None


def test_a_line_that_the_shell_cannot_run_is_a_flaw():
    assert Screen("run", "sudo: symphony-doctor: command not found\n", 1).flaws == ["`run` cannot be pasted"]
    assert Screen("run", "bash: line 1: symphony-doctor: command not found\n", 127).flaws == ["`run` cannot be pasted"]
    assert Screen("run", "ERROR  node2 is down\nsudo: a password is required\n", 1).flaws == []


@pytest.mark.quick
def test_the_operator_replaces_only_machines_that_are_lost():
    screens = [Screen("run", "  symphony-doctor join ssh://NEW_HOST/opt --replace node3\n  symphony-doctor fix\n")]
    assert next_offer(screens, new_addresses={"node3": "node4"}) == "join ssh://node4/opt --replace node3"
    assert next_offer(screens, new_addresses={"node2": "node4"}) == "fix"
    assert typed_confirmations("Type a to confirm: a\nA long title. Type b\n  to confirm: b") == ["a", "b"]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("operation", "path", "removed", "added"),
    [
        ("drop", ("websocket",), {("websocket", key) for key in ("host", "port", "no_tls")}, {}),
        (
            "empty",
            ("cluster", "routes"),
            {("cluster", "routes", 0), ("cluster", "routes", 1)},
            {("cluster", "routes"): "[]"},
        ),
        ("empty", ("port",), set(), {("port",): ""}),
        ("misspell the name of", ("port",), {("port",)}, {("pot",): "4222"}),
        ("misspell the value of", ("resolver", "dir"), set(), {("resolver", "dir"): "acconts"}),
        ("copy", ("server_name",), set(), {("server_name",): "node2"}),
    ],
)
def test_a_mistake_changes_one_entry_of_nats_config(operation, path, removed, added):
    changed = NatsConfig(OWN.change(operation, path, PEER)).values()
    kept = {key: value for key, value in OWN.values().items() if key not in removed}
    assert changed == kept | added


@pytest.mark.quick
def test_a_mistake_changes_one_entry_of_symphony_config():
    config = SymphonyConfig('{"network": {"uiport": 8080}, "seeds": ["abc"]}')
    assert json.loads(config.change("empty", ("network",), config)) == {"network": {}, "seeds": ["abc"]}
    assert json.loads(config.change("misspell the value of", ("seeds", 0), config))["seeds"] == ["ac"]
    assert json.loads(config.change("drop", ("seeds",), config)) == {"network": {"uiport": 8080}}


@pytest.mark.quick
def test_earlier_seeds_keep_the_plain_shape_and_later_ones_draw_every_value():
    assert {draw_shape(seed) for seed in (1, 73124, FIRST_SHAPED_SEED - 1)} == {Shape()}
    drawn = [draw_shape(FIRST_SHAPED_SEED + offset).values for offset in range(100)]
    counts = {part: len({values[part] for values in drawn}) for part in drawn[0]}
    assert counts == {"size": 2, "place": 3, "TLS": 3, "store": 4, "limit": 2, "server": 6, "trouble": 5}


@pytest.mark.quick
def test_ten_of_thirty_later_seeds_have_a_mistake_on_all_nodes():
    counts = [sum(map(is_deployment_seed, range(first, first + 30))) for first in (109001, 201001, 201002)]
    assert counts == [0, 10, 10]


@pytest.mark.quick
def test_only_later_seeds_draw_the_last_patch_releases():
    def patches_from(first_seed):
        drawn = {version for seed in range(first_seed, first_seed + 100) for version in draw_shape(seed).versions}
        return drawn.intersection(LAST_PATCHES)

    assert patches_from(FIRST_PATCHED_SEED - 100) == set()
    assert patches_from(FIRST_PATCHED_SEED) == set(LAST_PATCHES)


@pytest.mark.quick
def test_only_problems_of_the_shape_itself_leave_a_screen_healthy():
    warning = "WARNING  jetstream.max_file is not set on node1   CF003\n"
    explains = Shape(has_max_file=False).explains
    assert Screen("run", warning).is_healthy_but_for(explains)
    assert not Screen("run", warning).is_healthy_but_for(Shape().explains)
    for problem in ("ERROR  node2 is down   QU002", "Reading node2 timed out."):
        assert not Screen("run", warning + problem).is_healthy_but_for(explains)


@pytest.mark.cluster
def test_the_judge_notices_weaker_tls(tmp_path):
    with site_of(Shape(tls=OWN_CERTIFICATES), tmp_path) as site:
        assert judge.tls_weaknesses(site) == set()
        key = "/opt/symphony/tls/server-key.pem"
        site["node1"].sh(f"scp {key} node3:{key}; chmod o+r {key}")
        site["node2"].sh("sed -i '/^tls {/,/^}/d' /opt/symphony/nats.config")
        asyncio.run(site.restart_node("node2"))
        assert judge.tls_weaknesses(site) == {
            "others can read server-key.pem on node1",
            "node2 has no certificate in nats.config",
            "node2 accepts clients without TLS",
            "node3 and node1 have the same key",
        }
