"""TLS is verified, and nobody can have it otherwise."""

from __future__ import annotations

import importlib
import os
import re
import ssl
from collections.abc import Iterator
from pathlib import Path

import click
import msgspec
import pytest
import trustme

from symphony_doctor.cli.main import COMMANDS
from symphony_doctor.formats.inventory import Inventory, NodeTable
from symphony_doctor.sources.nats.context import Settings
from symphony_doctor.sources.nats.credentials import Tls

LAX = re.compile(r"insecure|verif|skip|trust|no.?tls|unsafe", re.IGNORECASE)


def options(command: click.Command) -> Iterator[str]:
    for parameter in command.params:
        yield from (*parameter.opts, *parameter.secondary_opts)
    for inner in command.commands.values() if isinstance(command, click.Group) else ():
        yield from options(inner)


def test_a_connection_verifies_the_certificate_and_the_name() -> None:
    context = Tls().context()
    assert context.verify_mode is ssl.CERT_REQUIRED
    assert context.check_hostname


def test_a_renewed_authority_is_read_again(tmp_path: Path) -> None:
    """A diagnosis can repeat for weeks."""
    file = tmp_path / "ca.pem"
    trustme.CA().cert_pem.write_to_path(file)
    tls = Tls(file)
    first = tls.context()
    assert tls.context() is first
    trustme.CA().cert_pem.write_to_path(file)
    later = file.stat().st_mtime + 10
    os.utime(file, (later, later))
    assert tls.context().get_ca_certs() != first.get_ca_certs()


@pytest.mark.parametrize("name", COMMANDS)
def test_no_option_turns_that_off(name: str) -> None:
    command = importlib.import_module(f"symphony_doctor.cli.commands.{name.replace('-', '_')}").command
    every = list(options(command))
    assert every or name == "completion"
    # `fix --verify STREAM` is about stored messages
    assert [option for option in every if LAX.search(option) and (name, option) != ("fix", "--verify")] == []


@pytest.mark.parametrize("kind", [Inventory, NodeTable, Settings])
def test_no_key_of_an_inventory_or_a_context_does(kind: type[msgspec.Struct]) -> None:
    assert kind.__struct_fields__
    assert [field for field in kind.__struct_fields__ if LAX.search(field)] == []
