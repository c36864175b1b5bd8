"""Independent search of a finished document for secrets that the masking missed.

It shares no lists or patterns with the masking, so one bug cannot disable both. Neither recognises a password that
looks like a name.

The masking matches known forms of secrets. This module instead classifies each distinct word. It reports long strings
that are not language, digests, public keys or IDs, and unexplained values after credential-related names.
"""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Iterable, Iterator
from enum import StrEnum
from itertools import chain, islice
from typing import Final

from msgspec import Struct


class Suspicion(StrEnum):
    """The kind of a suspected secret."""

    KEY = "private key"
    SEED = "seed"
    HASH = "password hash"
    LOGIN = "password in a login"
    NEAR = "text like a password in a sentence about one"
    VALUE = "value of a secret name"
    OPAQUE = "random text"


class Suspect(Struct, frozen=True, order=True):
    """The line (from 1) and the kind of a suspected secret. It never contains the value."""

    line: int
    kind: Suspicion


_JOINED: Final = (
    (b"&quot;", b'"'),
    (b"&#34;", b'"'),
    (b"&#39;", b"'"),
    (b"....", b"="),
    (b"/>", b" "),
    (b"<", b" <"),
    (b" : ", b":"),
    (b": ", b":"),
    (b"]=", b"="),
    (b" => ", b"="),
    (b"=>", b"="),
    (b" = ", b"="),
    (b" > ", b">"),
    (b"tream ", b"tream>"),
    (b"onsumer ", b"onsumer>"),
    (b"ucket ", b"ucket>"),
    (b"ilestore [", b"ilestore>"),
)
"""Replacements that join a name and its value into one word. A name after `>` or `stream` is a tenant's."""
_ESCAPES: Final = (
    (b'\\"', b'"'),
    (b"\\/", b"/"),
    (b"\\n", b" "),
    (b"\\r", b" "),
    (b"\\t", b" "),
    (b"\\u2026", b"..."),
    (b"\\u003c", b"<"),
    (b"\\u003e", b">"),
    (b"\\u0026", b"&"),
)
_ESCAPED_SIGN: Final = re.compile(rb"\\u00(?P<code>[2-7][0-9a-fA-F])")
_URL_SIGN: Final = re.compile(rb"%(?:25)*(?P<code>[2-7][0-9a-fA-F])")
_OPTION: Final = re.compile(rb"""(?<![\w-])(--?[A-Za-z][\w-]{2,40})(?:["'], ?["']| )(?=[^\s-])""")
_SCHEME: Final = re.compile(rb"""(uthori[sz]ation)["'\]]{0,4}[:=,] ?["'\[]{0,4}([A-Za-z][\w-]{1,30}) +(?=\S)""")
_BEARER: Final = re.compile(rb"earer (?=\S{0,63}\d)")
_SPOKEN: Final = re.compile(
    rb"""((?:asswor[dt]|ASSWORD|assphrase)) (?:for \S{1,64} )?(?:is |ist |=)?(?=["']|\S{0,63}\d)"""
)
_USER_AND_MORE: Final = re.compile(rb""" -(?:-[a-z-]*user|[uU])[ =]?[^\s:%=]{1,64}[:%](?!\d+\s)(?=[^\s/])""")
_WITH_USER: Final = re.compile(rb"""( -[uU] ?[^\s-]\S*(?: -h \S+)?) -[pP] ?""")
_BORDERS: Final = bytes(ord(" ") if chr(byte) in "\t\n\r\0,;&|(){}[]?`" else byte for byte in range(256))


def _words(content: bytes) -> set[str]:
    """Return the distinct words of a document. A name, its separator and the start of its value form one word."""
    if b"\\" in content:
        # each level of JSON inside JSON doubles the backslashes
        while b"\\\\" in content:
            content = content.replace(b"\\\\", b"\\")
        content = _ESCAPED_SIGN.sub(_plain_sign, _replaced(content, _ESCAPES))
    if b"%" in content:
        content = _URL_SIGN.sub(_plain_sign, content)
    content = _replaced(content, _JOINED)
    if b" -" in content or b'"-' in content:
        content = _OPTION.sub(rb"\1=", content)
    if b"assw" in content or b"ASSW" in content or b"assph" in content:
        content = _SPOKEN.sub(rb"\1:", content)
    if b"user" in content or b" -u" in content or b" -U" in content:
        content = _USER_AND_MORE.sub(b" password=", content)
    if b" -u" in content or b" -U" in content:
        content = _WITH_USER.sub(rb"\1 password=", content)
    if b"earer " in content:
        content = _BEARER.sub(b"earer=", content)
    if b"uthori" in content:
        content = _SCHEME.sub(rb"\1:\2=", content)
    return {word.decode("utf-8", "replace") for word in set(content.translate(_BORDERS).split())}


def _replaced(content: bytes, pairs: Iterable[tuple[bytes, bytes]]) -> bytes:
    for written, plain in pairs:
        content = content.replace(written, plain)
    return content


def _plain_sign(match: re.Match[bytes]) -> bytes:
    return bytes([int(match["code"], 16)])


def detect(content: bytes) -> Iterator[Suspect]:
    """Yield the suspected secrets in line order. The search stops after ``_MAX_SUSPECTS`` texts."""
    places = {Suspect(_line(content, match.start()), Suspicion.KEY) for match in _PRIVATE_BLOCK.finditer(content)}
    public = _PUBLIC_BLOCK.sub(b"", content) if b"-----BEGIN" in content else content
    hidden: dict[str, Suspicion] = {}
    everything = (found for part in _parts(public) for found in chain(_suspicious(_words(part)), _near_access(part)))
    for found in islice(everything, _MAX_SUSPECTS):
        # retry without the name, which ``_words`` may have inserted or unescaped
        lines = tuple(_lines(content, found.text, found.name)) or tuple(_lines(content, found.text, ""))
        places.update(Suspect(line, found.kind) for line in lines)
        if not lines:
            hidden[found.text] = found.kind
    if hidden:
        places.update(_in_escaped_lines(content, hidden))
    yield from sorted(places)


def _parts(content: bytes) -> Iterator[bytes]:
    """Cut a document at ends of lines or objects: its distinct words need several times its size."""
    start = 0
    while len(content) - start > _PART_SIZE:
        end = max(content.rfind(border, start, start + _PART_SIZE) for border in (b"\n", b"},"))
        end = end + 1 if end > start else start + _PART_SIZE
        yield content[start:end]
        start = end
    yield content[start:] if start else content


_PART_SIZE: Final = 1024 * 1024
_MAX_SUSPECTS: Final = 300
_MAX_PLACES: Final = 20
"""Maximum lines reported for one suspicious text."""
_PUBLIC_BLOCK: Final = re.compile(rb"-----BEGIN [A-Z0-9 ]*(?:CERTIFICATE|PUBLIC KEY|CRL)[A-Z ]*-----[^-]*-----END")
_PRIVATE_BLOCK: Final = re.compile(rb"-----BEGIN [A-Z0-9 ]*PRIVATE KEY")


class _Found(Struct, frozen=True):
    text: str
    kind: Suspicion
    name: str = ""


def _line(content: bytes, at: int) -> int:
    return content.count(b"\n", 0, at) + 1


def _lines(content: bytes, wanted: str, after: str) -> Iterator[int]:
    """Yield the first lines that hold a text after a name."""
    text = wanted.encode("utf-8", "replace")
    name = after.encode("utf-8", "replace")
    line = 1
    counted = 0
    places = 0
    at = content.find(text)
    while at >= 0 and places < _MAX_PLACES:
        start = content.rfind(b"\n", 0, at) + 1
        if name in content[max(start, at - _NEAR) : at]:
            line = line + content.count(b"\n", counted, at)
            counted = at
            places = places + 1
            yield line
            end = content.find(b"\n", at)
            at = content.find(text, end) if end >= 0 else -1
        else:
            at = content.find(text, at + 1)


_NEAR: Final = 128
"""Bytes between the beginning of a name and its value, at most."""


def _in_escaped_lines(content: bytes, hidden: dict[str, Suspicion]) -> Iterator[Suspect]:
    """Locate suspects that appear only after unescaping. Report line 1 for those that no single line contains."""
    left = dict(hidden)
    for number, line in enumerate(content.split(b"\n"), 1):
        if left and (b"%" in line or b"\\" in line or b"&" in line):
            plain = " ".join(_words(line))
            for text in [text for text in left if text in plain]:
                yield Suspect(number, left.pop(text))
    yield from (Suspect(1, kind) for kind in left.values())


def _suspicious(words: set[str], *, encoded: bool = False) -> Iterator[_Found]:
    """Yield each text that could be a secret. ``encoded`` is true if the words were decoded from base64."""
    for word in words:
        if "@" in word:
            yield from (
                _Found(match["password"], Suspicion.LOGIN) for match in _LOGIN.finditer(word) if _is_login(match)
            )
        if "$" in word or "*" in word:
            yield from (_Found(match[0], Suspicion.HASH) for match in _HASH.finditer(word))
    for word in _with_names_of_access(words):
        pair = _unexplained(word)
        if pair is not None:
            yield _Found(pair[1], Suspicion.VALUE, pair[0])
    long = "\n".join([word for word in words if len(word) >= _LONG])
    seeds = {text for text in _SEED.findall(long) if _has_checksum(text.upper())}
    yield from (_Found(text, Suspicion.SEED) for text in seeds)
    yield from (_Found(text, Suspicion.OPAQUE) for text in set(_TOKEN.findall(long)) if not _is_public(text))
    for run in set(_RUN.findall(_PSEUDONYM.sub("", _DIGEST.sub("", long)))) - seeds:
        kind = _run_kind(run, encoded=encoded)
        if kind is not None:
            yield _Found(run, kind)


_NEARBY: Final = (
    rb"""\w{0,24}(?:[^\w\n]{1,4}[A-Za-z]{1,24}){0,4}?[^\w\n]{1,4}(?P<near>(?=[^\s"',;<>]{0,63}\d)[^\s"',;<>]{6,64})"""
)
_ABOUT_ACCESS: Final = {
    mark: re.compile(mark + _NEARBY) for mark in (b"assw", b"ASSW", b"assphrase", b"ennwort", b"passe")
}
"""Fragments of words for "password". `token` and `credentials` are omitted: harmless names often follow them."""


def _near_access(content: bytes) -> Iterator[_Found]:
    """Yield words with mixed case and digits that closely follow a word for "password", even without `=` or `:`."""
    near: set[bytes] = set()
    for mark, pattern in _ABOUT_ACCESS.items():
        if mark in content:
            near.update(match["near"] for match in pattern.finditer(content))
    for text in (each.decode("utf-8", "replace") for each in near):
        kinds = (str.islower, str.isupper, str.isdigit)
        if all(any(map(test, text)) for test in kinds) and _NO_PASSWORD.search(text) is None and not _is_public(text):
            yield _Found(text, Suspicion.NEAR)


_NO_PASSWORD: Final = re.compile(r"[/\\:@=(){}\[\]]|\dT\d|^(?:KV|OBJ|SHA|TLS)[_-]|\.\w{2,4}$")


def _with_names_of_access(words: set[str]) -> Iterator[str]:
    """Yield the words with a credential-related name. Results are cached, because the same few names recur."""
    known: dict[str, bool] = {}
    for word in words:
        name = word[: max(word.rfind("="), word.rfind(":"), word.rfind(">"), word.rfind("\uff1a"))].translate(
            _NO_DIGITS
        )
        speaks = known.get(name)
        if speaks is None:
            speaks = known[name] = _ACCESS.search(name) is not None
        if speaks:
            yield word


_NO_DIGITS: Final = str.maketrans("", "", "0123456789")
_TOKEN: Final = re.compile(r"eyJ[\w-]{8,}\.[\w-]{8,}(?:\.[\w-]*)?")
_SEED: Final = re.compile(r"(?<![A-Za-z0-9])(?:[Ss][OANUCXoanucx]|[Pp])[A-Za-z2-7]{56,106}(?![A-Za-z0-9])")


def _has_checksum(text: str) -> bool:
    try:
        raw = base64.b32decode(text + "=" * (-len(text) % 8))
    except binascii.Error:
        return False
    return binascii.crc_hqx(raw[:-2], 0) == int.from_bytes(raw[-2:], "little")


_LOGIN: Final = re.compile(
    r"(?P<scheme>//)?(?P<user>[^\s/:@\"'=]*):(?P<password>(?!//)[^\s\"']*[^\s\"'/])@(?P<host>\w[\w.-]*)(?P<end>[:/\\\"']|$)",
    re.MULTILINE,
)
_IMAGE: Final = re.compile(r"sha\d+")


def _is_login(match: re.Match[str]) -> bool:
    if _FINGERPRINT.search(match[0]) is not None or "//" in match["password"] or _IMAGE.fullmatch(match["host"]):
        return False
    if match["password"].isdigit() and "." in match["user"]:
        return False  # an address and its port
    return match["scheme"] is not None or (match["end"] == ":" or match["host"] in {"tcp", "unix", "udp"})


_HASH: Final = re.compile(
    r"(?:\$[\w-]{1,24}\$|\{[A-Z][A-Z0-9-]{2,14}\})[\w./+=$,-]{16,}|(?<!\w)\*[0-9A-F]{40}(?!\w)|(?<=\w\$)[\w./+-]{6,}\$[\w./+=-]{12,}"
)

_ACCESS: Final = re.compile(
    r"(?<!com)(?<!by)p(?:a|ha)ss?(?:w|ph|c|k|e?(?![a-z]))|(?<![a-z])p(?:w|ws|wd|sw|swd|in|uk|sk)(?![a-z])|pwd?(?![a-z])|mdp|otp|passwo"
    r"|secre|segre|tok[ek]n|cred|bearer|api.?key|(?<!o)auth|salt|seed|pepper|cookie|sess|(?<![a-z])(?:e?k(?!8)|sid|sig|sas|key)(?![a-z])"
    r"|(?:secret|access|private|enc\w*|master|shared|sign\w*|account)[_-]?key"
    r"|wort|woord|ord(?![a-z])|contrase|senha|parol|has[lł]o|heslo|jelsz|salasan|[sş]ifre|geheim|clave|lozink"
    r"|парол|секрет|κωδικ|密|口令|パスワ|暗証|비밀|סיסמ|รหัส",
    re.IGNORECASE,
)
"""Stems of credential-related names; `k8` begins Kubernetes and the codes of its checks."""
_ABOUT: Final = re.compile(
    r"(?:(?<!secret_)(?<!secret)id|file|path|dir|url|uri|ttl|time|timeout|type|kind|names?|required|count|size|length|limit|at|age|expir\w*"
    r"|interval|claim|policy|enabled|violation|errors?|failed|status|public|lookup|scheme|method|nodes|verify|users?|hosts?"
    r"|port|headers?|version|algorithm|state|hint|buckets?|rotation|resets?|store|service|reviews?|records?|keyboard|ordered"
    r"|ordering|authors?|authority|\.(?:java|go|py|rs|cs|js|kt)|(?<!x-)(?<!proxy-)authentic\w*|(?<=_)cookie|\w+ing)$",
    re.IGNORECASE,
)
"""Suffixes of names whose values only describe a secret."""
_GIVEN: Final = re.compile(
    r"(?:^|[\W_])(?:name|stream|subjects?|bucket|consumer|mirror|source|filter|topic|kind|key_?id|title|detail)$|^(?:KV|OBJ)_",
    re.IGNORECASE,
)
"""Keys whose values are tenant-chosen names or descriptions."""
_FINGERPRINT: Final = re.compile(
    r"secret:(?:[0-9a-f]{8}|empty)|(?<![a-z])s(?:e(?:c(?:r(?:e(?:t(?::[0-9a-f]{0,8})?)?)?)?)?)?(?:…|\.{3}|\\+u2026|&hellip;|&#8230;)"
)
_SAID: Final = re.compile(
    r"\W*|true|false|null|none|nil|yes|no|on|off|enabled|disabled|required|basic|bearer|digest|negotiate"
    r"|\W*(?:redacted|masked|hidden|removed)\W*|[*.#_-]+|x{3,}|[$%<{].*"
    r"|-?[\d.]+(?:[nuµm]?s|m|h|d)"
    r"|[~.]{0,2}[/\\][\w./\\ -]*|[\w-]+\.(?:creds|nk|key|pem|crt|jwt|conf\w*|json|txt|yaml|jks)",
    re.IGNORECASE,
)
_PAIR: Final = re.compile(r"[=:>\uff1a]+")
_LONGEST_NAME: Final = 60
_MAX_PAIRS: Final = 8


def _unexplained(word: str) -> tuple[str, str] | None:
    """Return name and value of a `name=value` without a harmless explanation; it may have several names."""
    if _FINGERPRINT.search(word) is not None or word.startswith("$") or (word[0] == "/" and word.count("/") > 1):
        return None
    if ">" in word and word[0] != "<":
        return None  # 'ACCOUNT > STREAM'
    parts = _PAIR.split(word, maxsplit=_MAX_PAIRS)
    for number, name in enumerate(parts[:-1]):
        plain = name.strip("\"'\\<-").removeprefix("/")
        if _GIVEN.search(plain) is not None:
            return None
        # after `Authorization` stands a scheme
        written = parts[number + 2 if "uthori" in plain and number + 2 < len(parts) else number + 1]
        value = written.strip("\"'\\")
        speaks = "/" not in plain and len(plain) <= _LONGEST_NAME and _ACCESS.search(plain) and not _ABOUT.search(plain)
        if (
            speaks
            and value
            and not _is_explained(plain, value, in_sentence=":" in word and "=" not in word and written == value)
        ):
            return plain, value
    return None


_WEAK: Final = re.compile(r"(?:^|[^a-z])(?:keys?|auth|sid|sig|k|sess\w*|\w*ord|\w*wort)$", re.IGNORECASE)
_STRONG: Final = re.compile(r"pass|secr|tok|api|acc|enc|prev|priv|sign|pw|kenn|wacht|l[oö]sen", re.IGNORECASE)


def _is_explained(name: str, value: str, *, in_sentence: bool) -> bool:
    if _SAID.fullmatch(value) is not None or _is_public(value) or "bearer".startswith(value.rstrip(".…").lower()):
        return True
    if name == "key_salt" and _KEY_SALT.fullmatch(value) is not None:
        return True
    if _WEAK.search(name) is not None and _STRONG.search(name) is None:
        return not _is_opaque(value, _SHORT)
    if value.isdigit():
        return len(value) < _DIGITS or (name.lower().endswith("s") and not name.lower().endswith("ss"))
    # a plain word counts as prose, unless the name before it is an identifier
    return in_sentence and value.strip(".,!").isalpha() and not _IDENTIFIER.search(name)


_KEY_SALT: Final = re.compile(r"[0-9a-f]{16}")
"""The tag that ``symphony-doctor credentials`` adds to an account's JWT, which is public."""
_DIGITS: Final = 3
"""Minimum digits of a number that can be a password. A shorter one is a count."""
_IDENTIFIER: Final = re.compile(r"[\w][_-]\w|[a-z][A-Z]")


def _set_of(text: str) -> frozenset[str]:
    return frozenset(text.split())


_SHORT: Final = 14
_LONG: Final = 24
_REST: Final = 18
_RUN: Final = re.compile(r"[A-Za-z0-9+/_~-]{24,}(?:\.[\w-]{6,}){0,4}")
_PSEUDONYM: Final = re.compile(r"(?<![A-Za-z0-9])(?:[A-Za-z]\d){4}[A-Za-z]\d*(?![A-Za-z0-9])")
"""How anonymized bundles spell names: letters and digits by turns."""
_DIGEST: Final = re.compile(
    r"(?:[Ee][Tt]ag|[Pp]ublic[ _-]?[Kk]ey)\W{1,6}(?:W/\")?[\w+/=-]+"
    r"|(?:SHA|sha)-?\d{1,3}[-:=]+[\w+/=]+|AAAA[BCE][23][\w+/=]+"
)
_KNOWN_FORM: Final = re.compile(
    r"[0-9a-fA-F_-]+|[A-Z2-7]+|[A-Z0-9_-]+|(?:[a-z0-9]{0,20}[/_.-]){1,64}[a-z0-9]{0,20}|[a-z]+\d{0,4}"
)
_PART: Final = re.compile(r"[/_.-]")
_LONGEST_LANGUAGE: Final = 0.58
"""Threshold for the share of common letter pairs. Names and words exceed it; random text stays below."""
_LETTER_PAIRS: Final = _set_of(
    "ab ac ad af ag ai ak al am an ap ar as at au av aw ay ba be bi bl bo br bu by ca cc ce ch ci ck cl co cr ct "
    "cu da de di do dr ds du ea ec ed ee ef eg ei el em en eo ep eq er es et ev ew ex ey fa fe ff fi fl fo fr ft "
    "fu ga ge gh gi gl gn go gr gu ha he hi ho hr ht ia ib ic id ie if ig il im in io ip ir is it iv je ju ke ki "
    "kn la ld le li ll lo ls lt lu ly ma mb me mi mm mo mp ms mu my na nc nd ne nf ng ni nn no ns nt nu ob oc od "
    "of og oi ok ol om on oo op or os ot ou ov ow pa pe ph pi pl po pp pr ps pt pu qu ra rc rd re rg ri rk rl rm "
    "rn ro rr rs rt ru rv ry sa sc se sh si sl sm so sp ss st su sy ta te th ti to tr ts tt tu tw ty ua ub uc ud "
    "ue ug ui ul um un up ur us ut va ve vi vo wa we wh wi wn wo xp ye yo ys"
)


def _run_kind(run: str, *, encoded: bool) -> Suspicion | None:
    """Classify a long run of letters and digits. ``encoded`` is true if it was itself decoded from base64."""
    if _is_public(run):
        return None
    if not encoded and (plain := _text(run)) is not None:
        if _PRIVATE_BLOCK.search(plain) is not None:
            return Suspicion.KEY
        return next((found.kind for found in _suspicious(_words(plain), encoded=True)), None)
    # ignore the IDs inside a path or a name
    rest = "".join(part for part in _PART.split(run) if _KNOWN_FORM.fullmatch(part) is None)
    return Suspicion.OPAQUE if _is_opaque(rest, _REST) else None


def _is_opaque(text: str, length: int) -> bool:
    """Tell whether a text is neither language nor a digest, an id or a time."""
    if len(text) < length or _KNOWN_FORM.fullmatch(text) is not None:
        return False
    plain = text.lower()
    pairs = [plain[at : at + 2] for at in range(len(plain) - 1) if plain[at : at + 2].isalnum()]
    return sum(pair in _LETTER_PAIRS for pair in pairs) < _LONGEST_LANGUAGE * len(pairs)


def _text(run: str) -> bytes | None:
    """Decode a run of base64; ``None`` if the result is not text."""
    raw = _bytes(run)
    return raw if len(raw) >= _SHORT and raw.isascii() and raw.decode().replace("\n", "").isprintable() else None


_PUBLIC_KEY: Final = re.compile(r"[OANUCX][A-Z2-7]{55}")


def _is_public(text: str) -> bool:
    """Tell whether a text is a public key of NATS, or a JWT of an operator or account."""
    if text.startswith("eyJ") and "." in text:
        claims = _bytes(text.split(".")[1])
        return b'"type":"operator"' in claims or b'"type":"account"' in claims
    return _PUBLIC_KEY.fullmatch(text) is not None


def _bytes(text: str) -> bytes:
    whole = text.rstrip("=")
    # a cut text is decoded as far as it goes
    whole = whole[: len(whole) - (len(whole) % 4 == 1)]
    try:
        return base64.urlsafe_b64decode(whole.replace("/", "_").replace("+", "-") + "=" * (-len(whole) % 4))
    except (binascii.Error, ValueError):
        return b""
