"""Running ``backup save`` on a lab, and reading what it wrote."""

from __future__ import annotations

import asyncio
import json
import time
from pathlib import Path
from typing import Any

from nats.aio.client import Client

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.resolvers import read_copies
from symphony_doctor.changes.jetstream.snapshots import SnapshotHeader, upload
from symphony_doctor.formats.backup_manifest import CHECKSUM, MANIFEST, SavedStream, checksum_of
from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.jwt import Jwt, decode
from symphony_doctor.formats.nats.jwt_change import claims_of, issued_at
from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.sources.backups import Backup, open_backup
from tests.support.program import Done, doctor

PATIENCE = 90.0


def save_words(lab: Lab, directory: Path, *more: str) -> list[str]:
    """Return the arguments of a backup with the files of all nodes and the system credentials."""
    nodes = [word for node in lab.nodes for word in ("--node", str(node.directory))]
    access = ["--creds", str(lab.system_credentials), "--journal", str(lab.root / "journal"), "--timeout", "30s"]
    return ["backup", "save", str(directory), *nodes, *access, *more]


async def ask(client: Client, subject: str, body: dict[str, Any] | None = None) -> dict[str, Any]:
    return await buckets.request(client, subject, body, within=PATIENCE, attempt=20)


def stream_of(backup: Backup, name: str) -> SavedStream:
    return next(each for each in backup.manifest.streams if each.name == name)


def promise_more(directory, accounts):
    """Let the manifest promise a message that the archive lacks. That shows only after the stream is deleted."""
    folder = open_backup(directory).folder
    manifest = json.loads((folder / MANIFEST).read_bytes())
    keys = {each["id"] for each in manifest["accounts"] if each["name"] in accounts}
    for each in manifest["streams"]:
        each["last_seq"] += each["account"] in keys
    (folder / MANIFEST).write_bytes(text := json.dumps(manifest).encode())
    (folder / CHECKSUM).write_bytes(checksum_of(text))


async def restore_archive(client: Client, backup: Backup, stream: SavedStream, **changes: object) -> None:
    """Restore a stream from its two files, as the nats command line does."""
    assert stream.meta is not None
    assert stream.archive is not None
    head = json.loads(backup.read(stream.meta))
    config = {**head["config"], "num_replicas": 1, **changes}
    with backup.open(stream.archive) as file:
        await upload(JetStreamClient(client), SnapshotHeader(config, head["state"]), file)


async def signing_keys(lab: Lab) -> dict[str, list[Any]]:
    """Return the signing keys of each user account, as the resolvers have them."""
    async with lab.system_client() as system:
        copies = [await read_copies(JetStreamClient(system), each.key) for each in lab.keys.users]
    return {
        each.account: sorted({json.dumps(claims_of(jwt)["nats"].get("signing_keys") or []) for jwt in each.jwts()})
        for each in copies
    }


async def backup(lab: Lab, verb: str, directory: Path, *more: str) -> Done:
    """Run ``backup save`` or ``backup restore`` while the clients of the test go on."""
    return await asyncio.to_thread(doctor, "backup", verb, *save_words(lab, directory, *more)[2:])


async def held_jwt(lab: Lab, user: int = 0) -> Jwt:
    """Return the JWT of a user's account, on which all resolvers must agree."""
    async with lab.system_client() as system:
        (jwt,) = (await read_copies(JetStreamClient(system), lab.keys.users[user].key)).jwts()
    return jwt


async def reissue(lab: Lab, user: int = 0, *, is_fresh: bool = True, expires_at: int = 0, **changes: Any) -> None:
    """Push a changed JWT of a user's account. One that ``is_fresh`` starts from the first claims."""
    held = await held_jwt(lab, user)
    claims = claims_of(decode(lab.keys.users[user].jwt) if is_fresh else held) | (
        {"exp": expires_at} if expires_at else {}
    )
    claims["nats"] |= changes | {"limits": claims["nats"]["limits"] | changes.get("limits", {})}
    at = max(int(time.time()), issued_at(held) + 1)
    jwt = jwt_make.encode(claims, lab.keys.identity.operator_signing_seed, issued_at=at)
    async with lab.system_client() as system:
        await control.push_account(system, jwt, expect=len(lab.nodes))
