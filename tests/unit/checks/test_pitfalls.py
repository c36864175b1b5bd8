"""Values of nats.config that the server reads other than they are written."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, ConfigPitfall, Seen, Subject
from symphony_doctor.formats.nats.config import Pitfall, parse, pitfalls
from symphony_doctor.model.configuration import Setting
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import changed, healthy, judge

from .configurations import with_pitfall
from .judging import only, silent

ACCEPTED = Path(__file__).parents[3] / "fixtures" / "nats-config" / "accepted"


def read(text: str) -> tuple[Pitfall, ...]:
    def no_include(_path: str) -> bytes:
        raise OSError("none")

    return pitfalls(parse(text.encode(), "nats.config", read_include=no_include, environment={}))


def keys(text: str) -> list[str]:
    return [".".join(each.path) for each in read(text)]


@pytest.mark.parametrize(
    ("text", "written", "said"),
    [
        ("write_deadline: 2m", "2m", "2,000,000 seconds"),
        ("cluster { name: c, ping_interval: 2m }\nserver_name: a", "2m", "2,000,000 seconds"),
        (
            "port: 1\nport: 2",
            "port on line 1 and port on line 2",
            "only the last value",
        ),
        (
            "port: 1\nPORT: 2",
            "port on line 1 and PORT on line 2",
            "one of them at random, because it ignores the case of keys",
        ),
        (
            'resolver { type: full, dir: a, Interval: "2m" }',
            "Interval",
            "nothing, because the resolver block has no such key",
        ),
    ],
)
def test_each_pitfall(text: str, written: str, said: str) -> None:
    (found,) = read(text)
    assert (found.written, found.read) == (written, said)


@pytest.mark.parametrize(
    "text",
    [
        "max_payload: 1MB",
        "max_payload: 1m",
        "max_connections: 64K",
        "jetstream { max_file: 10G }",
        "max_payload: 1048576",
        'max_payload: "1m"',
        "jetstream { max_file: 10GiB }",
        'jetstream { max_file: "10G" }',
        'write_deadline: "2m"',
        "cluster { name: c, routes: [ a:1, b:2 ] }\nserver_name: n",
        "port: 4222\nwebsocket { port: 9222 }",
        'resolver { type: full, dir: a, interval: "2m", timeout: "1.9s", allow_delete: true }',
        "server_name: n\n$A: 1",
        "accounts { a: {}, A: {} }",
    ],
)
def test_cf010_near_miss_as_it_is_meant(text: str) -> None:
    """Sizes with any unit, times in quotes, and keys that are alike in different places are not pitfalls."""
    assert keys(text) == []


@pytest.mark.parametrize("name", ["page-node1", "page-node2", "page-same-host", "page-resolver"])
def test_cf010_near_miss_the_product_page(name: str) -> None:
    """What the product's page shows has no pitfall but the name that a fragment leaves out."""
    assert set(keys((ACCEPTED / f"{name}.conf").read_text())) <= {"server_name"}


@pytest.mark.parametrize("path", sorted(ACCEPTED.glob("*.conf")), ids=lambda path: path.stem)
def test_every_file_of_the_corpus_can_be_looked_at(path: Path) -> None:
    def included(path: str) -> bytes:
        return Path(path).read_bytes()

    tree = parse(path.read_bytes(), str(path), read_include=included, environment={"PORT": "4222"})
    assert all(found.read for found in pitfalls(tree))


def test_a_name_is_needed_in_a_cluster_alone() -> None:
    assert keys("port: 4222") == []
    assert keys("cluster { name: c }") == ["server_name"]


def test_no_value_is_shown_but_numbers() -> None:
    text = "authorization { password: first-secret, password: second-secret }"
    (found,) = read(text)
    assert "secret" not in repr(found)


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_cf010_absent(nodes: int) -> None:
    """Every value is read as it is written."""
    assert judge("CF010", healthy(nodes)).result.status is CheckStatus.PASSED


def test_cf010_one_finding_for_all_nodes_that_have_it() -> None:
    (finding,) = judge("CF010", with_pitfall(healthy(), "node1", "node3")).findings
    assert (finding.subject, finding.nodes) == (Subject("setting", "nats.config/write_deadline"), ("node1", "node3"))
    assert finding.remedies[0].lines[1] == '# Edit nats.config: set write_deadline to "2m"'


def named(cluster: Cluster, *written: str) -> Cluster:
    """Return the snapshot with pitfalls in node1's server_name."""
    pitfalls = tuple(ConfigPitfall("server_name", "n:1:1", each, "something else", "set one") for each in written)
    config = replace(cluster.nodes[0].nats_config.get(), pitfalls=pitfalls)
    return changed(cluster, "node1", nats_config=Seen(config, "nats.config"))


def test_cf010_near_miss_a_single_node_without_a_name() -> None:
    """Nobody else knows a single node as a peer; a name that stands twice is read otherwise there, too."""
    assert silent("CF010", named(healthy(1), "no server_name"))
    twice = "server_name on line 1 and server_name on line 2"
    assert only("CF010", named(healthy(1), "no server_name", twice)).nodes == ("node1",)
    assert only("CF010", named(healthy(2), "no server_name")).nodes == ("node1",)


def with_key(key: str, *names: str) -> Cluster:
    """Add a key to the symphony.config of some nodes."""
    cluster = healthy()
    for name in names:
        config = cluster.node(name).symphony_config.get()
        settings = (*config.settings, Setting(tuple(key.split(".")), "1", config.path))
        cluster = changed(cluster, name, symphony_config=Seen(replace(config, settings=settings), config.path))
    return cluster


def test_cf010_fault_all_nodes_misspell_a_key_of_symphony_config() -> None:
    """No file differs from another one, but a documented key is absent."""
    finding = only("CF010", with_key("naming.bylne", "node1", "node2", "node3"))
    assert finding.title == "naming.bylne in symphony.config looks like a misspelling of naming.byline"


@pytest.mark.parametrize("key", ["naming.logo", "oidc.clientsecret", "oidc.uiclientsecret", "rbac.admin_group_claim"])
def test_cf010_near_miss_a_key_of_symphony_config_is_only_undocumented(key: str) -> None:
    """The key is no near match of a documented one."""
    assert silent("CF010", with_key(key, "node1", "node2", "node3"))


def test_cf010_leaves_a_key_on_one_node_to_the_comparison_of_the_files() -> None:
    assert silent("CF010", with_key("naming.bylne", "node2"))
