"""Nodes that share a host get their own ports back, although the routes give that host three names."""

import pytest

from tests.measure.following import judge
from tests.measure.following.operating import operate
from tests.measure.following.screens import Line, transcript_of
from tests.measure.following.seeded import site_of
from tests.measure.following.shapes import ONE_HOST, Shape

from . import operators
from .lab import roots

pytestmark = pytest.mark.cluster

MISTAKES = ("sed -i /^port:/d nats.config", "rm *.config", "cp ../node1/nats.config .")


def test_lost_ports_are_restored_and_a_lost_working_directory_is_named(tmp_path):
    with site_of(Shape(place=ONE_HOST), tmp_path, is_split=True, user_accounts=2) as site, site.following():
        operator = operators.root(site)
        before = judge.state_of(site, "node2")
        for mistake in MISTAKES:
            site["node2"].sh(f"cd /etc/symphony/node2; {mistake}; systemctl restart symphony-node2; sleep 5")
            screens = transcript_of(list(operate(site, operator, Line(operator.doctor, "run"), (), 3)))
            assert judge.changed_settings(before, judge.state_of(site, "node2")) == [], screens
            assert judge.trouble(site, 45) == "", screens

        unit = site.unit_file_of("node2")
        site["node2"].sh(f"sed -i s,/etc/symphony,/etc/symphny, {unit}; systemctl daemon-reload")
        site.systemctl("node2", "restart")
        assert "-c /etc/symphony/node2/nats.config" in " ".join(site["node2"].doctor().out.split())

        site["node2"].sh(f"sed -i 's/symphny/symphony/; /WorkingDirectory/d' {unit}; systemctl daemon-reload")
        assert "WorkingDirectory=/var/lib/symphony/node2" in site["node2"].doctor().out


def test_no_node_is_started_on_the_store_of_another(tmp_path):
    with site_of(Shape(place=ONE_HOST), tmp_path, is_split=True) as site:
        host = site["node2"]
        unit = site.unit_file_of("node2")
        site.systemctl("node2", "stop")
        host.sh(f"sed -i /WorkingDirectory/s/node2/node1/ {unit}; systemctl daemon-reload")
        assert roots(host.doctor("run --json")) == [("CF016", ["node2"])]
        assert "WorkingDirectory=/var/lib/symphony/node2" in host.doctor().out

        host.sh(f"sed -i /WorkingDirectory/s/node1/node2/ {unit}; systemctl daemon-reload")
        host.sh("cd /var/lib/symphony/node2; mv storage /var/tmp; ln -s ../node1/storage storage")
        assert ("JS014", ["node1", "node2"]) in roots(host.doctor("run --node ssh://node1 --json"))
        assert "Nothing will be changed" in host.doctor("fix --select QU --restart --yes").out
        done = host.doctor("restart node2 --allow-unknown --yes")
        assert "same store as node1" in done.out + done.err, done.out
        assert not site.process_of("node2").alive


def test_no_running_node_is_restarted_with_the_configuration_of_another(tmp_path):
    """The restart would start node1 on the store of node2. Only a clash of ports could stop that."""
    with site_of(Shape(place=ONE_HOST), tmp_path, is_split=True) as site:
        host = site["node2"]
        unit = site.unit_file_of("node2")
        process = site.process_of("node2")
        assert roots(host.doctor("run --json")) == []
        host.sh(f"sed -i /ExecStart/s/node2/node1/ {unit}; systemctl daemon-reload")
        assert roots(host.doctor("run --json")) == [("CF016", ["node2"])]
        assert "use -c /etc/symphony/node2/nats.config" in " ".join(host.doctor().out.split())
        done = host.doctor("restart node2 --allow-unknown --allow-pause --yes")
        assert "because the unit of" in " ".join((done.out + done.err).split()), done.out
        assert process.alive

        host.sh(f"sed -i /ExecStart/s/node1/node2/ {unit}; systemctl daemon-reload")
        assert roots(host.doctor("run --json")) == []
