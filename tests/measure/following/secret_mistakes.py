"""Mistakes in the Secrets that all pods mount."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from random import Random

import trustme

from symphony_doctor.lab import layout
from symphony_doctor.lab.certificates import AUTHORITY, CERTIFICATE, FOLDER, KEY

from . import deployments
from .deployments import Texts
from .entries import misspelled
from .manifests import CONFIG_SECRET, HEADLESS_SERVICE, TLS_SECRET
from .mistake import Instruction, Mistake
from .object_mistakes import sign_of
from .pods import Pods
from .shapes import STATEFUL_SET

Kind = Callable[[Pods, Random], tuple[Texts, str, tuple[str, ...]]]
"""See ``deployments.draw_texts``."""

_ROLLS_FOR = 45
"""Seconds after which a rollout has ended or sticks."""


def change_secret(site: Pods, random: Random) -> Mistake:
    """Make one mistake in a Secret. Then restart no pod, delete one, or begin a rollout.

    A person applies the former Secret again, if a screen names the Secret, and what is wrong in it.
    """
    kinds: dict[Kind, int] = {deployments.draw_texts: 4, _misspell_service: 1}
    if site.shape.has_tls:
        kinds[_change_tls_file] = 3
    (kind,) = random.choices(list(kinds), list(kinds.values()))
    texts, words, patterns = kind(site, random)
    former: Texts = {path: path.read_text() for path in texts}
    _deploy(site, texts)
    site.refresh_mounts()
    words += _restart(site, random)
    secret = TLS_SECRET if kind is _change_tls_file else CONFIG_SECRET
    keys = sorted(path.name for path in texts)
    restore = partial(_deploy, site, former)
    instruction = Instruction("applies the former Secret again", (secret, *patterns), restore, is_last_resort=True)
    sign = sign_of(secret, "|".join(map(re.escape, keys)))
    words = f"in the Secret {secret}: {words}"
    return Mistake(
        site.shape.nodes, words, sign, may_restart=False, instruction=instruction, file=keys[0], is_in_object=True
    )


def _deploy(site: Pods, texts: Texts) -> None:
    deployments.write_files(site, texts)
    site.deploy_files()


def _restart(site: Pods, random: Random) -> str:
    """Let some pods load the Secret, or none. Return that in words."""
    sequel = random.choice(("nothing", "deletion", "rollout"))
    if sequel == "deletion":
        pod = random.choice(site.shape.nodes)
        site.systemctl(pod, "restart")
        return f", and delete {pod}"
    if sequel == "rollout":
        site.kubectl("rollout", "restart", f"statefulset/{STATEFUL_SET}")
        site.kubectl("rollout", "status", f"statefulset/{STATEFUL_SET}", f"--timeout={_ROLLS_FOR}s", check=False)
        return ", and begin a rollout"
    return ""


def _misspell_service(site: Pods, random: Random) -> tuple[Texts, str, tuple[str, ...]]:
    path = site.configuration_of(site.shape.nodes[0]) / layout.NATS_CONFIG
    name = misspelled(HEADLESS_SERVICE, random.random())
    text = path.read_text().replace(HEADLESS_SERVICE, name)
    return {path: text}, f"let all routes name the Service {name}", (r"\broutes?\b",)


def _change_tls_file(site: Pods, random: Random) -> tuple[Texts, str, tuple[str, ...]]:
    """Drop or cut a file, or install half of a new pair, or a pair of another CA."""
    pod = site.shape.nodes[0]
    folder = site.configuration_of(pod) / FOLDER
    name = random.choice((CERTIFICATE, KEY, AUTHORITY))
    content = (folder / name).read_bytes()
    changes: dict[str, dict[str, bytes | None]] = {
        f"drop {name}": {name: None},
        f"cut {name} short": {name: content[: len(content) // 2]},
        "install a new certificate without its key": {CERTIFICATE: site.issue_certificate(pod)[CERTIFICATE]},
        "install a certificate of another CA": {**site.issue_certificate(pod, trustme.CA())},
    }
    words = random.choice(list(changes))
    texts: Texts = {folder / key: None if new is None else new.decode() for key, new in changes[words].items()}
    return texts, words, (r"[Cc]ertificate|\.pem\b",)
