"""The command that repeats a call on a node, where sshd forbids forwarding."""

import shlex

import pytest

from symphony_doctor.cli.on_node import command_on_node
from symphony_doctor.sources.remote.host import SshHost


@pytest.mark.parametrize(
    ("typed", "on_node"),
    [
        ("run --node ssh://node1 --sudo", "run"),
        ("ok-to-stop --node=ssh://node1 --ssh --sudo node2", "ok-to-stop node2"),
        ("fix --ssh op -s node1 --select AC001", "fix --select AC001"),
        ("""why "it's \\$HOME; true" --node ssh://node1""", """why "it's \\$HOME; true" """),
    ],
)
def test_both_shells_leave_the_arguments_as_they_were(typed, on_node):
    arguments = shlex.split(typed)

    words = shlex.split(command_on_node(SshHost("node1", "op", 2222, sudo=True), arguments))

    assert words[:5] == ["ssh", "-t", "-p", "2222", "op@node1"]
    assert shlex.split(" ".join(words[5:])) == ["sudo", "symphony-doctor", *shlex.split(on_node)]
