"""Mistakes with certificates and keys."""

from __future__ import annotations

import os
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from random import Random

import trustme

from symphony_doctor.lab.certificates import AUTHORITY, CERTIFICATE, FOLDER, KEY

from .entries import misspelled
from .hosts import Site
from .mistake import Instruction, Mistake
from .shapes import OWN_CERTIFICATES

_EXPIRES_AFTER = timedelta(seconds=5)
_SIGN = r"[Cc]ertificate|\.pem\b|cert_file|key_file|ca_file"


def new_certificates(site: Site, nodes: Sequence[str]) -> Instruction | None:
    """Return the instruction to issue certificates, unless a peer has one for these nodes."""
    if site.shape.tls != OWN_CERTIFICATES and len(nodes) < len(site.nodes):
        return None
    names = "|".join(map(site.host_of, nodes))
    patterns = (r"(?i)(issue|renew)\b[^.]* certificate", rf"({names}|\*)\.{site.domain}")
    return Instruction("issues certificates", patterns, partial(site.renew_certificates, nodes))


def change_tls_file(site: Site, random: Random, node: str) -> Mistake:
    """Drop, empty, misspell or cut the certificate, its key or the CA certificate, or give it to root."""
    name = random.choice((CERTIFICATE, KEY, AUTHORITY))
    path = site.configuration_of(node) / FOLDER / name
    operations = {
        "drop": path.unlink,
        "empty": partial(os.truncate, path, 0),
        "misspell": partial(path.rename, path.with_name(misspelled(name))),
        "cut short": partial(os.truncate, path, path.stat().st_size // 2),
        "chown": partial(os.chown, path, 0, 0),
    }
    operation = random.choice(list(operations))
    operations[operation]()
    instruction = None if name == AUTHORITY or operation == "chown" else new_certificates(site, [node])
    return Mistake((node,), f"{operation}: the file {FOLDER}/{name}", _SIGN, instruction=instruction, file=name)


def renew_wrongly(site: Site, random: Random, node: str) -> Mistake:
    """Install half of a new pair, or a pair that is not meant for this node."""
    pair = site.issue_certificate(node)
    renewals = {
        "a new certificate without its key": {CERTIFICATE: pair[CERTIFICATE]},
        "a new key without its certificate": {KEY: pair[KEY]},
        "a certificate of another CA": site.issue_certificate(node, trustme.CA()),
    }
    if site.shape.tls == OWN_CERTIFICATES:
        peer = random.choice([name for name in site.machines if name != node])
        renewals[f"a certificate for {peer}"] = site.issue_certificate(peer)
    words = random.choice(list(renewals))
    site.install_tls_files(node, renewals[words])
    return Mistake((node,), f"install {words}", _SIGN, instruction=new_certificates(site, [node]), file=CERTIFICATE)


def let_expire(site: Site, random: Random, node: str) -> Mistake:
    """Let the certificate of one node, or those of all, expire while the servers run."""
    nodes = random.choice(((node,), site.shape.nodes))
    site.renew_certificates(nodes, not_after=datetime.now(UTC) + _EXPIRES_AFTER)
    for name in nodes:
        site.reload(name)
    instruction = new_certificates(site, nodes)
    if instruction is not None and len(nodes) > 1:
        patterns = (*instruction.patterns, "Reload NATS on .* if Symphony can")
        instruction = Instruction("renews and reloads all nodes", patterns, partial(_renew_after_expiry, site))
    return Mistake(nodes, "let the certificate expire", _SIGN, instruction=instruction)


def _renew_after_expiry(site: Site) -> None:
    """Follow the remedy, in the way that keeps the streams in memory."""
    site.renew_certificates(site.shape.nodes)
    for node in site.shape.nodes:
        site.reload(node)
