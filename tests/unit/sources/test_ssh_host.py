"""What names a host: read as ssh reads it, and never as one of its options; and what ssh says, in one line."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from symphony_doctor.cli.inventory import load_inventory, named_node
from symphony_doctor.cli.paths import node_directories
from symphony_doctor.common.errors import UsageError
from symphony_doctor.model.evidence import EvidenceState
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.remote import remote_sudo
from symphony_doctor.sources.remote import session as ssh_words
from symphony_doctor.sources.remote.host import SshHost, SshUrlError, parse
from symphony_doctor.sources.remote.script_input import READ_SCRIPT

HOST = SshHost("n2", "op", 2222)


@pytest.mark.parametrize(
    ("text", "host", "directory"),
    [
        ("ssh://n2/opt/symphony", SshHost("n2"), "/opt/symphony"),
        ("ssh://op@n2.example.com:2222/opt/symphony/", SshHost("n2.example.com", "op", 2222), "/opt/symphony"),
        ("ssh://[fe80::1%eth0]:22/d", SshHost("fe80::1%eth0", None, 22), "/d"),
        ("ssh://n2", SshHost("n2"), "/"),
        ("ssh://op@n2:2222/", SshHost("n2", "op", 2222), "/"),
        ("ssh://n2//opt/./a%20b=c/../d", SshHost("n2"), "/opt/d"),
        ("ssh://n2/opt/a%20b=c;$(x)", SshHost("n2"), "/opt/a b=c;$(x)"),
    ],
)
def test_a_url_names_host_and_directory(text: str, host: SshHost, directory: str) -> None:
    assert parse(text) == (host, Path(directory))


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("ssh://-oProxyCommand=touch/d", "is not a valid host name"),
        ("ssh://-l@n2/d", "is not a valid user name"),
        ("ssh:///d", "is not a valid host name"),
        ("ssh://a b/d", "is not a valid host name"),
        ("ssh://n2;x/d", "is not a valid host name"),
        ("ssh://$(x)@n2/d", "is not a valid user name"),
        ("ssh://op:hunter2@n2/d", "the URL contains a password"),
        ("ssh://n2:0/d", "is not a valid port"),
        ("ssh://n2:65536/d", "is not a valid port"),
        ("ssh://n2:-p/d", "is not a valid port"),
        ("ssh://n2:/d", "is not a valid port"),
        ("ssh://n2/a%0Ab", "control character"),
        ("ssh://n2/a%00b", "control character"),
    ],
)
def test_what_is_no_such_url_is_refused(text: str, words: str) -> None:
    with pytest.raises(SshUrlError, match=words) as raised:
        parse(text)
    assert "hunter2" not in str(raised.value)
    with pytest.raises(UsageError, match="--node"):
        node_directories((text,))


def test_a_host_is_shown_as_it_was_given() -> None:
    assert HOST.url == "ssh://op@n2:2222"
    assert HOST.command == "ssh -p 2222 op@n2"
    assert SshHost("fe80::1").url == "ssh://[fe80::1]"
    (node,) = node_directories(("two=ssh://op@n2:2222/opt/symphony",), sudo=True)
    assert (node.name, node.place, node.identity) == ("two", "ssh://op@n2:2222/opt/symphony", node.place)
    assert node.host is not None
    assert node.host.sudo


def test_one_directory_of_a_host_is_one_node(tmp_path: Path) -> None:
    assert len(node_directories(("ssh://n1/opt/symphony", "ssh://n2/opt/symphony"))) == 2
    with pytest.raises(UsageError, match="are the same directory"):
        node_directories(("ssh://n1/opt/symphony", "x=ssh://n1/opt/symphony/"))
    assert node_directories((str(tmp_path),), sudo=True)[0].host is None


@pytest.mark.parametrize(
    ("said", "status", "state", "words"),
    [
        ("@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\nHost key verification failed.", 255,
         EvidenceState.UNREACHABLE, "Find out which. Only then run `ssh-keygen -R '[n2]:2222'`"),
        ("Host key verification failed.", 255,
         EvidenceState.UNREACHABLE, "Connect once with `ssh -p 2222 op@n2` and compare"),
        ("op@n2: Permission denied (publickey).", 255, EvidenceState.UNREACHABLE, "SSH authentication failed"),
        ("ssh: Could not resolve hostname n2: Name or service not known", 255,
         EvidenceState.UNREACHABLE, "does not resolve"),
        ("ssh: connect to host n2 port 2222: Connection refused", 255,
         EvidenceState.UNREACHABLE, "the SSH port refuses"),
        ("ssh: connect to host n2 port 2222: Connection timed out", 255,
         EvidenceState.TIMED_OUT, "timed out while connecting"),
        ("Connection to 10.0.0.2 port 2222 timed out", 255, EvidenceState.TIMED_OUT, "timed out while connecting"),
        ("sudo: a password is required", 1, EvidenceState.UNREACHABLE, "sudo requires a password"),
        ("sudo: sorry, you must have a tty to run sudo", 1, EvidenceState.UNREACHABLE, "!requiretty"),
        ("op is not in the sudoers file.", 1, EvidenceState.UNREACHABLE, "does not let this user run sh as root"),
        ("sudo-rs: I'm sorry op. I'm afraid I can't do that", 1, EvidenceState.UNREACHABLE, "does not let this user"),
        ("sh: 1: exec: sudo: not found", 127, EvidenceState.UNREACHABLE, "sudo is not installed"),
        ("sh: not found", 127, EvidenceState.UNREACHABLE, "no POSIX shell"),
        ("client_loop: send disconnect: Broken pipe", 255, EvidenceState.UNREACHABLE, "the connection was lost"),
        ("", None, EvidenceState.UNREACHABLE, "the connection was lost. Try"),
    ],
)  # fmt: skip
def test_what_ssh_says_becomes_one_line(said: str, status: int | None, state: EvidenceState, words: str) -> None:
    found = ssh_words.connection_failure(HOST, "ssh://op@n2:2222/opt", said.encode(), status)

    assert found.state is state
    assert found.why.startswith("ssh://op@n2:2222/opt: ")
    assert words in found.why
    assert "\n" not in found.why


def test_what_another_program_says_is_bounded_and_harmless() -> None:
    found = ssh_words.connection_failure(HOST, "n2", b"\x1b[2Jbanner\r\n\x9b\xff" + b"x" * 100_000, 255).why

    assert len(found) < 500
    assert found.isprintable()
    assert "\x1b" not in found


def test_what_another_machine_says_to_itself_is_not_asked_here() -> None:
    outside = AddressMap(hosts={"ssh://n2/opt": "192.0.2.2", "ssh://n3/opt": "127.0.0.1"})

    assert outside.place("ssh://n2/opt", "127.0.0.1", 4222) is None
    assert outside.place("ssh://n2/opt", "localhost", 4222) is None
    assert outside.place("ssh://n2/opt", "n2.example.com", 4222) == ("n2.example.com", 4222)
    # by way of loopback it is this machine, and a node's own directory is here
    assert outside.place("ssh://n3/opt", "127.0.0.1", 4222) == ("127.0.0.1", 4222)
    assert outside.place("/opt", "127.0.0.1", 4222) == ("127.0.0.1", 4222)


def test_join_takes_the_directory_of_an_inventory_literally(tmp_path: Path) -> None:
    inventory = tmp_path / "symphony-doctor.toml"
    inventory.write_text('[nodes.n2]\nssh = "n2"\ndir = "/opt/a%20b"\n')
    node, _service = named_node(load_inventory(inventory, None, none=False), "n2", sudo=False)
    assert node.directory == Path("/opt/a%20b")


def test_a_missing_ssh_is_not_blamed_on_the_password(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(remote_sudo, "_hosts", remote_sudo._Hosts())
    monkeypatch.setenv("PATH", str(tmp_path))
    remote_sudo._try_password(HOST, {"PATH": str(tmp_path)}, "secret")
    assert remote_sudo._hosts.failures[HOST.url].startswith("cannot run ssh")


def test_the_script_outlasts_a_sudo_that_reads_ahead(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """sudo-rs 0.2.6 fills a buffer of 8 KiB to read the password."""
    host = SshHost("n2", sudo=True)
    monkeypatch.setitem(remote_sudo._hosts.passwords, host.url, "secret")
    for name, text in {"id": "echo 1000", "sudo": 'head -c 8192 >/dev/null; shift 5; exec "$@"'}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    done = subprocess.run(
        ["/bin/sh", "-c", READ_SCRIPT],
        input=remote_sudo.remote_input(host, "echo started"),
        env={"PATH": f"{tmp_path}:/usr/bin:/bin"},
        capture_output=True,
        check=True,
    )
    assert done.stdout == b"started\n"
