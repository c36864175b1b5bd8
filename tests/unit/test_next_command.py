"""A command that a report offers has only options that it accepts."""

from __future__ import annotations

from symphony_doctor.cli.commands import credentials
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows import next_command


def test_credentials_is_offered_without_the_options_on_the_load_balancer(monkeypatch):
    monkeypatch.setattr(next_command, "has_system_key", lambda *_, **__: True)
    given = ("--url", "https://127.0.0.1", "--node", "node1", "--load-balancer", "nginx.conf", "--sudo")
    _, name, *options = next_command.credentials_command(None, Request(options=given, is_named=True))
    assert (name, options) == ("credentials", ["--node", "node1", "--sudo"])
    assert credentials.command.make_context(name, options).params["nodes"] == ("node1",)
