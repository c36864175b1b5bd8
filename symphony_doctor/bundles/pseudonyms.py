"""Pseudonyms for people, companies, hosts, domains, addresses and public keys in a bundle.

No list of names is needed: a word stays only where it is known to name nobody. There are two measures. In a *name*,
such as that of a server, a stream, a subject, a path or the value of a setting, only words of the configuration stay
(``TERMS``). In a *sentence*, such as a line of a log, the words of ``vocabulary.txt`` stay as well. Keys of settings
and of JSON stay wherever they are keys.

A pseudonym follows from the word and the key of the bundle alone, so that bundles of one cluster that were made apart
name one thing alike. It is made word by word: ``nats-1.prod.acme.com`` and ``ACME_ORDERS`` keep their dots, hyphens,
capital letters and numbers. Equal names stay equal, and different ones different.
"""

from __future__ import annotations

import hashlib
import ipaddress
import json
import re
import unicodedata
from collections.abc import Callable, Iterator
from functools import cache, partial
from importlib.resources import files
from typing import Any, Final, TypeVar
from urllib.parse import quote, unquote

from msgspec import Struct

from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets.document_texts import Form, change_texts
from symphony_doctor.formats.secrets.find import FINGERPRINT
from symphony_doctor.model.kubernetes import TEMPLATE_FIELDS, VOLUME_KINDS
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.texts import Changes, with_fields

T = TypeVar("T")


def _listed(words: str) -> frozenset[str]:
    return frozenset(words.split())


TERMS: Final = _listed(
    """
    symphony cirata sys system global default admin admins root user users account accounts operator operators server
    servers node nodes cluster clusters client clients route routes leader follower candidate observer replica nats
    jetstream js api kv obj meta store storage stream streams consumer consumers bucket buckets msgs subject subjects
    file memory mem limits interest workqueue old new full cache none null true false yes no on off all any auto enabled
    disabled limited unlimited empty secret s2 uncompressed log logs config conf cfg json yaml yml toml
    txt inf idx blk db pem crt cer key keys csr jwt creds nk sock pid tmp tar gz zip service srv opt var lib
    usr etc home mnt run data proc sbin local share state docker containerd volumes overlay2 kubelet pods
    containers tls ssl certs private nginx haproxy systemd journal journald http https ws wss tcp udp unix ssh k8s tls1
    http2 mailto localhost localdomain info debug trace warning warn error fatal ok unavailable unhealthy healthy req
    resp reply inbox ping pong create delete update purge names list next msg ack term nak wpi direct get put varz jsz
    routez healthz raftz connz accountz subsz gatewayz leafz statsz statvfs claims pack lookup wildcard partition
    splitfromleft splitfromright slicefromleft slicefromright cn ou dc uid serialnumber emailaddress dns ip uri email ca
    unknown at this time peerid unreachable refused authorization name pool size groups group roles role viewer issued
    id of port ports host hosts go websocket ui leafnode gateway mqtt aes gcm sha256 sha384 chacha20 poly1305 rsa ecdsa
    ecdhe with github golang java javax util runtime main com net org io internal svc st health ready symphonyinfo
    v1 the context compared
    """
)
"""Words that stay in names: they mean something where they stand, and name nobody."""

_NUMBERED_TERMS: Final = frozenset(
    {"symphony", "utf", "sha", "tls", "http", "ipv", "md", "go", "python", "js", "s", "x", "v", "r"}
)
"""What stays with a number behind it; ``nats-1`` and ``node1`` are names of a host."""

_JOINED_TERMS: Final = frozenset({"symphony", "nats", "key", "kv", "obj"})
"""Terms beside which others stay behind a hyphen, as in ``nats-server`` and ``server-key.pem``."""

_SYSTEM_BUCKETS: Final = frozenset(each.removeprefix("KV_") for each in SYSTEM_BUCKETS)

_SENTENCES: Final = frozenset(
    {
        "Missing.detail",
        "Missing.part",
        "Flaw.reason",
        "Flaw.detail",
        "ConfigProblem.message",
        "ConfigPitfall.key",
        "ConfigPitfall.written",
        "ConfigPitfall.read",
        "ConfigPitfall.advice",
        "StreamDirectory.flaw",
        "UpstreamState.error",
        "Health.problems",
        "UiAnswer.words",
        "LogEvent.text",
        "FatalLine.text",
        "HistoryEntry.text",
        "RepeatedLine.pattern",
        "RepeatedLine.text",
        "RepeatedLine.message",
        "Obstacle.expected",
        "Obstacle.actual",
        "Forwarding.title",
        "Pool.title",
        "Pool.affinity",
        "Pool.open_ended",
        "PoolServer.unused",
    }
)
"""Fields that hold sentences; all others hold names."""

_EXACT: Final = frozenset(
    {
        "NatsConfig.fingerprints",
        "SymphonyConfig.fingerprints",
        "Override.option",
        "Override.key",
        "Server.jetstream_limits",
    }
)
"""Fields that the doctor makes itself, and that must be equal in several bundles."""

_KEYWORDS: Final = {
    "PodMount.kind": VOLUME_KINDS,
    **dict.fromkeys(("Pod.outdated_fields", "Probe.field", "Rollout.changed_fields"), TEMPLATE_FIELDS),
}
"""Fields with keywords of Kubernetes, each with those that checks must recognise."""

_SERVER_FIELDS: Final = frozenset(
    {
        *("Greeting.server_name", "Server.server_name", "RouteGreeting.server_name", "Route.remote_name"),
        *("Replica.name", "MetaPeer.name", "MetaView.leader", "StreamState.leader", "ServerAnswers.routed_as"),
        *("Located.value", "NodeFiles.given_name", "GivenLog.given_name", "Log.server_name"),
    }
)
"""Fields that may name a server, which its peers know by a hash of that name."""

_NAMED_BELOW: Final = _listed(
    """
    accounts annotations clients companies customers domains groups headers hosts labels mappings members metadata nodes
    organisations organizations owners partners peers people persons projects servers sites teams tenants users
    """
)
"""Keys whose own keys are names: ``accounts { ACME { ... } }``."""

_SENTENCE_KEYS: Final = frozenset(
    {"description", "detail", "err", "error", "errors", "message", "msg", "reason", "text", "why"}
)
"""Keys of JSON whose values are sentences."""

# --- what a text is made of

_BETWEEN: Final = (
    r"\x00-\x2c./:-@\[-^`{-\xa9\xab-\xb4\xb6-\xb9\xbb-\xbf\xd7\xf7\u2000-\u200b\u200e-\u206f\u2190-\u2bff"
    r"\u3000-\u3003\u3008-\u3020"
)
"""All that stands between words; hyphens and underscores are parts of them."""

_WORD: Final = rf"[^{_BETWEEN}]+"
_WORDS: Final = re.compile(_WORD)
_IPV4: Final = r"(?<![\d.])\d{1,3}(?:\.\d{1,3}){3}(?![\d.]*\d)"
_IPV6: Final = r"(?<![\w:.])(?:[0-9A-Fa-f]{0,4}:){2,7}(?:\d{1,3}(?:\.\d{1,3}){3}|[0-9A-Fa-f]{0,4})(?![\w:])"
_ADDRESS: Final = re.compile(f"{_IPV4}|{_IPV6}")
_TIMESTAMP: Final = r"\b\d{4}-\d\d-\d\dT\d\d:[\d:.]+(?:Z|[+-]\d\d:?\d\d)?"
_DIGEST: Final = (
    r"\b(?:[0-9a-f]{32,128}|[0-9A-F]{32,128}|(?:[0-9A-Fa-f]{2}:){15,63}[0-9A-Fa-f]{2})\b|(?<=\()[0-9a-f]{12}(?=\))"
)
_PIECE: Final = re.compile(
    "|".join(
        (
            # what was masked, times, and ids that are made by chance
            rf"(?P<kept>{FINGERPRINT.pattern}|{_TIMESTAMP}|eyJ0…|\b0x[0-9a-f]+\b|\b[SC]-R\d+[FM]-\w{{8}}\b|\bN[A-Z2-7]{{55}}\b)",
            r"(?P<opaque>\beyJ[\w-]{8,}(?:\.[\w-]+)*)",
            r"(?P<nkey>\b[ACOUX][A-Z2-7]{55}\b)",
            rf"(?P<digest>{_DIGEST})",
            rf"(?P<ipv6>{_IPV6})",
            rf"(?P<ipv4>{_IPV4})",
            rf"(?P<escaped>(?:%[0-9A-Fa-f]{{2}}|(?<=%[0-9A-Fa-f]{{2}}){_WORD}|{_WORD}(?=%[0-9A-Fa-f]{{2}}))+)",
            rf"(?P<word>{_WORD})",
        )
    )
)
_NKEY: Final = re.compile(r"[ACOUX][A-Z2-7]{55}")
_UNICODE: Final = re.compile(r"\\u([0-9a-fA-F]{4})")
_TIME: Final = re.compile(r"\[?\d+\]?|\d{4}[/-]\d\d[/-]\d\d|\d\d:\d\d:\d\d(?:[.,]\d+)?")
_NUMBER: Final = re.compile(r"\d+(?:(?:[dhmswy]|min|sec|[nuµm]s|[kmgtp]i?b?|b|x|st|nd|rd|th)\d*)*", re.IGNORECASE)
"""Also with a unit: ``10GB``, ``1h30m``, ``158µs``."""
_NUMBERED: Final = re.compile(r"(\D*[^\W\d_])(\d{1,3})")
_JOINT: Final = re.compile(r"([-_]+)")
_CAMEL: Final = re.compile(r"(?:[a-z]+|[A-Z][a-z]+)(?:[A-Z][a-z]+)+")
_HUMP: Final = re.compile(r"(?<=[a-z])(?=[A-Z])")
_CODE: Final = re.compile(
    r"[a-z](?:Application|Client|Error|Exception|Factory|Failure|Handler|Server|Service|Timeout)$"
)
"""The end of a class's name, such as ``NullPointerException``."""
_MASKED: Final = re.compile(f"({FINGERPRINT.pattern})")
_IDENTIFIER: Final = re.compile(r"[A-Za-z_$][\w$-]*", re.ASCII)
_CHUNK: Final = re.compile(r"\S+")
_LONGEST: Final = 256
"""Of what stands between two spaces in a sentence; longer ones are read as names."""
_QUOTES: Final = "\"'`\u201c\u201d\u2018\u2019"
_AROUND: Final = f"{_QUOTES}()[]{{}}<>.,:;!?"
_IN_NAMES: Final = re.compile(r"[\\@$*]|://|^\W*~?/|^\W*\.\.?/|/.*/")
_KEY: Final = re.compile(r"""["'({\[<]*(?!secret:)([\w.-]+)["']?[=:](?!//)""")
_NAMING: Final = (
    r"(?:account|bucket|client|cluster|company|consumer|customer|email|host|hostname|leader|login|name|node|organi[sz]ation"
    r"|owner|peer|remote|server|stream|subject|tenant|user|username)"
)
_NAMES_NEXT: Final = re.compile(rf"{_NAMING}\s+$", re.IGNORECASE)
"""What is before a name in quotes, or with a port: ``user "mark"``, ``leader grace:4222``."""
_WITH_PORT: Final = re.compile(r":\d{2,5}$")
_INTRODUCED: Final = re.compile(rf"{_NAMING}[:=]\s+$", re.IGNORECASE)
"""What is before a name that the evidence has: ``Remote: worker``."""
_NAMING_KEY: Final = re.compile(rf"{_NAMING}$", re.IGNORECASE)
_INSIDE: Final = re.compile(r"[\w)\"',][ \t]+$")
"""What is before a word that does not begin a sentence."""
_COMPANY: Final = re.compile(
    r"\b(?:[^\W\d_a-z][\w&.-]{0,40}\s{1,3}(?:(?:&|and|und|et|de|für|of)\s{1,3})?){1,4}"
    r"(?:GmbH|AG|KG|SE|Inc|Ltd|LLC|LLP|PLC|plc|Corp|Corporation|Co|SA|SAS|Sarl|SpA|BV|NV|AB|ASA|AS|Oy|Oyj|Pty|Limited"
    r"|Holdings?)\b"
)
_NAMED: Final = re.compile(r"[^=,/+]+")
"""A value of a distinguished name, and the name of an account as a whole."""
_NAMING_FIELDS: Final = frozenset({"Token.name", "Certificate.subject", "Certificate.issuer"})
"""Fields that name people and companies in several words, such as ``General Data Systems``."""
_SPOKEN: Final = re.compile(r"[\w&.-]*[\w&]")
_MAX_WORDS: Final = 6

_TITLE: Final = re.compile(
    r"(?:(?<=[a-z] )|(?<=[\"'`(\u201c\u2018]))(?:[^\W\d_a-z][\w&.-]{0,40} ){1,4}[^\W\d_a-z][\w&.-]{0,40}"
)
"""Several words with capital letters within a sentence or a quotation, such as ``General Electric``."""
_SHOWN_DIGITS: Final = 12
_LETTERS: Final = "abcdefghijklmnopqrstuvwxyz"
_PERSON: Final = b"doctor-names-v2"
_KINDS: Final = {kind.letter: kind for kind in nkey.Kind}


class _Vocabulary(Struct, frozen=True):
    """The words of ``vocabulary.txt``: of messages in any case, of messages as they are written there, English ones."""

    messages: frozenset[str]
    exact: frozenset[str]
    english: frozenset[str]


@cache
def _vocabulary() -> _Vocabulary:
    text = files("symphony_doctor.bundles").joinpath("vocabulary.txt").read_text("ascii")
    parts = re.split(r"^\[\w+\]$", text, flags=re.MULTILINE)[1:]
    return _Vocabulary(*(frozenset(part.split()) for part in parts))


class Pseudonyms:
    """The pseudonyms of one bundle. ``mapping`` is what each name became: it stays where it was made.

    Names that the ``evidence`` has as such, and ``hosts``, are known as names also where they are common words.
    """

    def __init__(self, key: bytes, evidence: object, *hosts: str) -> None:
        self._key = key
        self._vocabulary = _vocabulary()
        self.mapping: dict[str, str] = {}
        self._words: dict[str, str] = {}
        self._names: dict[str, str] = {}
        self._atoms: dict[str, str] = {}
        self._made: set[str] = set()
        self._addresses: dict[str, str] = {}
        self._chunks: dict[str, str] = {}
        self._peers: dict[str, str] = {}
        self._known: frozenset[str] = frozenset()
        self._phrases: dict[str, set[tuple[str, ...]]] = {}
        self._changes: Changes = {"Setting.path": self._path, "StreamConfig.settings": self._stream_settings}
        servers = set(hosts)
        learn = partial(self._learn, servers)
        with_fields(evidence, learn, {"Setting.path": tuple, "StreamConfig.settings": partial(_values, learn)})
        whole = {name: self.name(name) for name in sorted(servers) if name}
        # servers know each other by a hash of their names
        self._peers = {peer_id(name): peer_id(other) for name, other in whole.items() if name != other}
        self._known = frozenset((*self._atoms, *map(str.lower, self.mapping)))
        for peer in self._peers:
            self._words.pop(peer, None)
        self._names.clear()
        self.mapping |= {name: other for name, other in whole.items() if name != other} | self._peers

    def of(self, value: T) -> T:
        """Return evidence with every name in it replaced; keys, enumerations and numbers stay."""
        return with_fields(value, self._field, self._changes)

    def name(self, text: str) -> str:
        """Return a name, such as that of a host, a path or a subject, with every word replaced that is not a term."""
        known = self._names.get(text)
        if known is None:
            # what is masked must stay whole: half of it would look like a secret
            parts = _MASKED.split(text) if "secret:" in text else [text]
            known = "".join(part if at % 2 else _PIECE.sub(self._piece, part) for at, part in enumerate(parts))
            if known != text and " " in text:
                known = self._unsuspicious(known)
            if len(text) < _LONGEST:
                self._names[text] = known
        return known

    def text(self, text: str) -> str:
        """Return sentences, such as the lines of a log, with every name in them replaced."""
        shown = "\n".join(map(self._line, text.split("\n"))) if "{" in text else self._sentences(text)
        return shown if shown == text else self._unsuspicious(shown)

    def document(self, text: str) -> str:
        """Return a server's answer in JSON with every name replaced; what is not JSON is read as sentences."""
        try:
            found = self._json(json.loads(text), "", lambda key, _: self._option(key))
            written = json.dumps(found, ensure_ascii=False, separators=(",", ":"))
            # texts alone: pseudonyms are no numbers, and it stays JSON
            return change_texts(written, Form.QUOTED, self._unsuspicious)
        except (ValueError, RecursionError):
            return self.text(text)

    def _unsuspicious(self, text: str) -> str:
        """Mask what looks like a secret now: in ``token: Jane`` the pseudonym would."""
        return secret_values.mask(text, lambda name: f"secret:{self._digest(name, 4).hex()}")

    def _learn(self, servers: set[str], text: str, field: str) -> str:
        if field in _SERVER_FIELDS:
            servers.add(text)
        if field in _NAMING_FIELDS and " " in text:
            for name in _NAMED.findall(text):
                words = tuple(_SPOKEN.findall(name.lower()))
                if 1 < len(words) <= _MAX_WORDS:
                    self._phrases.setdefault(words[0], set()).add(words)
        if field not in _SENTENCES | _EXACT and text.count(" ") < _MAX_WORDS:
            self.name(text)
        return text

    def _field(self, text: str, field: str) -> str:
        if field in _EXACT or text in _KEYWORDS.get(field, ()):
            return text
        return self.text(text) if field in _SENTENCES else self.name(text)

    # --- keys

    def _path(self, path: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(map(self._key_below, path, ("", *path)))

    def _stream_settings(self, settings: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
        return tuple((self._option(path), self.name(value)) for path, value in settings)

    def _key_below(self, key: str, parent: str) -> str:
        """Return a key of a file that anybody may extend.

        It stays unless it is itself a name: that of a user in a map of users, an address, or a name that is known.
        """
        is_plain = _IDENTIFIER.fullmatch(key) is not None and _NKEY.fullmatch(key) is None
        if is_plain and parent.lower() not in _NAMED_BELOW:
            words = _words_in(key)
            if all(word.lower() in self._vocabulary.english or self._is_option(word) for word in words):
                return key
            return self.name(key) if any(_folded(word) in self._known for word in words) else key
        return self._option(key)

    def _option(self, key: str) -> str:
        """Return a key of a server's own, which stays; any other one is a name, such as one below `metadata`."""
        words = [word for part in _WORDS.findall(key) for word in (_words_in(part) if _JOINT.search(part) else [part])]
        return key if all(map(self._is_option, words)) else self.name(key)

    def _is_option(self, word: str) -> bool:
        known = self._vocabulary
        lower = word.lower()
        # a version, as in `js_ack_fc_v2`, is one letter with a number
        return len(word.rstrip("0123456789")) < 2 or any(lower in each for each in (TERMS, known.messages, known.exact))  # noqa: PLR2004

    def _json(self, value: Any, key: str, keep: Callable[[str, str], str]) -> Any:  # noqa: ANN401 - whatever JSON has
        if isinstance(value, str):
            return self.text(value) if key.lower() in _SENTENCE_KEYS else self.name(value)
        if isinstance(value, list):
            return [self._json(each, key, keep) for each in value]
        if isinstance(value, dict):
            return {keep(each, key): self._json(content, each, keep) for each, content in value.items()}
        return value

    # --- sentences

    def _line(self, line: str) -> str:
        """Return a line that may be JSON, or end with it."""
        start = line.find("{")
        if start >= 0 and line.rstrip().endswith("}"):
            try:
                found = json.loads(line[start:])
            except (ValueError, RecursionError):
                return self._sentences(line)
            return self._sentences(line[:start]) + json.dumps(
                self._json(found, "", self._key_below), ensure_ascii=False
            )
        return self._sentences(line)

    def _sentences(self, text: str) -> str:
        if "\\u" in text:
            text = _UNICODE.sub(lambda match: chr(int(match[1], 16)), text)
        if self._phrases:
            text = "".join(self._without_phrases(text))
        text = _TITLE.sub(self._title, _COMPANY.sub(lambda match: self.name(match[0]), text))
        return _CHUNK.sub(self._chunk, text)

    def _title(self, match: re.Match[str]) -> str:
        """Return several words with capital letters: a name as a whole, where one of them is no common word."""
        words = _WORDS.findall(match[0])
        is_common = all(self._is_said(word) or word.lower() in self._vocabulary.english for word in words)
        return match[0] if is_common else self.name(match[0])

    def _without_phrases(self, text: str) -> Iterator[str]:
        """Yield the parts of a text, with the names in it that have several words replaced."""
        words = list(_SPOKEN.finditer(text))
        end = 0
        for at, first in enumerate(words):
            known = self._phrases.get(first[0].lower())
            if known is None or first.start() < end:
                continue
            following = tuple(each[0].lower() for each in words[at : at + _MAX_WORDS])
            size = next((size for size in range(len(following), 1, -1) if following[:size] in known), 0)
            if size:
                last = words[at + size - 1].end()
                yield text[end : first.start()] + self.name(text[first.start() : last])
                end = last
        yield text[end:]

    def _chunk(self, match: re.Match[str]) -> str:
        """Return what stands between two spaces: words of sentences stay, and options such as `tls.ca_file`."""
        chunk = match[0]
        if _TIME.fullmatch(chunk):
            return chunk
        known = self._chunks.get(chunk)
        if known is not None:
            return known
        if len(chunk) > _LONGEST:
            return self.name(chunk)
        plain = chunk.strip(_AROUND)
        before = match.string[max(0, match.start() - 24) : match.start()]
        is_quoted = chunk[0] in _QUOTES
        if ((is_quoted or _WITH_PORT.search(plain)) and _NAMES_NEXT.search(before)) or (
            plain.lower() in self._known and (is_quoted or _INTRODUCED.search(before))
        ):
            return self.name(chunk)
        if plain.lower() in self._vocabulary.english and plain.lower() not in self._known and not is_quoted:
            # a common word with a capital letter within a sentence is a name
            return chunk if plain.islower() or _INSIDE.search(before) is None else self.name(chunk)
        if plain in self._vocabulary.exact and plain.istitle() and _INSIDE.search(before):
            return self.name(chunk)
        found = self._judged(chunk)
        if plain.lower() not in self._known and not is_quoted:
            self._chunks[chunk] = found
        return found

    def _judged(self, chunk: str) -> str:
        if "secret:" in chunk:
            parts = _MASKED.split(chunk)
            if len(parts) > 1:
                return "".join(part if at % 2 else self._judged(part) for at, part in enumerate(parts))
        key = _KEY.match(chunk)
        if (
            key is not None
            and not _ADDRESS.match(chunk, key.start(1))
            and all(map(self._is_said, _WORDS.findall(key[1])))
        ):
            rest = chunk[key.end() :]
            return key[0] + (self.name(rest) if _NAMING_KEY.search(key[1]) else self._judged(rest))
        is_name = _IN_NAMES.search(chunk) or _ADDRESS.search(chunk)
        return chunk if not is_name and all(map(self._is_said, _WORDS.findall(chunk))) else self.name(chunk)

    def _is_said(self, word: str) -> bool:
        """Tell whether messages have a word; several that are joined are a name where the evidence says so."""
        parts = _JOINT.split(word)
        if len(parts) > 1 and word.lower() in self._known:
            return False
        return all(
            parts[at - 2].lower() in _NUMBERED_TERMS if at and part.isdigit() else self._is_said_alone(part)
            for at, part in enumerate(parts)
        )

    def _is_said_alone(self, part: str) -> bool:
        known = self._vocabulary
        return (
            (len(part) < 2 and part.isascii())  # noqa: PLR2004 - a letter is nobody's name
            or part[0] in "-_"
            or part in known.exact
            or part.lower() in known.messages
            or _NUMBER.fullmatch(part) is not None
            or (_CODE.search(part) is not None and all(hump.lower() in known.messages for hump in _HUMP.split(part)))
        )

    # --- names

    def _piece(self, match: re.Match[str]) -> str:
        text = match[0]
        kind = match.lastgroup
        if kind == "word":
            return self._renamed(text)
        if kind == "kept" or text in self._made:
            return text
        known = self.mapping.get(text)
        if known is None:
            known = self._other(text, kind)
            if known != text:
                self.mapping[text] = known
        return known

    def _other(self, text: str, kind: str | None) -> str:
        if kind == "nkey":
            return self._remember(nkey.encode_public(_KINDS[text[0]], self._digest(text, 32)))
        if kind == "digest":
            return self._remember(self._other_digest(text))
        if kind == "escaped":
            return quote(self.name(unquote(text)), safe="")
        if kind == "opaque":
            return self._remember(self._atom(text))
        return self._other_address(text)

    def _remember(self, made: str) -> str:
        self._made.add(made)
        return made

    def _renamed(self, word: str) -> str:
        known = self._words.get(word)
        if known is None:
            is_symphonys = word.removeprefix("KV_") in _SYSTEM_BUCKETS
            known = word if is_symphonys else self._peers.get(word) or "".join(self._parts(word))
            self._words[word] = known
            if known != word:
                self.mapping[word] = known
        return known

    def _parts(self, word: str) -> Iterator[str]:
        parts = _words_in(word, joints=True)
        # `secret-host` is a host, though each of its words is a term; `symphony-cluster` and `server-key` are none
        is_host = "-" in parts and not any(part.lower() in _JOINED_TERMS for part in parts)
        for at, part in enumerate(parts):
            is_numbered = at + 2 < len(parts) and parts[at + 1][0] in "-_" and parts[at + 2].isdigit()
            yield self._part(part, is_name=is_host or is_numbered)

    def _part(self, part: str, *, is_name: bool) -> str:
        lower = part.lower()
        if part[0] in "-_" or part in self._made or (len(part) == 1 and part.isascii()) or _NUMBER.fullmatch(part):
            return part
        if lower in TERMS and (not is_name or lower in _NUMBERED_TERMS):
            return part
        numbered = _NUMBERED.fullmatch(part)
        if numbered is None:
            return self._atom(part)
        stem, number = numbered.groups()
        if stem in self._made or len(stem) == 1 or stem.lower() in _NUMBERED_TERMS:
            return part
        return self._atom(stem) + number

    def _atom(self, name: str) -> str:
        """Return the pseudonym of one word: letters and digits by turns, so that no word comes about by chance."""
        folded = _folded(name)
        other = self._atoms.get(folded)
        if other is None:
            number = int.from_bytes(self._digest(folded, 8), "big")
            other = ""
            for at in range(9):
                number, rest = divmod(number, 10 if at % 2 else len(_LETTERS))
                other += str(rest) if at % 2 else _LETTERS[rest]
            self._atoms[folded] = other
        return self._remember(self._in_case_of(name, other))

    def _in_case_of(self, name: str, other: str) -> str:
        if name == name.lower():
            return other
        if name == name.upper():
            return other.upper()
        if name == name.capitalize():
            return other.capitalize()
        # one of the other ways to write it with capital letters, by how the name is written
        mark = 2 + self._digest(f"={name}", 1)[0] % 29
        return "".join(each.upper() if mark >> at // 2 & 1 else each for at, each in enumerate(other))

    def _digest(self, name: str, size: int) -> bytes:
        raw = name.encode("utf-8", "surrogatepass")
        return hashlib.blake2b(raw, key=self._key, digest_size=size, person=_PERSON).digest()

    def _other_digest(self, text: str) -> str:
        """Return other hexadecimal digits: by the digest of a certificate its names could be looked up.

        The first two stay, by which checks choose between two that are equal in all else. The first twelve follow from
        the first twelve, which reports show alone.
        """
        digits = text.replace(":", "").lower()
        short = self._digest(digits[:_SHOWN_DIGITS], 16).hex()
        rest = self._digest(digits, 64).hex()
        other = (digits[:2] + short[2:_SHOWN_DIGITS] + rest)[: len(digits)]
        other = other.upper() if text.isupper() else other
        return ":".join(re.findall("..", other)) if ":" in text else other

    def _other_address(self, text: str) -> str:
        try:
            address = ipaddress.ip_address(text)
        except ValueError:
            # numbers, a time, or names of which each looks like a part of an address
            return _WORDS.sub(lambda match: self._renamed(match[0]), text)
        if address.is_loopback or address.is_unspecified or address.is_multicast or text.startswith("255."):
            return text
        written = tried = str(address)
        while written not in self._addresses:
            raw = self._digest(tried, 16)
            is_ipv6 = isinstance(address, ipaddress.IPv6Address)
            other = str(ipaddress.ip_address(b"\xfd" + raw[:15] if is_ipv6 else b"\x0a" + raw[:3]))
            if other not in self._made:
                self._addresses[written] = self._remember(other)
            tried += "+"  # 24 bits: two of a few thousand addresses may meet
        return self._addresses[written]


def _values(learn: Callable[[str, str], str], settings: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    for _, value in settings:
        learn(value, "StreamConfig.settings")
    return settings


def _words_in(word: str, *, joints: bool = False) -> list[str]:
    """Return the words that are joined in one: by hyphens, underscores or capital letters."""
    found = []
    for part in _JOINT.split(word):
        found += _HUMP.split(part) if _CAMEL.fullmatch(part) else [part]
    return [part for part in found if part and (joints or part[0] not in "-_")]


def _folded(name: str) -> str:
    return unicodedata.normalize("NFKC", name).casefold()
