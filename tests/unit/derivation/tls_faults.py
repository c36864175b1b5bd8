"""Certificates of three hosts, and the faults of their files."""

import os
import shutil
from datetime import UTC, datetime

import trustme

HOSTS = ("node1.test", "node2.test", "node3.test")
AUTHORITY = trustme.CA()
LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)


def write_pair(folder, pair):
    pair.cert_chain_pems[0].write_to_path(folder / "cert")
    pair.private_key_pem.write_to_path(folder / "key")
    (folder / "key").chmod(0o600)


FAULTS = {
    "blank": shutil.rmtree,
    "no key": lambda folder: (folder / "key").unlink(),
    "cut key": lambda folder: os.truncate(folder / "key", 100),
    "empty certificate": lambda folder: os.truncate(folder / "cert", 0),
    "old key": lambda folder: AUTHORITY.issue_cert(*HOSTS).cert_chain_pems[0].write_to_path(folder / "cert"),
    "expired": lambda folder: write_pair(folder, AUTHORITY.issue_cert(*HOSTS, not_after=LONG_AGO)),
    "other CA": lambda folder: write_pair(folder, trustme.CA().issue_cert(*HOSTS)),
    "other host": lambda folder: write_pair(folder, AUTHORITY.issue_cert(HOSTS[1])),
}
