"""A stand-in for the nats command line, where the real one is not installed.

It has the commands that remedies print and no others, with the same words, options, requests and exit status.
``test_nats_cli.py`` compares it with the real one. A credentials file, servers and the CA certificate come from
``NATS_CREDS``, ``NATS_URL`` and ``NATS_CA``, as there.
"""

from __future__ import annotations

import asyncio
import json
import os
import ssl
import sys
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import nats
import nats.errors
from nats.aio.client import Client

_PATIENCE = 5.0
_QUIET = 2.0
"""Seconds without a further reply after which all have answered."""

_FLAGS = {
    "-f",
    "--no-mirror",
    "--no-ack",
    "--allow-fast",
    "--no-allow-fast",
    "--force",
    "--force-stdin",
    "--raw",
    "-a",
    "--accounts",
    "--streams",
    "--config",
    "--raft",
}
_CONFIG = {"--replicas": "num_replicas", "--max-bytes": "max_bytes", "--max-bucket-size": "max_bytes"} | {
    "--max-msgs": "max_msgs"
}
Options = Mapping[str, str]


class _CommandError(Exception):
    """The command did not do what it should."""


def main() -> None:
    """Run one command, as ``nats`` does."""
    words, options = _parse(sys.argv[1:])
    try:
        asyncio.run(_run(words, options))
    except (_CommandError, nats.errors.Error, OSError, TimeoutError) as error:
        sys.exit(f"nats: error: {error}")


def _parse(arguments: list[str]) -> tuple[list[str], dict[str, str]]:
    words: list[str] = []
    options: dict[str, str] = {}
    left = iter(arguments)
    for each in left:
        if each == "--":
            words += left
        elif each.startswith("-"):
            name, equals, value = each.partition("=")
            options[name] = value if equals else "" if name in _FLAGS else next(left)
        else:
            words.append(each)
    return words, options


async def _run(words: list[str], options: Options) -> None:
    command = next((each for each in _COMMANDS if words[: len(each)] == list(each)), None)
    if command is None:
        raise _CommandError(f"expected command but got {' '.join(words)!r}")
    authority = os.environ.get("NATS_CA")
    client = await nats.connect(
        servers=os.environ.get("NATS_URL", "nats://127.0.0.1:4222").split(","),
        user_credentials=os.environ.get("NATS_CREDS"),
        tls=ssl.create_default_context(cafile=authority) if authority else None,
        allow_reconnect=False,
        connect_timeout=2,
    )
    try:
        await _COMMANDS[command](client, words[len(command) :], options)
    finally:
        await client.close()


async def _ask(client: Client, subject: str, body: object = None) -> dict[str, Any]:
    payload = b"" if body is None else json.dumps(body).encode()
    answer: dict[str, Any] = json.loads((await client.request(f"$JS.API.{subject}", payload, timeout=_PATIENCE)).data)
    if error := answer.get("error"):
        raise _CommandError(f"{error.get('description')} ({error.get('err_code')})")
    return answer


async def _all(client: Client, subject: str, payload: bytes) -> None:
    """Print the replies of every server."""
    inbox = client.new_inbox()
    subscription = await client.subscribe(inbox)
    await client.publish(subject, payload, reply=inbox)
    ends = time.monotonic() + _PATIENCE
    while (left := ends - time.monotonic()) > 0:
        try:
            message = await subscription.next_msg(timeout=min(left, _QUIET))
        except nats.errors.TimeoutError:
            return
        if message.headers and message.headers.get("Status") == "503":
            raise _CommandError("no responders available for request")
        _say(message.data.decode())


async def _request(client: Client, words: list[str], options: Options) -> None:
    body = sys.stdin.read() if "--force-stdin" in options else "".join(words[1:2])
    if options.get("--replies") == "0":
        await _all(client, words[0], body.encode())
    else:
        _say((await client.request(words[0], body.encode(), timeout=_PATIENCE)).data.decode())


async def _edit(client: Client, stream: str, options: Options) -> None:
    config = (await _ask(client, f"STREAM.INFO.{stream}"))["config"]
    changes = {_CONFIG[name]: int(value) for name, value in options.items() if name in _CONFIG}
    _say(json.dumps(await _ask(client, f"STREAM.UPDATE.{stream}", config | changes)))


async def _edit_stream(client: Client, words: list[str], options: Options) -> None:
    if "-f" not in options:
        raise _CommandError("cannot prompt for confirmation without a terminal")
    await _edit(client, words[0], options)


async def _edit_bucket(client: Client, words: list[str], options: Options) -> None:
    await _edit(client, f"KV_{words[0]}", options)


async def _show_stream(client: Client, words: list[str], _: Options) -> None:
    _say(json.dumps(await _ask(client, f"STREAM.INFO.{words[0]}")))


async def _step_down(client: Client, words: list[str], options: Options) -> None:
    body = {"placement": {"preferred": options["--preferred"]}} if "--preferred" in options else None
    await _ask(client, f"STREAM.LEADER.STEPDOWN.{words[0]}", body)


async def _remove_peer(client: Client, words: list[str], _: Options) -> None:
    # a name as the meta leader knows it, else the peer's id
    leader = (await _ask_leader(client)).get("replicas") or []
    known = any(each.get("name") == words[0] for each in leader)
    await _ask(client, "SERVER.REMOVE", {"peer": words[0]} if known else {"peer": "", "peer_id": words[0]})


async def _ask_leader(client: Client) -> dict[str, Any]:
    reply = await client.request("$SYS.REQ.SERVER.PING.JSZ", b'{"leader_only": true}', timeout=_PATIENCE)
    meta: dict[str, Any] = json.loads(reply.data)["data"].get("meta_cluster") or {}
    return meta


async def _list_servers(client: Client, _: list[str], __: Options) -> None:
    await _all(client, "$SYS.REQ.SERVER.PING", b"")


def _say(text: str) -> None:
    sys.stdout.write(f"{text}\n")


_COMMANDS: Mapping[tuple[str, ...], Callable[[Client, list[str], Options], Awaitable[None]]] = {
    ("req",): _request,
    ("stream", "edit"): _edit_stream,
    ("stream", "info"): _show_stream,
    ("stream", "cluster", "step-down"): _step_down,
    ("kv", "edit"): _edit_bucket,
    ("server", "cluster", "peer-remove"): _remove_peer,
    ("server", "list"): _list_servers,
    ("server", "report"): _list_servers,
}

if __name__ == "__main__":
    main()
