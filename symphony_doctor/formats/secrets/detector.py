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
from itertools import islice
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


class SuspectedSecret(Struct, frozen=True, order=True):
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
    joined = _join_names_and_values(_unescape(content))
    return {word.decode("utf-8", "replace") for word in set(joined.translate(_BORDERS).split())}


def _unescape(content: bytes) -> bytes:
    """Replace the escapes of JSON and of URLs by their characters, however deeply they are nested."""
    if b"\\" in content:
        # each level of JSON inside JSON doubles the backslashes
        while b"\\\\" in content:
            content = content.replace(b"\\\\", b"\\")
        content = _ESCAPED_SIGN.sub(_plain_sign, _replaced(content, _ESCAPES))
    if b"%" in content:
        content = _URL_SIGN.sub(_plain_sign, content)
    return content


def _join_names_and_values(content: bytes) -> bytes:
    """Rewrite the many ways to give a name a value as `name=value` or `name:value`, without spaces.

    The conditions only save time: they skip a pattern that cannot match.
    """
    content = _replaced(content, _JOINED)
    if b" -" in content or b'"-' in content:
        content = _OPTION.sub(rb"\1=", content)  # --token abc
    if b"assw" in content or b"ASSW" in content or b"assph" in content:
        content = _SPOKEN.sub(rb"\1:", content)  # the password is abc1
    if b"user" in content or b" -u" in content or b" -U" in content:
        content = _USER_AND_MORE.sub(b" password=", content)  # -u bob:abc
    if b" -u" in content or b" -U" in content:
        content = _WITH_USER.sub(rb"\1 password=", content)  # -u bob -p abc
    if b"earer " in content:
        content = _BEARER.sub(b"earer=", content)  # Bearer abc1
    if b"uthori" in content:
        content = _SCHEME.sub(rb"\1:\2=", content)  # an Authorization header with its scheme
    return content


def _replaced(content: bytes, pairs: Iterable[tuple[bytes, bytes]]) -> bytes:
    for written, plain in pairs:
        content = content.replace(written, plain)
    return content


def _plain_sign(match: re.Match[bytes]) -> bytes:
    return bytes([int(match["code"], 16)])


def detect(content: bytes) -> Iterator[SuspectedSecret]:
    """Yield the suspected secrets of a document, in the order of its lines.

    First find suspicious texts among its distinct words, at most ``_MAX_SUSPECTS``. Then find the lines that have them.
    """
    suspects = {
        SuspectedSecret(_line_number(content, key.start()), Suspicion.KEY) for key in _PRIVATE_BLOCK.finditer(content)
    }
    escaped_texts: dict[str, Suspicion] = {}
    for suspect in islice(_suspect_texts(content), _MAX_SUSPECTS):
        lines = tuple(_lines_with(content, suspect.text, suspect.name))
        if not lines:
            # retry without the name, which ``_words`` may have inserted or unescaped
            lines = tuple(_lines_with(content, suspect.text, ""))
        if not lines:
            # the document has this text only with escapes; such texts are searched for at the end
            escaped_texts[suspect.text] = suspect.kind
        suspects.update(SuspectedSecret(line, suspect.kind) for line in lines)
    if escaped_texts:
        suspects.update(_in_escaped_lines(content, escaped_texts))
    yield from sorted(suspects)


def _suspect_texts(content: bytes) -> Iterator[_SuspectText]:
    """Yield the suspicious texts of a document, outside of its certificates and public keys."""
    if b"-----BEGIN" in content:
        content = _PUBLIC_BLOCK.sub(b"", content)
    for part in _split_document(content):
        yield from _suspects_in_words(_words(part))
        yield from _suspects_near_password(part)


def _split_document(content: bytes) -> Iterator[bytes]:
    """Cut a document at ends of lines or objects: its distinct words need several times its size."""
    start = 0
    while len(content) - start > _MAX_PART_BYTES:
        end = max(content.rfind(border, start, start + _MAX_PART_BYTES) for border in (b"\n", b"},"))
        end = end + 1 if end > start else start + _MAX_PART_BYTES
        yield content[start:end]
        start = end
    yield content[start:] if start else content


_MAX_PART_BYTES: Final = 1024 * 1024
_MAX_SUSPECTS: Final = 300
_MAX_PLACES: Final = 20
"""Maximum lines reported for one suspicious text."""
_PUBLIC_BLOCK: Final = re.compile(rb"-----BEGIN [A-Z0-9 ]*(?:CERTIFICATE|PUBLIC KEY|CRL)[A-Z ]*-----[^-]*-----END")
_PRIVATE_BLOCK: Final = re.compile(rb"-----BEGIN [A-Z0-9 ]*PRIVATE KEY")


class _SuspectText(Struct, frozen=True):
    text: str
    kind: Suspicion
    name: str = ""


def _line_number(content: bytes, offset: int) -> int:
    return content.count(b"\n", 0, offset) + 1


def _lines_with(content: bytes, text: str, name: str) -> Iterator[int]:
    """Yield the numbers of the lines that have ``text`` shortly after ``name``, at most ``_MAX_PLACES`` of them.

    This locates a suspected secret, such as the value in ``password=abc``. With an empty name, any line with the
    text counts.
    """
    encoded_text = text.encode("utf-8", "replace")
    encoded_name = name.encode("utf-8", "replace")
    line_number = 1
    counted_until = 0
    reported_lines = 0
    offset = content.find(encoded_text)
    while offset >= 0 and reported_lines < _MAX_PLACES:
        line_start = content.rfind(b"\n", 0, offset) + 1
        text_before = content[max(line_start, offset - _MAX_NAME_DISTANCE_BYTES) : offset]
        if encoded_name not in text_before:
            offset = content.find(encoded_text, offset + 1)
            continue
        line_number += content.count(b"\n", counted_until, offset)
        counted_until = offset
        reported_lines += 1
        yield line_number
        # report each line once
        line_end = content.find(b"\n", offset)
        offset = content.find(encoded_text, line_end) if line_end >= 0 else -1


_MAX_NAME_DISTANCE_BYTES: Final = 128
"""Bytes between the beginning of a name and its value, at most."""


def _in_escaped_lines(content: bytes, escaped_texts: dict[str, Suspicion]) -> Iterator[SuspectedSecret]:
    """Locate suspects that appear only after unescaping. Report line 1 for those that no single line contains."""
    unlocated = dict(escaped_texts)
    for number, line in enumerate(content.split(b"\n"), 1):
        if unlocated and (b"%" in line or b"\\" in line or b"&" in line):
            plain = " ".join(_words(line))
            for text in [text for text in unlocated if text in plain]:
                yield SuspectedSecret(number, unlocated.pop(text))
    yield from (SuspectedSecret(1, kind) for kind in unlocated.values())


def _suspects_in_words(words: set[str], *, encoded: bool = False) -> Iterator[_SuspectText]:
    """Yield each text that could be a secret: in a login, a password hash, after a credential's name, or by its form.

    ``encoded`` is true if the words were decoded from base64; then they are not decoded again.
    """
    yield from _logins_and_hashes(words)
    for word in _words_with_credential_name(words):
        pair = _unexplained_pair(word)
        if pair is not None:
            name, value = pair
            yield _SuspectText(value, Suspicion.VALUE, name)
    yield from _suspects_in_long_words(words, encoded=encoded)


def _logins_and_hashes(words: set[str]) -> Iterator[_SuspectText]:
    """Yield the password of each login such as ``user:password@host``, and each password hash.

    The tests for single characters only save time: without them, the patterns cannot match.
    """
    for word in words:
        if "@" in word:
            logins = filter(_is_login, _LOGIN.finditer(word))
            yield from (_SuspectText(login["password"], Suspicion.LOGIN) for login in logins)
        if "$" in word or "*" in word:
            yield from (_SuspectText(match[0], Suspicion.HASH) for match in _HASH.finditer(word))


def _suspects_in_long_words(words: set[str], *, encoded: bool) -> Iterator[_SuspectText]:
    """Yield the secrets that need no name: seeds, JWTs that are not public, and random or encoded runs of letters."""
    long_words = "\n".join([word for word in words if len(word) >= _MIN_RUN_CHARACTERS])
    seeds = {text for text in _SEED.findall(long_words) if _has_checksum(text.upper())}
    yield from (_SuspectText(seed, Suspicion.SEED) for seed in seeds)
    jwts = set(_TOKEN.findall(long_words))
    yield from (_SuspectText(jwt, Suspicion.OPAQUE) for jwt in jwts if not _is_public(jwt))
    # digests and pseudonyms look random, but are not secret
    unexplained_text = _PSEUDONYM.sub("", _DIGEST.sub("", long_words))
    for run in set(_RUN.findall(unexplained_text)) - seeds:
        kind = _run_kind(run, encoded=encoded)
        if kind is not None:
            yield _SuspectText(run, kind)


_NEARBY: Final = (
    rb"""\w{0,24}(?:[^\w\n]{1,4}[A-Za-z]{1,24}){0,4}?[^\w\n]{1,4}(?P<near>(?=[^\s"',;<>]{0,63}\d)[^\s"',;<>]{6,64})"""
)
_NEAR_PASSWORD: Final = {
    fragment: re.compile(fragment + _NEARBY) for fragment in (b"assw", b"ASSW", b"assphrase", b"ennwort", b"passe")
}
"""Fragments of words for "password". `token` and `credentials` are omitted: harmless names often follow them."""


def _suspects_near_password(content: bytes) -> Iterator[_SuspectText]:
    """Yield words with mixed case and digits that closely follow a word for "password", even without `=` or `:`."""
    nearby_words: set[bytes] = set()
    for fragment, pattern in _NEAR_PASSWORD.items():
        if fragment in content:
            nearby_words.update(match["near"] for match in pattern.finditer(content))
    for word in nearby_words:
        text = word.decode("utf-8", "replace")
        is_mixed = all(any(map(test, text)) for test in (str.islower, str.isupper, str.isdigit))
        if is_mixed and _NO_PASSWORD.search(text) is None and not _is_public(text):
            yield _SuspectText(text, Suspicion.NEAR)


_NO_PASSWORD: Final = re.compile(r"[/\\:@=(){}\[\]]|\dT\d|^(?:KV|OBJ|SHA|TLS)[_-]|\.\w{2,4}$")


def _words_with_credential_name(words: set[str]) -> Iterator[str]:
    """Yield the words with a credential-related name. Results are cached, because the same few names recur."""
    is_credential_by_name: dict[str, bool] = {}
    for word in words:
        last_separator = max(word.rfind("="), word.rfind(":"), word.rfind(">"), word.rfind("\uff1a"))
        name = word[:last_separator].translate(_NO_DIGITS)
        is_credential = is_credential_by_name.get(name)
        if is_credential is None:
            is_credential = is_credential_by_name[name] = _CREDENTIAL_NAME.search(name) is not None
        if is_credential:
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

_CREDENTIAL_NAME: Final = re.compile(
    r"(?<!com)(?<!by)p(?:a|ha)ss?(?:w|ph|c|k|e?(?![a-z]))|(?<![a-z])p(?:w|ws|wd|sw|swd|in|uk|sk)(?![a-z])|pwd?(?![a-z])|mdp|otp|passwo"
    r"|secre|segre|tok[ek]n|cred|bearer|api.?key|(?<!o)auth|salt|seed|pepper|cookie|sess|(?<![a-z])(?:e?k(?!8)|sid|sig|sas|key)(?![a-z])"
    r"|(?:secret|access|private|enc\w*|master|shared|sign\w*|account)[_-]?key"
    r"|wort|woord|ord(?![a-z])|contrase|senha|parol|has[lł]o|heslo|jelsz|salasan|[sş]ifre|geheim|clave|lozink"
    r"|парол|секрет|κωδικ|密|口令|パスワ|暗証|비밀|סיסמ|รหัส",
    re.IGNORECASE,
)
"""Stems of credential-related names; `k8` begins Kubernetes and the codes of its checks."""
_DESCRIPTIVE_NAME: Final = re.compile(
    r"(?:(?<!secret_)(?<!secret)id|file|path|dir|url|uri|ttl|time|timeout|type|kind|names?|required|count|size|length|limit|at|age|expir\w*"
    r"|interval|claim|policy|enabled|violation|errors?|failed|status|public|lookup|scheme|method|nodes|verify|users?|hosts?"
    r"|port|headers?|version|algorithm|state|hint|buckets?|rotation|resets?|store|service|reviews?|records?|keyboard|ordered"
    r"|ordering|authors?|authority|\.(?:java|go|py|rs|cs|js|kt)|(?<!x-)(?<!proxy-)authentic\w*|(?<=_)cookie|\w+ing)$",
    re.IGNORECASE,
)
"""Suffixes of names whose values only describe a secret."""
_KEY_OF_CHOSEN_NAME: Final = re.compile(
    r"(?:^|[\W_])(?:name|stream|subjects?|bucket|consumer|mirror|source|filter|topic|kind|key_?id|title|detail)$|^(?:KV|OBJ)_",
    re.IGNORECASE,
)
"""Keys whose values are tenant-chosen names or descriptions."""
_FINGERPRINT: Final = re.compile(
    r"secret:(?:[0-9a-f]{8}|empty)|(?<![a-z])s(?:e(?:c(?:r(?:e(?:t(?::[0-9a-f]{0,8})?)?)?)?)?)?(?:…|\.{3}|\\+u2026|&hellip;|&#8230;)"
)
_HARMLESS_VALUE: Final = re.compile(
    r"\W*|true|false|null|none|nil|yes|no|on|off|enabled|disabled|required|basic|bearer|digest|negotiate"
    r"|\W*(?:redacted|masked|hidden|removed)\W*|[*.#_-]+|x{3,}|[$%<{].*"
    r"|-?[\d.]+(?:[nuµm]?s|m|h|d)"
    r"|[~.]{0,2}[/\\][\w./\\ -]*|[\w-]+\.(?:creds|nk|key|pem|crt|jwt|conf\w*|json|txt|yaml|jks)",
    re.IGNORECASE,
)
_PAIR: Final = re.compile(r"[=:>\uff1a]+")
_MAX_NAME_CHARACTERS: Final = 60
_MAX_PAIRS: Final = 8


def _unexplained_pair(word: str) -> tuple[str, str] | None:
    """Return the first name of a credential in a word, with its value, if that has no harmless explanation.

    A word is `name=value`, or a chain such as `header:token=value`, in which each part can name the next one.
    """
    if _is_harmless_by_form(word):
        return None
    # the separators are `=`, `:` and `>`
    parts = _PAIR.split(word, maxsplit=_MAX_PAIRS)
    for position, written_name in enumerate(parts[:-1]):
        name = written_name.strip("\"'\\<-").removeprefix("/")
        # after a key such as `stream` or `bucket`, the rest of the word is a name that a tenant has chosen
        if _KEY_OF_CHOSEN_NAME.search(name) is not None:
            return None
        # In `Authorization:Basic=value`, the value comes after the scheme. "uthori" also matches `authorisation`.
        has_scheme = "uthori" in name and position + 2 < len(parts)
        written_value = parts[position + 2] if has_scheme else parts[position + 1]
        value = written_value.strip("\"'\\")
        # prose has a colon, but neither an equals sign nor quotes
        may_be_prose = ":" in word and "=" not in word and written_value == value
        if value and _names_credential(name) and not _is_explained(name, value, in_sentence=may_be_prose):
            return name, value
    return None


def _is_harmless_by_form(word: str) -> bool:
    """Tell whether a word is a variable, a path, or a name such as ``ACCOUNT>STREAM``, or contains a fingerprint.

    A fingerprint is the doctor's own replacement for a secret.
    """
    is_variable = word.startswith("$")
    is_path = word[0] == "/" and word.count("/") > 1
    is_stream_of_account = ">" in word and word[0] != "<"
    return is_variable or is_path or is_stream_of_account or _FINGERPRINT.search(word) is not None


def _names_credential(name: str) -> bool:
    """Tell whether a name is that of a credential itself, and not of a path or of a fact about a credential."""
    if "/" in name or len(name) > _MAX_NAME_CHARACTERS:
        return False
    return bool(_CREDENTIAL_NAME.search(name)) and not _DESCRIPTIVE_NAME.search(name)


_WEAK_NAME: Final = re.compile(r"(?:^|[^a-z])(?:keys?|auth|sid|sig|k|sess\w*|\w*ord|\w*wort)$", re.IGNORECASE)
_STRONG_NAME: Final = re.compile(r"pass|secr|tok|api|acc|enc|prev|priv|sign|pw|kenn|wacht|l[oö]sen", re.IGNORECASE)


def _is_explained(name: str, value: str, *, in_sentence: bool) -> bool:
    """Tell whether the value after a credential's name is harmless: a constant, public, a count, or a word of prose.

    ``in_sentence`` means that name and value may be part of prose, as in ``token: expired``.
    """
    if _is_constant_or_public(name, value):
        return True
    # A weak name such as `key` or `auth` has many harmless uses, unless it has a strong part such as `api` or `pass`.
    # After a weak name, only a long random value is suspicious.
    if _WEAK_NAME.search(name) is not None and _STRONG_NAME.search(name) is None:
        return not _is_opaque(value, _MIN_KEY_CHARACTERS)
    if value.isdigit():
        return _is_count(name, value)
    # a plain word counts as prose, unless the name before it is an identifier such as `api_token` or `apiToken`
    return in_sentence and value.strip(".,!").isalpha() and not _IDENTIFIER.search(name)


def _is_constant_or_public(name: str, value: str) -> bool:
    """Tell whether a value is a known constant, a public key, the word "Bearer", or the doctor's own public salt."""
    # a text can be cut off within the word "Bearer", as in `Authorization: Bea…`
    is_start_of_scheme = "bearer".startswith(value.rstrip(".…").lower())
    if _HARMLESS_VALUE.fullmatch(value) is not None or _is_public(value) or is_start_of_scheme:
        return True
    return name == "key_salt" and _KEY_SALT.fullmatch(value) is not None


def _is_count(name: str, digits: str) -> bool:
    """Tell whether a number is too short for a password, or follows a plural name such as `tokens` (but not `pass`)."""
    is_plural = name.lower().endswith("s") and not name.lower().endswith("ss")
    return len(digits) < _MIN_PASSWORD_DIGITS or is_plural


_KEY_SALT: Final = re.compile(r"[0-9a-f]{16}")
"""The tag that ``symphony-doctor credentials`` adds to an account's JWT, which is public."""
_MIN_PASSWORD_DIGITS: Final = 3
"""Minimum digits of a number that can be a password. A shorter one is a count."""
_IDENTIFIER: Final = re.compile(r"[\w][_-]\w|[a-z][A-Z]")


def _set_of(text: str) -> frozenset[str]:
    return frozenset(text.split())


_MIN_KEY_CHARACTERS: Final = 14
_MIN_RUN_CHARACTERS: Final = 24
_MIN_OPAQUE_CHARACTERS: Final = 18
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
_MIN_SHARE_OF_COMMON_PAIRS: Final = 0.58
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
    """Return the kind of secret that a long run of letters and digits could be; ``None`` if it is harmless.

    If the run is base64 for a text, that text decides. ``encoded`` is true if the run was itself decoded from base64.
    """
    if _is_public(run):
        return None
    decoded = None if encoded else _base64_text(run)
    if decoded is not None:
        return _kind_of_decoded_text(decoded)
    # Split a path or a name at its separators, and ignore the parts that have a harmless form, such as hexadecimal IDs
    # and plain words. The rest is suspicious if it is long and looks random.
    rest = "".join(part for part in _PART.split(run) if _KNOWN_FORM.fullmatch(part) is None)
    return Suspicion.OPAQUE if _is_opaque(rest, _MIN_OPAQUE_CHARACTERS) else None


def _kind_of_decoded_text(decoded: bytes) -> Suspicion | None:
    """Return the kind of the first secret in a text that was decoded from base64; ``None`` if it has none."""
    if _PRIVATE_BLOCK.search(decoded) is not None:
        return Suspicion.KEY
    # ``encoded`` keeps the search from decoding a second time
    first_suspect = next(_suspects_in_words(_words(decoded), encoded=True), None)
    return first_suspect.kind if first_suspect else None


def _is_opaque(text: str, min_length: int) -> bool:
    """Tell whether a text is neither language nor a digest, an id or a time."""
    if len(text) < min_length or _KNOWN_FORM.fullmatch(text) is not None:
        return False
    plain = text.lower()
    pairs = [plain[offset : offset + 2] for offset in range(len(plain) - 1) if plain[offset : offset + 2].isalnum()]
    return sum(pair in _LETTER_PAIRS for pair in pairs) < _MIN_SHARE_OF_COMMON_PAIRS * len(pairs)


def _base64_text(run: str) -> bytes | None:
    """Decode a run of base64; ``None`` if the result is not text."""
    raw = _decode_base64(run)
    return (
        raw
        if len(raw) >= _MIN_KEY_CHARACTERS and raw.isascii() and raw.decode().replace("\n", "").isprintable()
        else None
    )


_PUBLIC_KEY: Final = re.compile(r"[OANUCX][A-Z2-7]{55}")


def _is_public(text: str) -> bool:
    """Tell whether a text is a public key of NATS, or a JWT of an operator or account."""
    if text.startswith("eyJ") and "." in text:
        claims = _decode_base64(text.split(".")[1])
        return b'"type":"operator"' in claims or b'"type":"account"' in claims
    return _PUBLIC_KEY.fullmatch(text) is not None


def _decode_base64(text: str) -> bytes:
    """Decode base64 of either alphabet, as far as it goes if it is cut off. Return nothing if it is invalid."""
    digits = text.rstrip("=")
    if len(digits) % 4 == 1:
        digits = digits[:-1]  # a single digit is less than a byte
    try:
        return base64.urlsafe_b64decode(digits.replace("/", "_").replace("+", "-") + "=" * (-len(digits) % 4))
    except (binascii.Error, ValueError):
        return b""
