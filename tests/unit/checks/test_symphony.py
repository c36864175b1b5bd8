"""Symphony's own settings and responses, on snapshots."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    AdvertisedAddress,
    Certificate,
    Cluster,
    Evidence,
    Extension,
    FileAccess,
    Greeting,
    Located,
    Missing,
    Port,
    Reason,
    Seen,
    Setting,
    Severity,
)
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.certificate import PortCertificate
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.load_balancer import Service
from symphony_doctor.testing import NOW, changed, healthy, installed_checks, judge
from symphony_doctor.testing.load_balancers import behind, page_examples

from .judging import only, silent, skipped

NODES = ("node1", "node2", "node3")
REMOVED = object()


def with_config(cluster: Cluster, nodes: tuple[str, ...] = NODES, **fields: object) -> Cluster:
    for node in cluster.nodes:
        if node.name in nodes:
            config = replace(node.symphony_config.get(), **fields)
            cluster = changed(cluster, node.name, symphony_config=Seen(config, config.path))
    return cluster


def with_settings(values: dict[str, object], nodes: tuple[str, ...] = NODES) -> Cluster:
    kept = [each for each in healthy().nodes[0].symphony_config.get().settings if each.key not in values]
    new = [
        Setting(tuple(key.split(".")), json.dumps(each), "f:1:1") for key, each in values.items() if each is not REMOVED
    ]
    return with_config(healthy(), nodes, settings=(*kept, *new))


def with_ui(cluster: Cluster, name: str, **fields: object) -> Cluster:
    ui = replace(cluster.nodes[NODES.index(name)].ui.get(), **fields)
    return changed(cluster, name, ui=Seen(ui, ui.address))


def roots(cluster: Cluster) -> list[str]:
    return [each.code for each in diagnose(installed_checks(), cluster).roots]


def is_optional(code: str, cluster: Cluster) -> bool:
    """Tell whether the check is skipped without changing the verdict or the mark of its area."""
    result = judge(code, cluster).result
    return bool(skipped(code, cluster)) and not result.unproven and all(gap.node is None for gap in result.gaps)


def test_sy001_absent() -> None:
    """An administrator group is set."""
    assert silent("SY001", healthy())


@pytest.mark.parametrize("empty", ["", " ", None, [], REMOVED], ids=range(5))
def test_sy001_every_form_of_no_administrator(empty: object) -> None:
    cluster = with_settings({"rbac.admin_group": empty, "rbac.bootstrap": True})
    assert "hides" in only("SY001", cluster).detail


@pytest.mark.parametrize("key", ["rbac.admin_subject", "rbac.admin_group.0", "RBAC.Admin_Group"])
def test_sy001_near_miss_another_administrator(key: str) -> None:
    """A subject is enough, and the hidden banner alone is not bootstrap mode."""
    assert silent("SY001", with_settings({"rbac.admin_group": "", "rbac.bootstrap": True, key: "null"}))


def test_sy001_without_the_block_nothing_is_guessed() -> None:
    assert is_optional("SY001", with_settings({"rbac.admin_group": REMOVED}))


def test_sy001_the_remedy_names_the_nodes_that_were_not_read() -> None:
    cluster = changed(with_settings({"rbac.admin_group": ""}), "node3", symphony_config=Missing.of(Reason.NO_DIRECTORY))
    assert "Make the same change on node3" in only("SY001", cluster).remedies[0].follow_ups


def test_sy002_absent() -> None:
    """The issuer and both clients are set as documented."""
    assert silent("SY002", healthy())


@pytest.mark.parametrize(
    ("key", "value", "state"),
    [
        ("oidc.tls_skip_verify", True, "turns off TLS verification"),
        ("oidc.tls_skip_verify", "fase", "is neither true nor false"),
        ("oidc.issuer", "https://login.example.com", "begins with a scheme"),
        ("oidc.issuer", "", "is not the address"),
        ("oidc.issuer", "login.example.com:port", "is not the address"),
        ("oidc.clientid", "", "is empty"),
        ("oidc.uiclientid", REMOVED, "is not set"),
    ],
    ids=range(7),
)
def test_sy002_each_setting(key: str, value: object, state: str) -> None:
    assert only("SY002", with_settings({key: value})).title.startswith(f"{key} on node1, node2 and node3 {state}")


@pytest.mark.parametrize(
    ("values", "severity"),
    [
        ({"oidc.issuer": "https://login.example.com"}, Severity.INFO),
        ({"oidc.clientid": REMOVED, "oidc.clients.api": "api"}, Severity.INFO),
        ({"oidc.clientid": ""}, None),
    ],
)
def test_sy002_warns_only_of_what_the_documentation_rules_out(values, severity) -> None:
    assert only("SY002", with_settings(values)).severity is severity


@pytest.mark.parametrize(
    "values",
    [
        {"oidc.clientid": REMOVED, "oidc.apiclientid": "api"},
        {"oidc.enabled": False, "oidc.issuer": "", "oidc.tls_skip_verify": True},
        {"oidc.issuer": "login.example.com:8443/realms/https", "oidc.tls_skip_verify": False},
    ],
)
def test_sy002_near_miss_other_documented_forms(values: dict[str, object]) -> None:
    """The other name of the client, OIDC turned off, and an issuer with a port."""
    assert silent("SY002", with_settings(values))


def test_a_setting_of_one_node_is_one_problem_with_its_drift() -> None:
    assert roots(with_settings({"oidc.tls_skip_verify": True}, ("node2",))) == ["CF008"]
    assert roots(with_settings({"rbac.admin_group": ""}, ("node2",))) == ["CF008"]


def public(server_user: int | None, *, is_installed: bool = True) -> Cluster:
    access = FileAccess("/etc/symphony/symphony.config", 0o644, 7, is_public=True, server_user=server_user)
    cluster = with_config(healthy(), ("node2",), access=access)
    return changed(cluster, "node2", instance=Seen(Instance("symphony"), "")) if is_installed else cluster


def test_sy003_absent() -> None:
    """Only its owner can read the file."""
    assert silent("SY003", healthy())


@pytest.mark.parametrize(("user", "new_owners"), [(7, [()]), (0, [()]), (990, [("990",)]), (None, [])])
def test_sy003_the_server_keeps_its_access(user: int | None, new_owners: list[tuple[str, ...]]) -> None:
    steps = only("SY003", public(user)).remedies[0].procedure
    # sh -c SCRIPT sh FILE [OWNER]
    assert [step.arguments[5:] for step in steps if hasattr(step, "arguments")] == new_owners


def test_sy003_near_miss_a_copy_or_no_seed() -> None:
    """The modes of a copy say nothing about the node, and a file without seeds has none to lose."""
    assert is_optional("SY003", public(7, is_installed=False))
    assert silent("SY003", with_config(public(7), seeds=()))


def test_sy003_unknown_modes_are_not_health() -> None:
    assert is_optional("SY003", with_config(healthy(), access=None))


def proxy(names: str) -> Cluster:
    ports = {Service.UI: 8080, Service.WEBSOCKET: 9222, Service.NATS: 4222}
    text = page_examples({service: [f"node1:{port}"] for service, port in ports.items()})
    return replace(behind(healthy(), text.replace("symphony.example.com", names)), client_paths=Seen((), ""))


def presenting(cluster: Cluster, host: str, *names: str) -> Cluster:
    certificate = Seen(Certificate("s", "i", names, None, NOW + 1e8), "")
    path = replace(healthy().client_paths.get()[0], host=host, url=f"https://{host}", certificate=certificate)
    return replace(cluster, client_paths=Seen((path,), ""))


def with_certificate(*names: str) -> Cluster:
    found = PortCertificate(Port.CLIENT, "node2:4222", Seen(Certificate("s", "i", names, None, NOW + 1e8), ""))
    return changed(healthy(), "node2", certificates=Seen((found,), ""))


def test_sy004_absent() -> None:
    """The certificate and the proxy have the external host name."""
    assert silent("SY004", with_certificate("symphony.example.com"))


def test_sy004_proxy_with_another_name() -> None:
    assert only("SY004", proxy("data.example.com")).title == (
        "The proxy is configured for data.example.com, but the external host name is symphony.example.com"
    )


@pytest.mark.parametrize(
    "names", ["_", "localhost", "10.0.0.9", "*.example.com", ".example.com", "a.org Symphony.example.com"]
)
def test_sy004_near_miss_proxy_serves_the_name(names: str) -> None:
    """A wildcard, a second name, and a site for every name."""
    assert silent("SY004", proxy(names))


def test_sy004_the_certificate_of_the_public_address_counts() -> None:
    no_file = replace(healthy(), load_balancers=Missing.of(Reason.NOT_GIVEN))
    assert "data.example.com" in only("SY004", presenting(no_file, "data.example.com", "data.example.com")).title
    assert silent("SY004", presenting(no_file, "data.example.com", "*.example.com"))
    assert silent("SY004", presenting(proxy("data.example.com"), "data.example.com", "*.example.com"))
    # without a name, a proxy presents its default certificate
    assert is_optional("SY004", presenting(no_file, "10.0.0.9", "data.example.com"))


def test_sy004_near_miss_nats_has_its_own_name() -> None:
    """The certificate is valid for the advertised NATS address."""
    assert silent("SY004", with_certificate("node2"))
    assert only("SY004", with_certificate("other")).nodes == ("node2",)


@pytest.mark.parametrize("names", [(), ("a.example.com", "b.example.com")])
def test_sy004_no_single_name_is_no_verdict(names: tuple[str, ...]) -> None:
    cluster = with_config(with_certificate("other"), host_names=tuple(Located(each, "") for each in names))
    assert is_optional("SY004", cluster)


def with_memory(configured: int | None, running: int) -> Cluster:
    cluster = healthy()
    for node in cluster.nodes:
        config = node.nats_config.get()
        assert config.jetstream is not None
        config = replace(config, jetstream=replace(config.jetstream, max_memory=configured))
        live = replace(node.jetstream.get(), max_memory=running)
        cluster = changed(cluster, node.name, nats_config=Seen(config, config.path), jetstream=Seen(live, "JSZ"))
    return cluster


def test_sy005_absent() -> None:
    """Every node has a memory limit above 0."""
    assert silent("SY005", healthy())


def test_sy005_is_one_problem_for_all_nodes() -> None:
    assert roots(with_memory(0, 0)) == ["SY005"]


def test_sy005_a_corrected_file_needs_only_a_restart() -> None:
    assert only("SY005", with_memory(2**28, 0)).remedies[0].title.startswith("Restart Symphony")


def test_sy005_near_miss_no_limit() -> None:
    """Without the key, the server chooses a limit above 0."""
    assert silent("SY005", with_memory(None, 2**30))


def test_sy006_absent() -> None:
    """All instances report one version."""
    assert silent("SY006", healthy())


@pytest.mark.parametrize(("other", "behind_"), [("1.4.10", ("node1", "node3")), ("1.4.9-rc.1", ("node2",))])
def test_sy006_the_older_nodes_are_upgraded(other: str, behind_: tuple[str, ...]) -> None:
    assert only("SY006", with_ui(healthy(), "node2", version=other)).nodes == behind_


def test_sy006_near_miss_same_release() -> None:
    """Another build of one release is no difference, and an unknown version is not another one."""
    assert silent("SY006", with_ui(healthy(), "node2", version="1.4.9+arm64"))
    assert "node2" in skipped("SY006", with_ui(healthy(), "node2", version=""))


def advertising(greeting: Evidence[Greeting], host: str = "lb") -> Cluster:
    return with_ui(healthy(), "node2", advertised=(AdvertisedAddress(host, 4222, greeting),))


def test_sy007_absent() -> None:
    """A server of the cluster greets at each advertised address."""
    assert silent("SY007", healthy())


@pytest.mark.parametrize("reason", [Reason.UNRESOLVED, Reason.CONNECT_TIMED_OUT, Reason.NO_ROUTE, Reason.NOT_READ])
def test_sy007_near_miss_unreachable_from_here(reason: Reason) -> None:
    """The address may work for extensions."""
    assert is_optional("SY007", advertising(Missing.of(reason, "lb:4222")))


def test_sy007_another_cluster_greets() -> None:
    own = healthy().nodes[0].greeting.get()
    assert silent("SY007", advertising(Seen(replace(own, server_id="N4"), "")))
    foreign = replace(own, server_id="N4", server_name="x", cluster="other")
    assert only("SY007", advertising(Seen(foreign, ""))).title.endswith("leads to server x of another cluster")


def test_ex002_absent() -> None:
    """The expected service responds."""
    assert silent("EX002", healthy())


@pytest.mark.parametrize("reason", [Reason.NOT_ALLOWED, Reason.CREDENTIALS_REFUSED, Reason.CONNECTION_LOST])
def test_ex002_near_miss_the_doctor_cannot_ask(reason: Reason) -> None:
    """A request that was not made says nothing about the extension."""
    assert skipped("EX002", replace(healthy(), extensions=Seen((Extension("a", Missing.of(reason, "x")),), "")))


def test_ex002_a_service_that_hangs_is_restarted() -> None:
    hung = Extension("a", Missing.of(Reason.REQUEST_TIMED_OUT, "$SRV.PING.a"), ("a.creds",))
    finding = only("EX002", replace(healthy(), extensions=Seen((hung,), "")))
    assert (finding.title, finding.remedies[0].title[:7]) == ("Extension a does not respond", "Restart")
