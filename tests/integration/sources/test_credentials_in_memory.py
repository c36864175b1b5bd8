"""What a connection of the system account keeps of the credentials that it is given: nothing.

Each connects in a process of its own, whose memory is searched: that of a test run is large, and holds what other
tests left. This module is that program, too.
"""

from __future__ import annotations

import asyncio
import base64
import gc
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.connection import connect
from symphony_doctor.sources.nats.credentials import creds_file, nkey_file

INFO = {"server_id": "NONE", "server_name": "node1", "version": "2.15.1", "max_payload": 1048576, "headers": True}
ANSWER = json.dumps({"server": {"name": "node1", "id": "NONE"}, "data": {"user": "U", "account": "A"}}).encode()


class Door:
    """A server that wants a signature, and keeps what a client introduces itself with."""

    def __init__(self) -> None:
        self.said: dict[str, str] = {}

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        info = {**INFO, "nonce": "n0nce", "auth_required": True}
        writer.write(b"INFO " + json.dumps(info).encode() + b"\r\n")
        inbox = b""
        async for line in reader:
            word, _, rest = line.partition(b" ")
            if word == b"CONNECT":
                self.said = json.loads(rest)
            elif line.startswith(b"PING"):
                writer.write(b"PONG\r\n")
            elif word == b"SUB":
                inbox = line.split()[-1]
            elif word == b"PUB":
                writer.write(b"MSG %s %s %d\r\n%s\r\n" % (rest.split()[1], inbox, len(ANSWER), ANSWER))
        writer.close()


@pytest.mark.parametrize("words", ["NATS USER JWT", "A LOGIN"])
def test_a_credentials_file_is_read_when_it_is_asked_for_and_not_kept(words: str, tmp_path: Path) -> None:
    """Whatever stands between its dashes: the client's own reader would look for its usual words for ever."""
    path = tmp_path / "a.creds"
    path.write_text(_credentials().replace("NATS USER JWT", words))

    assert _introduction(path)["jwt"].startswith("eyJ")


def test_the_seed_of_an_nkey_file_is_not_kept(tmp_path: Path) -> None:
    """A new version of nats-py may keep it elsewhere: ``pyproject.toml`` allows those with which this passes."""
    path = tmp_path / "user.nk"
    path.write_text(nkey.encode_seed(nkey.NkeyKind.USER, bytes([77]) * 32))

    assert _introduction(path)["nkey"] == PUBLIC


def _introduction(path: Path) -> dict[str, Any]:
    """Connect in a process of its own; return what the client said of itself there, with a signature that is right."""
    done = subprocess.run([sys.executable, __file__, path], capture_output=True, text=True, timeout=300, check=False)

    assert done.stderr == ""
    said: dict[str, Any] = json.loads(done.stdout)
    assert (said["while read"], said["while connected"]) == (True, False)
    assert nkey.verify(PUBLIC, b"n0nce", base64.b64decode(said["sig"] + "=="))
    return said


def _connect(path: Path) -> dict[str, object]:
    """Connect with a credentials file; tell whether its seed is in memory while it is read here, and afterwards."""
    text = [path.read_text()]
    while_read = _is_in_memory()
    text.clear()
    credentials = creds_file(path) if path.suffix == ".creds" else nkey_file(path)
    endpoint = Door()

    async def hold() -> bool:
        server = await asyncio.start_server(endpoint, "127.0.0.1", 0)
        async with server:
            host, port = server.sockets[0].getsockname()[:2]
            greeting = Greeting(
                "node1", "NONE", "2.15.1", "c", jetstream=True, auth_required=True, tls_required=False, connect_urls=()
            )
            async with connect(f"{host}:{port}", credentials, greeting, Deadline.after(30)):
                return _is_in_memory()

    return {"while read": while_read, "while connected": asyncio.run(hold()), **endpoint.said}


def _credentials() -> str:
    account, user = (nkey.encode_seed(kind, bytes([77]) * 32) for kind in (nkey.NkeyKind.ACCOUNT, nkey.NkeyKind.USER))
    claims = jwt_make.user_claims(nkey.public_of_seed(user), "doctor")
    return jwt_make.credentials_file(jwt_make.encode(claims, account, issued_at=1_790_000_000), user)


def _is_in_memory() -> bool:
    """Tell whether any object still holds the user's seed, in any text or bytes."""
    gc.collect()
    for holder in gc.get_objects():
        for each in gc.get_referents(holder):
            if isinstance(each, str | bytes | bytearray):
                text = each if isinstance(each, str) else each.decode("latin-1")
                if any(nkey.public_of_seed(seed) == PUBLIC for seed in nkey.seeds_of(text, nkey.NkeyKind.USER)):
                    return True
    return False


PUBLIC = nkey.public_of_seed(nkey.encode_seed(nkey.NkeyKind.USER, bytes([77]) * 32))

if __name__ == "__main__":
    sys.stdout.write(json.dumps(_connect(Path(sys.argv[1]))))
    sys.stdout.flush()
    # after a look at all objects, also those that are running, Python 3.12.1 does not come to its end
    os._exit(0)
