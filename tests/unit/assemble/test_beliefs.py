"""Which source is believed where several speak of one thing."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble import RunScope
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import NOT_ASKED, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.identity import Located
from symphony_doctor.model.jetstream import MetaPeer
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import DiskWaits, Ping, Route
from symphony_doctor.sources.host.process_pressure import NO_PROCESS
from symphony_doctor.sources.observation import Observation, RouteProbe, ServerAnswers
from symphony_doctor.testing import OPERATOR, SYSTEM, USER, log

from .builder import OFFLINE, REFUSED, SILENT, answers, assembled, configured, files, nodes, silent

OTHER = "O" + "Z" * 55


def node2(*observations: object, scope: RunScope | None = None) -> Node:
    """The second node of what comes of observations of the second, and all of the others."""
    one, _, three = nodes()
    every = [files(one), answers(one), files(three), answers(three), *observations]
    found = assembled(every, scope or RunScope(network=True, credentials=True, files=True)).node("node2")  # type: ignore[arg-type]
    assert found is not None
    return found


def test_the_running_server_before_its_file() -> None:
    """What a server runs with replicates now, whatever its file says since."""
    _, two, _ = nodes()
    server = replace(two.server.get(), operator_keys=(OTHER,), operators=(), system_account=USER, cluster_name="d")
    found = node2(files(two), answers(two, server=Seen(server, "VARZ")))
    assert found.operator.get().keys == (OTHER,)
    assert found.system_account == Seen(USER, "VARZ")
    assert found.cluster_name == Seen("d", "VARZ")


def test_the_file_where_no_server_answers() -> None:
    _, two, _ = nodes()
    found = node2(files(two), silent(two))
    assert found.operator.get().keys == (OPERATOR,)
    assert found.system_account.get() == SYSTEM
    assert found.cluster_name.get() == "c"
    assert found.server_name.get() == "node2"


def test_a_file_that_is_not_there_tells_nothing() -> None:
    """A missing nats.config is no configuration without an operator: what it would say is not known."""
    _, two, _ = nodes()
    gone = Missing(EvidenceState.ABSENT, "/node2/nats.config does not exist", "/node2/nats.config")
    cluster = assembled([files(two, nats_config=gone)], OFFLINE)
    for evidence in (cluster.nodes[0].operator, cluster.nodes[0].preload, cluster.nodes[0].jetstream_enabled):
        assert isinstance(evidence, Missing)
        assert not evidence.is_absence


@pytest.mark.parametrize("file_says", [True, False])
@pytest.mark.parametrize("server_says", [True, False])
def test_jetstream_is_on_where_both_say_so(file_says: bool, server_says: bool) -> None:  # noqa: FBT001
    _, two, _ = nodes()
    config = two.nats_config.get()
    config = config if file_says else replace(config, jetstream=None)
    found = node2(
        files(two, nats_config=Seen(config, "f")),
        answers(two, jetstream=Seen(replace(two.jetstream.get(), enabled=server_says), "JSZ")),
    )
    assert found.jetstream_enabled.get() is (file_says and server_says)


def test_account_files_before_the_servers_list() -> None:
    """Files survive a restart: they are what the node will know."""
    _, two, _ = nodes()
    fewer = Seen(two.account_files.get()[:2], "/node2/accounts")
    assert USER not in node2(files(two, account_files=fewer), answers(two)).accounts.get()
    assert USER in node2(answers(two)).accounts.get()


def test_streams_of_the_server_before_its_directories() -> None:
    _, two, _ = nodes()
    both = node2(files(two), answers(two))
    assert {stream.state is None for stream in both.streams.get()} == {False}
    alone = node2(files(two), silent(two))
    assert {stream.state is None for stream in alone.streams.get()} == {True}


DROPPED = Missing(EvidenceState.TIMED_OUT, "it does not answer a connection: down, or a firewall drops it")


def by_way(node: Node, state: EvidenceState) -> ServerAnswers:
    """What comes of asking a server by way of one that lists a route to it."""
    why = Missing(state, "VARZ")
    return replace(silent(node, why), address="", directory=None, greeting=NOT_ASKED, routed_as=node.name)


class TestRunning:
    """Up, down, or not known."""

    def test_up_by_its_answer(self) -> None:
        _, two, _ = nodes()
        assert node2(files(two), answers(two)).is_up

    def test_up_by_a_route_to_it(self) -> None:
        """Its client port is closed to us, but the others have it."""
        _, two, _ = nodes()
        assert node2(files(two), silent(two, REFUSED)).is_up

    def test_down_when_it_hangs(self) -> None:
        """A route to it stays for a while when a server hangs: that it says nothing counts more."""
        _, two, _ = nodes()
        found = node2(files(two), silent(two, SILENT))
        assert found.is_down
        assert found.health == Missing.of(Reason.SERVER_DOWN, SILENT.why)

    def test_down_when_it_keeps_silent_by_way_of_its_routes(self) -> None:
        """A host that drops all packets: the others list their routes to it for minutes."""
        _, two, _ = nodes()
        found = node2(files(two), silent(two, DROPPED), by_way(two, EvidenceState.TIMED_OUT))
        assert found.is_down
        assert found.running.get().how == DROPPED.why

    def test_up_though_nobody_answers_for_it_by_way_of_its_routes(self) -> None:
        """One of another system account, behind a firewall: that it is not asked for by NATS says nothing."""
        _, two, _ = nodes()
        config = replace(two.nats_config.get(), system_account=Located(USER, "nats.config:9"))
        for given in ([], [files(two, nats_config=Seen(config, "nats.config"))]):
            assert node2(*given, silent(two, DROPPED), by_way(two, EvidenceState.UNREACHABLE)).is_up

    def test_down_when_the_route_of_the_system_account_to_it_was_given_up(self) -> None:
        """Seconds after a host began to drop all packets nobody answers for it; its other routes are listed still."""
        _, two, _ = nodes()
        assert node2(files(two), silent(two, DROPPED), by_way(two, EvidenceState.UNREACHABLE)).is_down

    def test_down_when_it_is_a_peer_of_the_meta_group_and_nobody_answers_for_it(self) -> None:
        """Without files the meta group tells that it has the same system account."""
        one, two, three = nodes()
        group = one.meta_group.get()
        group = replace(group, peers=tuple(MetaPeer(peer_id(name), name) for name in ("node2", "node3")))
        known = answers(one, meta_group=Seen(group, "RAFTZ"))
        unanswered = (replace(silent(two, DROPPED), directory=None), by_way(two, EvidenceState.UNREACHABLE))
        found = assembled([known, answers(three), *unanswered], RunScope(network=True, credentials=True)).node("node2")
        assert found is not None
        assert found.is_down

    def test_up_by_its_answer_by_way_of_its_routes(self) -> None:
        """A firewall drops what comes from here, and nothing of what the others send."""
        _, two, _ = nodes()
        answered = replace(answers(two), address="", directory=None, greeting=NOT_ASKED, routed_as=two.name)
        assert node2(files(two), silent(two, DROPPED), answered).is_up

    def test_up_by_a_route_where_no_address_is_known(self) -> None:
        """Silence by way of routes alone may have any reason."""
        _, two, _ = nodes()
        assert node2(by_way(two, EvidenceState.TIMED_OUT)).is_up

    def test_not_known_when_nothing_answers_from_here(self) -> None:
        """From a machine that reaches no node nothing is known to be down."""
        cluster = assembled([each for node in nodes() for each in (files(node), silent(node))])
        assert not any(node.is_up or node.is_down for node in cluster.nodes)

    @pytest.mark.parametrize(("stopped", "down"), [(True, True), (False, False)])
    def test_down_when_all_have_stopped(self, stopped: bool, down: bool) -> None:  # noqa: FBT001
        """All ports are closed, as with a copied directory; that they stopped the servers themselves say."""
        every = [
            each
            for node in nodes()
            for each in (files(node, log=Seen((log(node.name, stopped=stopped),), "l")), silent(node))
        ]
        assert {node.is_down for node in assembled(every).nodes} == {down}

    @pytest.mark.parametrize(("host", "down"), [("node{}", True), ("127.0.0.{}", False), ("localhost", False)])
    def test_down_when_the_hosts_close_all_route_ports(self, host: str, down: bool) -> None:  # noqa: FBT001
        """A host that refuses is there, and its server is not; on loopback that may be another machine's."""
        addresses = {node.name: (host.format(at), 6220 + at) for at, node in enumerate(nodes(), 1)}
        every: list[Observation] = []
        for node in nodes():
            others = [address for name, address in addresses.items() if name != node.name]
            name, port = addresses[node.name]
            why = Missing.of(Reason.REFUSED, f"{name}:{port}")
            every += [configured(node, others, port=port), silent(node), RouteProbe(f"{name}:{port}", why)]
        assert {node.is_down for node in assembled(every).nodes} == {down}

    @pytest.mark.parametrize(
        ("is_original", "has_routes", "down"), [(True, True, True), (False, True, False), (True, False, False)]
    )
    def test_down_when_all_were_killed_on_this_machine(
        self, *, is_original: bool, has_routes: bool, down: bool
    ) -> None:
        """A server of this machine wrote the log; without routes on loopback it may be in a container."""
        addresses = {node.name: ("127.0.0.1", 6220 + at) for at, node in enumerate(nodes(), 1)}
        every: list[Observation] = []
        for node in nodes():
            others = [address for name, address in addresses.items() if name != node.name] if has_routes else []
            host, port = addresses[node.name]
            written = Seen((log(node.name, is_original=is_original),), "l")
            every += [replace(configured(node, others, port=port), log=written), silent(node)]
            if has_routes:
                every.append(RouteProbe(f"{host}:{port}", Missing.of(Reason.REFUSED, f"{host}:{port}")))
        assert {node.is_down for node in assembled(every).nodes} == {down}

    @pytest.mark.parametrize(("reason", "down"), [(Reason.TIMED_OUT, False), (Reason.WRONG_KIND, True)])
    def test_not_down_when_the_time_ran_out_after_a_tls_handshake(self, *, reason: Reason, down: bool) -> None:
        one = nodes()[0]
        alone = replace(answers(one), routes=Seen((), "ROUTEZ"))
        probe = RouteProbe("node2:6222", Missing.of(reason, "node2:6222", "after the TLS handshake"))
        found = assembled([configured(one, [("node2", 6222)]), alone, probe]).node("node2")
        assert (found.is_up, found.is_down) == (False, down)

    def test_not_asked_offline(self) -> None:
        cluster = assembled([files(node) for node in nodes()], OFFLINE)
        assert {node.running for node in cluster.nodes} == {Missing.of(Reason.OFFLINE)}


def test_a_server_that_loads_is_told_from_one_that_died_while_it_did() -> None:
    """Both logs end the same: whether there is a process makes the difference."""
    node, *others = nodes()
    logs = Seen((log(node.name, loading=("A > X",)),), "nats.log")
    rest = [each(other) for other in others for each in (files, answers)]
    for waits, loading in ((Seen(DiskWaits(0, 9, 2.0), "/proc/9/task"), ("A > X",)), (NO_PROCESS, ())):
        cluster = assembled([files(node, log=logs, disk_waits=waits), silent(node), *rest])
        found = cluster.node(node.name)
        assert found is not None
        assert found.running.get().loading == loading
    up = assembled([files(node, log=logs, disk_waits=Seen(DiskWaits(0, 9, 2.0), "")), answers(node), *rest])
    assert all(each.is_up for each in up.nodes)


def test_routez_before_the_responses_to_a_ping() -> None:
    """Of a peer on another host, both the monitoring port and an ordinary account can report the routes."""
    _, two, _ = nodes()
    ping = Ping(two.server.get().server_id, "node2", "2.15.0", "c", 0.0, 0.001)
    routes = tuple(Route(each.remote_name, each.remote_id, 1, (), configured=False) for each in two.routes.get())
    pinged = ServerAnswers("", ping=Seen(ping, "STATZ"), routes=Seen(routes, "STATZ"))
    assert node2(pinged).routes.is_inferred
    assert node2(pinged, replace(answers(two), directory=None)).routes == two.routes
