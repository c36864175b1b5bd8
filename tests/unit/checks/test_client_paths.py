"""Verdicts on the paths of clients, for states that a lab cannot make."""

from __future__ import annotations

import pytest

from symphony_doctor.api import ClientPath, Cluster, Missing, PathSource, Protocol, Reason, Seen, Stage
from symphony_doctor.model.certificate import Certificate, Chain, Signer
from symphony_doctor.testing import healthy, judge, replace

OF_PROTOCOL = {"LB005": Protocol.HTTP, "LB006": Protocol.WEBSOCKET, "LB007": Protocol.NATS}
UNREACHABLE = [(Stage.NAME, Reason.UNRESOLVED), (Stage.TCP, Reason.CONNECT_TIMED_OUT), (Stage.TCP, Reason.NO_ROUTE)]


def with_path(of: PathSource, protocol: Protocol, /, **changes: object) -> Cluster:
    """Return the healthy cluster with the paths of one source and protocol changed."""

    def changed(path: ClientPath) -> ClientPath:
        return replace(path, **changes) if (path.source, path.protocol) == (of, protocol) else path

    return replace(healthy(), client_paths=Seen(tuple(map(changed, healthy().client_paths.get())), "connections"))


def broken(of: PathSource, protocol: Protocol, stage: Stage, reason: Reason, /, **more: object) -> Cluster:
    return with_path(of, protocol, stage=stage, failure=Missing.of(reason, "here"), greeting=None, status=None, **more)


def status(code: str, cluster: Cluster) -> str:
    return judge(code, cluster).result.status


def test_lb005_absent() -> None:
    """All paths work."""
    assert status("LB005", healthy()) == "passed"


def test_lb006_absent() -> None:
    """All paths work."""
    assert status("LB006", healthy()) == "passed"


def test_lb007_absent() -> None:
    """All paths work."""
    assert status("LB007", healthy()) == "passed"


def test_ui003_absent() -> None:
    """All paths work."""
    assert status("UI003", healthy()) == "passed"


def test_ui004_absent() -> None:
    """All paths work."""
    assert status("UI004", healthy()) == "passed"


@pytest.mark.parametrize("code", OF_PROTOCOL)
@pytest.mark.parametrize(("stage", "reason"), UNREACHABLE)
def test_an_unreachable_address_is_unknown(code: str, stage: Stage, reason: Reason) -> None:
    """Only one that was given makes the run incomplete."""
    for source, is_unproven in ((PathSource.GIVEN, True), (PathSource.PROXY_FILE, False)):
        result = judge(code, broken(PathSource.GIVEN, OF_PROTOCOL[code], stage, reason, source=source)).result
        assert (result.status, result.unproven) == ("skipped", is_unproven)


def test_lb007_near_miss_a_listener_of_the_file_refuses() -> None:
    """A container may publish the port under another number. A given address must accept connections."""
    refused = (PathSource.GIVEN, Protocol.NATS, Stage.TCP, Reason.REFUSED)
    assert status("LB007", broken(*refused, source=PathSource.PROXY_FILE)) == "skipped"
    assert status("LB007", broken(*refused)) == "failed"


@pytest.mark.parametrize("reason", [Reason.REFUSED, Reason.CONNECT_TIMED_OUT])
def test_ui003_near_miss_a_firewall_hides_the_port(reason: Reason) -> None:
    """Only the load balancer may connect to the WebSocket ports."""
    result = judge("UI003", broken(PathSource.NODE, Protocol.WEBSOCKET, Stage.TCP, reason)).result
    assert (result.status, result.unproven) == ("skipped", False)


@pytest.mark.parametrize(("stage", "reason"), [*UNREACHABLE, (Stage.TCP, Reason.REFUSED)])
def test_ui004_near_miss_the_address_is_of_another_network(stage: Stage, reason: Reason) -> None:
    """The servers advertise the addresses that they listen on, which the doctor cannot reach."""
    result = judge("UI004", broken(PathSource.ADVERTISED, Protocol.NATS, stage, reason)).result
    assert (result.status, result.unproven) == ("skipped", False)


def test_an_expired_intermediate_certificate_counts_only_if_the_chain_is_refused() -> None:
    """Clients ignore an old cross certificate if they trust another way to a root."""
    now = healthy().observed_at
    chain = Chain((Signer("Old CA", "", now - 1, is_root=False), Signer("Root", "")))
    shown = Seen(Certificate("CN=front", "Old CA", ("symphony.example.com",), None, now + 9e6, "ab", chain=chain), "")
    assert status("LB005", with_path(PathSource.GIVEN, Protocol.HTTP, certificate=shown)) == "passed"
    refusal = Missing.of(Reason.UNEXPECTED_RESPONSE, "here", "a certificate that is not accepted")
    (found,) = judge("LB005", with_path(PathSource.GIVEN, Protocol.HTTP, certificate=shown, distrust=refusal)).findings
    assert "expired certificate" in found.title
    assert "in its chain" in found.title


def test_a_redirect_to_itself_is_a_fault() -> None:
    """A proxy behind another one that ends TLS redirects every request to https."""
    failure = Missing.of(Reason.UNEXPECTED_RESPONSE, "here", "HTTP 301")
    cluster = with_path(PathSource.GIVEN, Protocol.HTTP, status=301, failure=failure, is_redirect_loop=True)
    assert judge("LB005", cluster).findings[0].title.endswith("redirects to itself")


@pytest.mark.parametrize("code", OF_PROTOCOL)
def test_the_load_balancer_of_a_file_is_reloaded_if_it_reaches_no_node(code: str) -> None:
    (balancer,) = healthy().load_balancers.get()
    how = (Stage.GREETING, Reason.CLOSED, None) if code == "LB007" else (Stage.PROXY, Reason.UNEXPECTED_RESPONSE, 502)
    changes = {"stage": how[0], "failure": Missing.of(how[1], "here"), "status": how[2], "greeting": None}
    cluster = with_path(PathSource.GIVEN, OF_PROTOCOL[code], file=balancer.path, failures=3, **changes)
    (found,) = judge(code, cluster).findings
    assert "sudo systemctl reload nginx" in "\n".join(found.remedies[0].lines)


def test_nodes_that_refuse_the_origin_get_it_added() -> None:
    cluster = with_path(PathSource.NODE, Protocol.WEBSOCKET, status=403, is_from_server=True, origin="https://ui")
    (found,) = judge("UI003", cluster).findings
    assert "add https://ui to allowed_origins" in found.remedies[0].title


def test_an_advertised_address_of_another_cluster_is_changed() -> None:
    cluster = with_path(PathSource.ADVERTISED, Protocol.NATS, is_foreign=True)
    # without the file, it is not known to be the address that the server listens on
    nodes = tuple(replace(node, nats_config=Missing.of(Reason.NOT_GIVEN)) for node in cluster.nodes)
    found = judge("UI004", replace(cluster, nodes=nodes)).findings
    assert [each.nodes for each in found] == [(node.name,) for node in nodes]
    assert "set client_advertise" in found[0].remedies[0].title
