"""Pseudonyms for people, companies, hosts, domains, addresses and public keys in a bundle.

No list of names is needed: a word stays only if it is known to name nobody. There are two rules. In a *name*, such as
that of a server, a stream, a subject, a path or the value of a setting, only the words of ``TERMS`` stay. In a
*sentence*, such as a line of a log, the words of ``vocabulary.txt`` stay too. Keys of settings and of JSON stay.

A pseudonym depends only on the word and the key of the bundle, so bundles of one cluster that were made separately use
the same ones. Names are replaced word by word: ``nats-1.prod.acme.com`` and ``ACME_ORDERS`` keep their dots, hyphens,
capital letters and numbers. Equal names stay equal, and different ones stay different.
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

_SYSTEM_BUCKETS: Final = frozenset(bucket.removeprefix("KV_") for bucket in SYSTEM_BUCKETS)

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
        "HandshakeBlocker.expected",
        "HandshakeBlocker.actual",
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
_MAX_CHUNK_LENGTH: Final = 256
"""A chunk is the text between two spaces of a sentence. A longer one is treated as a name."""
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
_MID_SENTENCE: Final = re.compile(r"[\w)\"',][ \t]+$")
"""What is before a word that does not begin a sentence."""
_COMPANY: Final = re.compile(
    r"\b(?:[^\W\d_a-z][\w&.-]{0,40}\s{1,3}(?:(?:&|and|und|et|de|für|of)\s{1,3})?){1,4}"
    r"(?:GmbH|AG|KG|SE|Inc|Ltd|LLC|LLP|PLC|plc|Corp|Corporation|Co|SA|SAS|Sarl|SpA|BV|NV|AB|ASA|AS|Oy|Oyj|Pty|Limited"
    r"|Holdings?)\b"
)
_NAME_VALUE: Final = re.compile(r"[^=,/+]+")
"""A value of a distinguished name, and the name of an account as a whole."""
_NAMING_FIELDS: Final = frozenset({"Token.name", "Certificate.subject", "Certificate.issuer"})
"""Fields that name people and companies in several words, such as ``General Data Systems``."""
_PHRASE_WORD: Final = re.compile(r"[\w&.-]*[\w&]")
_MAX_WORDS: Final = 6

_TITLE: Final = re.compile(
    r"(?:(?<=[a-z] )|(?<=[\"'`(\u201c\u2018]))(?:[^\W\d_a-z][\w&.-]{0,40} ){1,4}[^\W\d_a-z][\w&.-]{0,40}"
)
"""Several words with capital letters within a sentence or a quotation, such as ``General Electric``."""
_SHOWN_DIGITS: Final = 12
_LETTERS: Final = "abcdefghijklmnopqrstuvwxyz"

_DIGITS: Final = "0123456789"
_PERSON: Final = b"doctor-names-v2"
_KINDS: Final = {kind.letter: kind for kind in nkey.NkeyKind}


class _Vocabulary(Struct, frozen=True):
    """The sections of ``vocabulary.txt``: words of messages in any case, such words as written, and English words."""

    messages: frozenset[str]
    exact: frozenset[str]
    english: frozenset[str]


@cache
def _vocabulary() -> _Vocabulary:
    text = files("symphony_doctor.sources.bundles").joinpath("vocabulary.txt").read_text("ascii")
    parts = re.split(r"^\[\w+\]$", text, flags=re.MULTILINE)[1:]
    return _Vocabulary(*(frozenset(part.split()) for part in parts))


class Pseudonyms:
    """The pseudonyms of one bundle. ``mapping`` has the pseudonym of each name, and must stay on this machine.

    The ``hosts`` and the names in the ``evidence`` are recognised as names even if they are common words.
    """

    def __init__(self, key: bytes, evidence: object, *hosts: str) -> None:
        """Learn the names in the evidence, and assign pseudonyms to the servers and their peer IDs.

        ``key`` is the secret from which the pseudonyms are derived: the same key gives the same pseudonyms. ``hosts``
        are further names to replace.
        """
        self._key = key
        self._vocabulary = _vocabulary()
        self.mapping: dict[str, str] = {}
        """the pseudonym of each real name that was replaced"""
        # results for units of text: a word (node1-prod), a whole name, a part of a word, and a piece of free text
        self._word_cache: dict[str, str] = {}
        self._name_cache: dict[str, str] = {}
        self._atom_cache: dict[str, str] = {}
        self._chunk_cache: dict[str, str] = {}
        self._issued: set[str] = set()
        """all pseudonyms so far, which must not be replaced a second time"""
        self._addresses: dict[str, str] = {}
        """the pseudonyms of IP addresses"""
        self._peer_ids: dict[str, str] = {}
        """by the peer ID of a server, the peer ID of its pseudonym"""
        self._known_names: frozenset[str] = frozenset()
        """the words that are names in the evidence, in lower case"""
        self._phrases: dict[str, set[tuple[str, ...]]] = {}
        """the names of several words, by their first word"""
        self._changes: Changes = {"Setting.path": self._path, "StreamConfig.settings": self._stream_settings}
        """the fields of the model that need their own replacement function"""
        self._learn_evidence(evidence, hosts)

    def _learn_evidence(self, evidence: object, hosts: tuple[str, ...]) -> None:
        """Collect the names in the evidence, and let the peer ID of each server match its pseudonym.

        Raft peers know each other by a hash of their names, so that hash must become the hash of the pseudonym.
        """
        server_names = set(hosts)
        learn = partial(self._learn, server_names)
        # the keys of settings are skipped, because they are not names: ``tuple`` leaves a path as it is
        special_fields: Changes = {
            "Setting.path": tuple,
            "StreamConfig.settings": partial(_learn_setting_values, learn),
        }
        # call ``learn`` for every text in the evidence; the result is not needed
        with_fields(evidence, learn, special_fields)

        server_pseudonyms = {name: self.name(name) for name in sorted(server_names) if name}
        renamed_servers = {name: pseudonym for name, pseudonym in server_pseudonyms.items() if name != pseudonym}
        self._peer_ids = {peer_id(name): peer_id(pseudonym) for name, pseudonym in renamed_servers.items()}
        # every word and part of a word that has got a pseudonym so far is a name
        self._known_names = frozenset((*self._atom_cache, *map(str.lower, self.mapping)))
        # until now, peer IDs were replaced like any other word, so those results are forgotten
        for real_id in self._peer_ids:
            self._word_cache.pop(real_id, None)
        self._name_cache.clear()
        self.mapping |= renamed_servers | self._peer_ids

    def of(self, value: T) -> T:
        """Return evidence with every name in it replaced; keys, enumerations and numbers stay."""
        return with_fields(value, self._replace_field, self._changes)

    def name(self, text: str) -> str:
        """Replace the words, keys and addresses in a name, such as a host name, a path or a subject, with pseudonyms.

        Technical words that identify nobody, such as ``var`` or ``nats``, stay. So do fingerprints (``secret:...``),
        which stand for masked secrets. The results for short texts are cached.
        """
        replaced = self._name_cache.get(text)
        if replaced is not None:
            return replaced
        # A fingerprint must stay whole, because half of it would look like a secret. The split keeps the fingerprints,
        # at the odd indexes
        parts = _MASKED.split(text) if "secret:" in text else [text]
        replaced = "".join(
            part if index % 2 else _PIECE.sub(self._replace_piece, part) for index, part in enumerate(parts)
        )
        # in a text such as "token: Jane", the new pseudonym looks like a secret
        if replaced != text and " " in text:
            replaced = self._mask_apparent_secrets(replaced)
        if len(text) < _MAX_CHUNK_LENGTH:
            self._name_cache[text] = replaced
        return replaced

    def text(self, text: str) -> str:
        """Return sentences, such as the lines of a log, with every name in them replaced."""
        may_contain_json = "{" in text
        if may_contain_json:
            replaced = "\n".join(map(self._replace_in_line, text.split("\n")))
        else:
            replaced = self._replace_in_sentences(text)
        return replaced if replaced == text else self._mask_apparent_secrets(replaced)

    def document(self, text: str) -> str:
        """Return a server's answer in JSON with every name replaced; what is not JSON is read as sentences."""
        try:
            replaced = self._replace_in_json(json.loads(text), "", lambda key, _: self._replace_server_key(key))
            compact_json = json.dumps(replaced, ensure_ascii=False, separators=(",", ":"))
            # only strings can contain pseudonyms, and masking only these keeps the JSON valid
            return change_texts(compact_json, Form.QUOTED, self._mask_apparent_secrets)
        except (ValueError, RecursionError):
            return self.text(text)

    def _mask_apparent_secrets(self, text: str) -> str:
        """Mask what looks like a secret after the replacement, such as the pseudonym in ``token: Jane``."""
        return secret_values.mask(text, lambda name: f"secret:{self._digest(name, 4).hex()}")

    def _learn(self, server_names: set[str], text: str, field: str) -> str:
        """Remember the names in one field of the evidence, so that sentences can be searched for them later.

        The name of a server is also added to ``server_names``. Return the text unchanged.

        ``field`` is the name of the model's field, such as ``Token.name``.
        """
        if field in _SERVER_FIELDS:
            server_names.add(text)
        # The name of an account, or a certificate's subject such as "CN=Jane Doe,O=Acme", can have names of several
        # words. Index each by its first word
        if field in _NAMING_FIELDS and " " in text:
            for name in _NAME_VALUE.findall(text):
                words = tuple(_PHRASE_WORD.findall(name.lower()))
                if 1 < len(words) <= _MAX_WORDS:
                    self._phrases.setdefault(words[0], set()).add(words)
        # any short text is a name, except in the fields with sentences, and in those that must stay exactly as they are
        is_name = field not in _SENTENCES | _EXACT and text.count(" ") < _MAX_WORDS
        if is_name:
            self.name(text)  # this records its words in the mapping
        return text

    def _replace_field(self, text: str, field: str) -> str:
        if field in _EXACT or text in _KEYWORDS.get(field, ()):
            return text
        return self.text(text) if field in _SENTENCES else self.name(text)

    # --- keys

    def _path(self, path: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(map(self._replace_user_key, path, ("", *path)))

    def _stream_settings(self, settings: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
        return tuple((self._replace_server_key(path), self.name(value)) for path, value in settings)

    def _replace_user_key(self, key: str, parent: str) -> str:
        """Return a key of a file that users can extend, or its pseudonym if the key is itself a name.

        Such a key is an address, a public key, a name from the evidence, or a key below a ``parent`` such as ``users``.
        """
        is_identifier = _IDENTIFIER.fullmatch(key) is not None and _NKEY.fullmatch(key) is None
        if not is_identifier or parent.lower() in _NAMED_BELOW:
            return self._replace_server_key(key)
        words = _words_in(key)
        if all(word.lower() in self._vocabulary.english or self._is_option(word) for word in words):
            return key
        contains_name = any(_folded(word) in self._known_names for word in words)
        return self.name(key) if contains_name else key

    def _replace_server_key(self, key: str) -> str:
        """Return a key unchanged if the server defines it. Any other key, such as one below `metadata`, is a name."""
        words: list[str] = []
        for part in _WORDS.findall(key):
            words += _words_in(part) if _JOINT.search(part) else [part]
        return key if all(map(self._is_option, words)) else self.name(key)

    def _is_option(self, word: str) -> bool:
        """Tell whether a word can be part of a key that the server defines."""
        # a version, as in `js_ack_fc_v2`, is one letter with a number
        if len(word.rstrip("0123456789")) <= 1:
            return True
        lower = word.lower()
        return lower in TERMS or lower in self._vocabulary.messages or lower in self._vocabulary.exact

    def _replace_in_json(self, value: Any, key: str, replace_key: Callable[[str, str], str]) -> Any:  # noqa: ANN401 - any JSON
        """Replace the names in a JSON value that stands under ``key``. ``replace_key`` gets each key and its parent."""
        if isinstance(value, str):
            return self.text(value) if key.lower() in _SENTENCE_KEYS else self.name(value)
        if isinstance(value, list):
            return [self._replace_in_json(item, key, replace_key) for item in value]
        if isinstance(value, dict):
            return {
                replace_key(child_key, key): self._replace_in_json(child, child_key, replace_key)
                for child_key, child in value.items()
            }
        return value

    # --- sentences

    def _replace_in_line(self, line: str) -> str:
        """Replace the names in a line. If it ends with a JSON object, that part is treated as JSON."""
        json_start = line.find("{")
        if json_start < 0 or not line.rstrip().endswith("}"):
            return self._replace_in_sentences(line)
        try:
            document = json.loads(line[json_start:])
        except (ValueError, RecursionError):
            return self._replace_in_sentences(line)
        prefix = self._replace_in_sentences(line[:json_start])
        replaced = self._replace_in_json(document, "", self._replace_user_key)
        return prefix + json.dumps(replaced, ensure_ascii=False)

    def _replace_in_sentences(self, text: str) -> str:
        """Replace the names in prose: first those of several words, and then each chunk between two spaces."""
        if "\\u" in text:
            text = _UNICODE.sub(lambda match: chr(int(match[1], 16)), text)
        if self._phrases:
            text = "".join(self._without_phrases(text))
        text = _COMPANY.sub(lambda match: self.name(match[0]), text)
        text = _TITLE.sub(self._replace_title, text)
        return _CHUNK.sub(self._replace_chunk, text)

    def _replace_title(self, match: re.Match[str]) -> str:
        """Replace a run of capitalised words as one name, unless all of them are common words."""
        words = _WORDS.findall(match[0])
        is_common = all(self._is_message_word(word) or word.lower() in self._vocabulary.english for word in words)
        return match[0] if is_common else self.name(match[0])

    def _without_phrases(self, text: str) -> Iterator[str]:
        """Yield a text in pieces, with pseudonyms for the known names of several words, such as ``Jane Doe``.

        ``_phrases`` has these names as tuples of lower-case words, by their first word. The longest match wins.
        """
        words = list(_PHRASE_WORD.finditer(text))
        yielded_until = 0
        for index, first_word in enumerate(words):
            phrases = self._phrases.get(first_word[0].lower())
            if phrases is None or first_word.start() < yielded_until:
                continue  # no name begins with this word, or it is part of the previous name
            following = tuple(word[0].lower() for word in words[index : index + _MAX_WORDS])
            # the length of the longest name that begins here; 0 if none matches
            word_count = next((count for count in range(len(following), 1, -1) if following[:count] in phrases), 0)
            if word_count:
                begin = first_word.start()
                end = words[index + word_count - 1].end()
                yield text[yielded_until:begin] + self.name(text[begin:end])
                yielded_until = end
        yield text[yielded_until:]

    def _replace_chunk(self, match: re.Match[str]) -> str:
        """Return a chunk, the text between two spaces of a sentence, with pseudonyms if it is a name.

        An ordinary word can be a name too, such as the user "mark". So the 24 characters before the chunk help to
        decide. Times, ordinary words and options such as `tls.ca_file` stay. A very long chunk always counts as a name.
        """
        chunk = match[0]
        if _TIME.fullmatch(chunk):
            return chunk
        cached = self._chunk_cache.get(chunk)
        if cached is not None:
            return cached
        if len(chunk) > _MAX_CHUNK_LENGTH:
            return self.name(chunk)

        # without the punctuation and the quotes around it
        word = chunk.strip(_AROUND)
        before = match.string[max(0, match.start() - 24) : match.start()]
        if chunk[0] in _QUOTES or word.lower() in self._known_names:
            return self._replace_likely_name(chunk, word, before)
        if _WITH_PORT.search(word) and _NAMES_NEXT.search(before):  # as in: leader mark:4222
            return self.name(chunk)
        if word.lower() not in self._vocabulary.english:
            return self._replace_uncommon_word(chunk, word, before)
        # a common word is a name only if it has a capital letter in the middle of a sentence
        is_capitalised_inside = not word.islower() and _MID_SENTENCE.search(before)
        return self.name(chunk) if is_capitalised_inside else chunk

    def _replace_likely_name(self, chunk: str, word: str, before: str) -> str:
        """Replace a chunk of text that is in quotes, or that is spelled like a user or a host of this cluster.

        ``word`` is the chunk without its punctuation. The text ``before`` it decides whether the whole chunk is a
        name, so the result is never cached.
        """
        if self._is_introduced_as_name(chunk, word, before) or self._is_capitalised_term(word, before):
            return self.name(chunk)
        return self._replace_chunk_without_context(chunk)

    def _is_introduced_as_name(self, chunk: str, word: str, before: str) -> bool:
        """Tell whether its quotes, or the text ``before`` it, show that a chunk of text is a name.

        ``word`` is the chunk without its punctuation. Any word is a name in `user "mark"` and in `leader mark:4222`.
        If the cluster has a user or a host called mark, the word is also a name in `"mark"` and in `Remote: mark`.
        """
        is_quoted = chunk[0] in _QUOTES
        if (is_quoted or _WITH_PORT.search(word)) and _NAMES_NEXT.search(before):
            return True
        return word.lower() in self._known_names and bool(is_quoted or _INTRODUCED.search(before))

    def _is_capitalised_term(self, word: str, before: str) -> bool:
        """Tell whether a word of the exact-spelling vocabulary is capitalised inside a sentence, as a name is."""
        return word in self._vocabulary.exact and word.istitle() and bool(_MID_SENTENCE.search(before))

    def _replace_uncommon_word(self, chunk: str, word: str, before: str) -> str:
        """Replace a chunk of text that is not common English. ``word`` is the chunk without its punctuation.

        The result is cached, unless the text ``before`` the chunk has made it a name.
        """
        if self._is_capitalised_term(word, before):
            return self.name(chunk)
        replaced = self._replace_chunk_without_context(chunk)
        self._chunk_cache[chunk] = replaced
        return replaced

    def _replace_chunk_without_context(self, chunk: str) -> str:
        """Replace a chunk, the text between two spaces, with pseudonyms, unless it has only ordinary words of messages.

        Fingerprints of secrets (``secret:...``) stay. In ``key=value`` with an ordinary key, the key stays and the
        value is judged alone. What looks like a path or an address is always replaced.
        """
        if "secret:" in chunk:
            parts = _MASKED.split(chunk)
            if len(parts) > 1:
                return self._replace_around_fingerprints(parts)
        # the key with its separator, if the chunk begins with one
        prefix = _KEY.match(chunk)
        if prefix is not None:
            key = prefix[1]
            # the host of an address can look like a key
            is_address = _ADDRESS.match(chunk, prefix.start(1))
            if not is_address and self._has_only_message_words(key):
                value = chunk[prefix.end() :]
                # after a key such as "user", even an ordinary word is a name
                announces_name = _NAMING_KEY.search(key)
                replaced = self.name(value) if announces_name else self._replace_chunk_without_context(value)
                return prefix[0] + replaced
        looks_like_name = _IN_NAMES.search(chunk) or _ADDRESS.search(chunk)
        return chunk if not looks_like_name and self._has_only_message_words(chunk) else self.name(chunk)

    def _replace_around_fingerprints(self, parts: list[str]) -> str:
        """Join ``parts``, in which text and fingerprints of secrets alternate, with pseudonyms in the text only."""
        return "".join(
            part if index % 2 else self._replace_chunk_without_context(part) for index, part in enumerate(parts)
        )

    def _has_only_message_words(self, text: str) -> bool:
        return all(map(self._is_message_word, _WORDS.findall(text)))

    def _is_message_word(self, word: str) -> bool:
        """Tell whether a word is ordinary vocabulary of log and error messages, and so needs no pseudonym.

        A word that hyphens or underscores join qualifies only if each part does, and if the evidence does not have the
        whole as a name. A number may follow only a few technical terms: ``utf-8`` qualifies, but ``node-1`` is a name.
        """
        # the words and their separators alternate in this list
        parts = _JOINT.split(word)
        if len(parts) > 1 and word.lower() in self._known_names:
            return False
        for index, part in enumerate(parts):
            if index > 0 and part.isdigit():
                previous_word = parts[index - 2]
                if previous_word.lower() not in _NUMBERED_TERMS:
                    return False
            elif not self._is_message_part(part):
                return False
        return True

    def _is_message_part(self, part: str) -> bool:
        """Tell whether a part of a word names nobody: a letter, a separator, a number, a known word or a class name."""
        vocabulary = self._vocabulary
        return (
            (len(part) < 2 and part.isascii())  # noqa: PLR2004 - a letter is nobody's name
            or part[0] in "-_"
            # a word of messages: some are known only in one spelling, the others in any case
            or part in vocabulary.exact
            or part.lower() in vocabulary.messages
            or _NUMBER.fullmatch(part) is not None
            # a class name such as NullPointerException, all of whose camel-case words are known
            or (
                _CODE.search(part) is not None
                and all(hump.lower() in vocabulary.messages for hump in _HUMP.split(part))
            )
        )

    # --- names

    def _replace_piece(self, match: re.Match[str]) -> str:
        """Return the pseudonym of one piece of a name, and record it in the mapping.

        The name of the matching group is the kind of the piece: a "word", a public key, a digest, an address, or "kept"
        for what identifies nobody, such as a time or a fingerprint. A pseudonym that was issued before stays too.
        """
        text = match[0]
        kind = match.lastgroup
        if kind == "word":
            return self._replace_word(text)
        if kind == "kept" or text in self._issued:
            return text
        pseudonym = self.mapping.get(text)
        if pseudonym is None:
            pseudonym = self._new_pseudonym(text, kind)
            if pseudonym != text:
                self.mapping[text] = pseudonym
        return pseudonym

    def _new_pseudonym(self, text: str, kind: str | None) -> str:
        """Return the pseudonym of a piece that is not a word. ``kind`` is the name of its group in ``_PIECE``."""
        if kind == "nkey":
            return self._remember(nkey.encode_public(_KINDS[text[0]], self._digest(text, 32)))
        if kind == "digest":
            return self._remember(self._digest_pseudonym(text))
        if kind == "escaped":
            return quote(self.name(unquote(text)), safe="")
        if kind == "opaque":
            return self._remember(self._atom(text))
        return self._address_pseudonym(text)

    def _remember(self, pseudonym: str) -> str:
        self._issued.add(pseudonym)
        return pseudonym

    def _replace_word(self, word: str) -> str:
        """Return the pseudonym of a word, and record it in the mapping. The names of Symphony's buckets stay."""
        replaced = self._word_cache.get(word)
        if replaced is None:
            is_system_bucket = word.removeprefix("KV_") in _SYSTEM_BUCKETS
            replaced = word if is_system_bucket else self._peer_ids.get(word) or "".join(self._replace_parts(word))
            self._word_cache[word] = replaced
            if replaced != word:
                self.mapping[word] = replaced
        return replaced

    def _replace_parts(self, word: str) -> Iterator[str]:
        """Yield the replaced parts of a joined word. In a host name or before a number, even a term is a name."""
        parts = _words_in(word, joints=True)
        # `secret-host` is a host, though each of its words is a term; `symphony-cluster` and `server-key` are none
        is_host = "-" in parts and not any(part.lower() in _JOINED_TERMS for part in parts)
        for index, part in enumerate(parts):
            is_numbered = index + 2 < len(parts) and parts[index + 1][0] in "-_" and parts[index + 2].isdigit()
            yield self._replace_part(part, is_name=is_host or is_numbered)

    def _replace_part(self, part: str, *, is_name: bool) -> str:
        """Return the pseudonym of one part of a word, such as ``web1`` in ``web1-prod``. A number at its end stays.

        So nodes keep their numbers. Separators, single letters, numbers and pseudonyms that were issued before stay
        too. A technical word (``TERMS``), such as ``admin``, stays unless the part ``is_name``, and so could identify
        someone. The ``_NUMBERED_TERMS``, such as ``tls`` and ``sha``, always stay, even with a number.
        """
        if self._identifies_nobody(part):
            return part
        lower = part.lower()
        if lower in TERMS and (not is_name or lower in _NUMBERED_TERMS):
            return part
        numbered = _NUMBERED.fullmatch(part)
        # ``_atom`` derives the pseudonym from a keyed hash
        if numbered is None:
            return self._atom(part)
        stem, number = numbered.groups()
        return part if self._is_harmless_stem(stem) else self._atom(stem) + number

    def _identifies_nobody(self, part: str) -> bool:
        """Tell whether a part of a word is a separator, a single ASCII character, a number, or a pseudonym already."""
        is_separator = part[0] in "-_"
        is_letter = len(part) == 1 and part.isascii()
        return is_separator or is_letter or part in self._issued or bool(_NUMBER.fullmatch(part))

    def _is_harmless_stem(self, stem: str) -> bool:
        """Tell whether the text before a number can stay: a pseudonym, one letter (``n1``), or a term (``sha256``)."""
        return stem in self._issued or len(stem) == 1 or stem.lower() in _NUMBERED_TERMS

    def _atom(self, name: str) -> str:
        """Return the pseudonym of one word. Letters and digits alternate, so that no real word arises by chance."""
        folded = _folded(name)
        pseudonym = self._atom_cache.get(folded)
        if pseudonym is None:
            number = int.from_bytes(self._digest(folded, 8), "big")
            pseudonym = ""
            for position in range(9):
                alphabet = _DIGITS if position % 2 else _LETTERS
                number, index = divmod(number, len(alphabet))
                pseudonym += alphabet[index]
            self._atom_cache[folded] = pseudonym
        return self._remember(self._in_case_of(name, pseudonym))

    def _in_case_of(self, name: str, pseudonym: str) -> str:
        """Return a pseudonym in the letter case of its name, so that names which differ only in case stay different."""
        if name == name.lower():
            return pseudonym
        if name == name.upper():
            return pseudonym.upper()
        if name == name.capitalize():
            return pseudonym.capitalize()
        # A name in mixed case gets a pattern of capitals from its hash. The pseudonym alternates five letters with
        # digits, and each bit capitalises one letter. The values 0, 1 and 31 would repeat the three cases above
        capital_bits = 2 + self._digest(f"={name}", 1)[0] % 29
        characters = []
        for position, character in enumerate(pseudonym):
            is_capital = (capital_bits >> (position // 2)) & 1
            characters.append(character.upper() if is_capital else character)
        return "".join(characters)

    def _digest(self, name: str, size: int) -> bytes:
        raw = name.encode("utf-8", "surrogatepass")
        return hashlib.blake2b(raw, key=self._key, digest_size=size, person=_PERSON).digest()

    def _digest_pseudonym(self, text: str) -> str:
        """Replace a hexadecimal digest, because the names in a certificate could be looked up by its digest.

        The first two digits stay, because checks break ties by them. The first twelve depend only on the first twelve
        of the original, because reports show only these. The length, the letter case and the colons stay too.
        """
        digits = text.replace(":", "").lower()
        head = self._digest(digits[:_SHOWN_DIGITS], 16).hex()
        tail = self._digest(digits, 64).hex()
        pseudonym = (digits[:2] + head[2:_SHOWN_DIGITS] + tail)[: len(digits)]
        if text.isupper():
            pseudonym = pseudonym.upper()
        return ":".join(re.findall("..", pseudonym)) if ":" in text else pseudonym

    def _address_pseudonym(self, text: str) -> str:
        """Return a private address of the same family for an IP address. Addresses that identify no host stay."""
        try:
            address = ipaddress.ip_address(text)
        except ValueError:
            # it only resembles an address: numbers, a time, or several short names
            return _WORDS.sub(lambda match: self._replace_word(match[0]), text)
        identifies_no_host = (
            address.is_loopback or address.is_unspecified or address.is_multicast or text.startswith("255.")
        )
        if identifies_no_host:
            return text
        canonical = str(address)
        if canonical not in self._addresses:
            pseudonym = self._unused_private_address(canonical, is_ipv6=isinstance(address, ipaddress.IPv6Address))
            self._addresses[canonical] = self._remember(pseudonym)
        return self._addresses[canonical]

    def _unused_private_address(self, address: str, *, is_ipv6: bool) -> str:
        """Derive an address in fd00::/8 or 10.0.0.0/8 from the hash of ``address``, avoiding those already issued.

        10.0.0.0/8 has only 24 bits, so two of a few thousand addresses can collide. Then another hash is tried.
        """
        hashed_text = address
        while True:
            digest = self._digest(hashed_text, 16)
            packed = b"\xfd" + digest[:15] if is_ipv6 else b"\x0a" + digest[:3]
            candidate = str(ipaddress.ip_address(packed))
            if candidate not in self._issued:
                return candidate
            hashed_text += "+"


def _learn_setting_values(
    learn: Callable[[str, str], str], settings: tuple[tuple[str, str], ...]
) -> tuple[tuple[str, str], ...]:
    for _, value in settings:
        learn(value, "StreamConfig.settings")
    return settings


def _words_in(word: str, *, joints: bool = False) -> list[str]:
    """Split a word at hyphens, underscores and capital letters. With ``joints``, the separators are in the list too."""
    parts = []
    for part in _JOINT.split(word):
        parts += _HUMP.split(part) if _CAMEL.fullmatch(part) else [part]
    return [part for part in parts if part and (joints or part[0] not in "-_")]


def _folded(name: str) -> str:
    return unicodedata.normalize("NFKC", name).casefold()
