"""Writes sources/bundles/vocabulary.txt: the words of sentences that ``bundle collect --anonymize`` keeps.

``python tools/make_vocabulary.py NATS_SERVER GO SCOWL`` reads the sources of nats-server, those of Go (``$GOROOT/src``)
and the word lists of SCOWL (Debian package ``scowl``). It needs the package ``faker``, whose names it leaves out.
"""

from __future__ import annotations

import ast
import importlib
import pkgutil
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
FILE: Final = ROOT / "symphony_doctor" / "sources" / "bundles" / "vocabulary.txt"

_GO_PACKAGES: Final = (
    *("bufio", "context", "crypto/tls", "crypto/x509", "encoding/json", "errors", "io", "io/fs", "net", "net/http"),
    *("net/url", "os"),
)
_GO_LITERAL: Final = re.compile(r'"((?:[^"\\\n]|\\.)*)"|`([^`]*)`')
_GO_COMMENT: Final = re.compile(r"^\s*//.*$", re.MULTILINE)
_FORMAT: Final = re.compile(r"%[-+#0-9.]*[a-zA-Z]|\\[a-z]")
_WORD: Final = re.compile(r"[A-Za-z]{2,}\d{0,3}")

_OPERATIONS: Final = """
abort aborted adapter agent apache async audit backend backup boot broker caddy cgroup cirata clientid cluster clusters
compose config consumer container containerd containers cron csr daemon datacenter debug deployment devops disk dns
docker dockerd envoy failover firewall frontend grpc haproxy healthcheck heartbeat helm hostname ingress init ipam
iptables java javascript journal journalctl journald json kernel kube kubelet kubernetes kubectl ldap logrotate loopback
mem metadata microservice middleware mqtt mutex namespace nats netns nginx node nodejs nodes oauth offline oidc online
oom openssl pid pod pods podman postgres python rbac realm reboot redis resolver restart restarted retry retries
rollback rsyslog runtime saml scheduler schema scram selinux shard shutdown socket sql ssh sshd sso stacktrace
startup statefulset stderr stdin stdout storage subnet sudo supervisord swap symphony syslog systemctl systemd tcp
thread timeout timestamp tls traceback traefik truncate udp uid uiclientid uiport unavailable unhealthy unix upgrade
uptime username utc uuid vault vm volume warn webhook websocket worker workers yaml zookeeper ipv4 ipv6 sha1 sha256
jvm pointer ssh2 publickey sha384 sha512 md5 x509 utf8 http2 http3 h2 tls1 tls12 tls13 s2 ed25519 p256 x25519
"""
"""Words of operation that logs of other programs have."""

_NAMES_OF_SOURCES: Final = """
acme aru asa asr aud cas oyj pop room rust safari sarl sas seven spa sun
avi bibi darwin del der des dr du eb ede ee ei elif gibb google gopher helvetica ib iv kern ki lif luster microsoft
mozilla noto otto tav tib tr ull zulu
"""
"""Words in the sources that are names and nothing else."""

_COMPANIES: Final = """
amazon apple aurora beacon boots box bumble canon caterpillar chime coach compass confluence copper crane discover dove
dragon eclipse edge ember envoy falcon fender flex fossil galaxy giant harvest hawk hinge horizon indeed island kayak
lattice lion lime loom lush mars match medium mint monday monster native nest noon notion oak oracle orange pandora peak
pilot pioneer plaid polar progressive quest ramp raven reliance rocket royal sage samsara shell signal silk silver slack
snap sonic spark spirit sprint square staples star steam steel stone stripe subway summit sunrise tableau target tide
tiger toast twist umbrella union unity vanguard victory virgin visa wise wish wolf zoom
"""
"""Common words that well-known companies are called by."""

_TWO: Final = 2
_SHORT: Final = """
am an as at be by ca cn db dc do ek fc gb go gz ha he id if in io ip is it js kb mb me ms my no ns of ok on or os ou rx
s2 sh so st tb to ts tx ui uk up us vm we ws
"""
"""The only words of two letters: others are as likely a name."""

_NAMES_HERE: Final = frozenset({"Duck", "Target", "Will"})
"""Words in the sources that are names as they are written there."""

_HEAD: Final = """\
# Words that `bundle collect --anonymize` keeps in sentences. Written by tools/make_vocabulary.py.
#
# [messages] are the words of nats-server, of Go's libraries and of the doctor; [exact] are those that are a name in
# another spelling, such as `mark`. [english] are common words that name no person, company or place.
# They are from SCOWL, https://wordlist.aspell.net:
#
# Copyright 2000-2011 by Kevin Atkinson
#
# Permission to use, copy, modify, distribute and sell these word lists, the associated scripts, the output created from
# the scripts, and its documentation for any purpose is hereby granted without fee, provided that the above copyright
# notice appears in all copies and that both that copyright notice and this permission notice appear in supporting
# documentation. Kevin Atkinson makes no representations about the suitability of this array for any purpose. It is
# provided "as is" without express or implied warranty.
"""


def main(nats_server: Path, go: Path, scowl: Path) -> None:
    """Write the file anew."""
    usual = {word.lower() for word in _listed(scowl, "*-proper-names.[1-5]0", "*-upper.[1-5]0")}
    names = {word.lower() for word in _listed(scowl, "*-proper-names.*", "*-upper.*")}
    found = {word for text in (*_go_texts(nats_server, go), *_own_texts()) for word in _WORD.findall(text)}
    found |= set(_OPERATIONS.split())
    left_out = {*_NAMES_OF_SOURCES.split(), *_NAMES_HERE}
    found = {
        word
        for word in found
        if not {word, word.lower()} & left_out and not (len(word) == _TWO and word.lower() not in _SHORT.split())
    }
    # `mark` is a word, and `Mark` somebody
    exact = {word for word in found if word.lower() in usual and word.lower() not in _OPERATIONS.split()}
    messages = {word.lower() for word in found - exact}
    common = {word.lower() for word in _listed(scowl, "*-words.10", "*-words.20") if _WORD.fullmatch(word)}
    english = common - names - _names_of_people() - messages - exact - {*_COMPANIES.split()}
    text = f"{_HEAD}[messages]\n{_lines(messages)}\n[exact]\n{_lines(exact)}\n[english]\n{_lines(english)}\n"
    FILE.write_text(text, encoding="ascii")


def _lines(words: set[str]) -> str:
    return "\n".join(sorted(words))


def _listed(scowl: Path, *patterns: str) -> Iterator[str]:
    for pattern in patterns:
        for path in scowl.glob(pattern):
            yield from path.read_text(encoding="latin-1").split()


def _go_texts(nats_server: Path, go: Path) -> Iterator[str]:
    files = [path for folder in ("server", "conf", "logger") for path in (nats_server / folder).rglob("*.go")]
    files += [path for package in _GO_PACKAGES for path in (go / package).glob("*.go") if "h2_" not in path.name]
    files.append(go / "syscall" / "zerrors_linux_amd64.go")
    for path in files:
        if not path.name.endswith("_test.go"):
            for one, other in _GO_LITERAL.findall(_GO_COMMENT.sub("", path.read_text(encoding="utf-8"))):
                yield _FORMAT.sub(" ", one or other)


def _own_texts() -> Iterator[str]:
    """Yield every text of the doctor's modules but documentation, which names people in examples."""
    for path in (*ROOT.glob("symphony_doctor/**/*.py"), *ROOT.glob("checks/**/*.py")):
        if {"lab", "testing"} & {*path.parts}:
            continue
        tree = ast.parse(path.read_text(encoding="utf-8"))
        said = {id(node.value) for node in ast.walk(tree) if isinstance(node, ast.Expr)}
        for node in ast.walk(tree):
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in said:
                yield re.sub(r"\\[a-zA-Z]", " ", node.value)


def _names_of_people() -> set[str]:
    found: set[str] = set()
    for kind, marks in (("person", ("name",)), ("address", ("cit", "countr", "state", "province")), ("company", ())):
        package = importlib.import_module(f"faker.providers.{kind}")
        for each in pkgutil.iter_modules(package.__path__):
            provider = importlib.import_module(f"{package.__name__}.{each.name}").Provider
            for attribute in dir(provider):
                value = getattr(provider, attribute)
                if any(mark in attribute for mark in marks) and isinstance(value, tuple | list | dict):
                    found.update(word.lower() for name in value for word in _WORD.findall(str(name)))
    return found


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
