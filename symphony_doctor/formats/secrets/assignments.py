"""Detection of secrets by the name, header or command-line option that precedes them.

JSON within JSON needs no parser here: a quote at depth n has 2^n - 1 backslashes before it, and the quote that ends
the value has as many.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import filterfalse
from string import ascii_lowercase, ascii_uppercase, digits
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets.names import NameKind, name_kind, word_set

Place = tuple[int, int]
"""Start and end of a value."""

# non-ASCII bytes are kept, because they can be part of a letter in UTF-8
_LETTERS: Final = bytes(ord(" ") if chr(byte).isascii() and not chr(byte).isalpha() else byte for byte in range(256))
_ALPHANUMERIC: Final = bytes(
    ord(" ") if chr(byte).isascii() and not chr(byte).isalnum() else byte for byte in range(256)
)
_MAX_WORDS: Final = 48
"""Maximum distinct words to search for individually. With more, the text is scanned word by word."""
_WORD: Final = lazy_pattern(r"[^\W\d_]+")
_NAME_BEFORE: Final = lazy_pattern(r"[\w.-]{0,64}")
_NAME_AFTER: Final = lazy_pattern(r"[\w-]{0,64}(?:\.[\w-]{1,64}){0,4}")
_SEPARATOR: Final = lazy_pattern(
    r"""(?:\[\w{0,32}\])?(?:\\*["'`]|[\])]){0,3}[ \t]{0,16}"""
    r"""(?P<sign>\.{3,64}|=>|->|:=|==|=|:|\uff1a|\uff1d)[ \t]{0,16}"""
)
_HEADER_SEPARATOR: Final = lazy_pattern(r"""(?:\\*["'`]|[\])]){0,3}[ \t]{0,16}(?P<sign>=>|[:=,])[ \t]{0,16}[\[(]?""")
_OPTION_SEPARATOR: Final = lazy_pattern(r"""(?:\\*["'`][ \t]*,)?[ \t=:]{1,16}""")
_IS: Final = lazy_pattern(
    r"(?:[ \t]+(?:for|of|für|von|pour|de|para)[ \t]+\S{1,64})?[ \t]+(?:is|was|ist|war|est|es|são|è|jest)[ \t]*:?[ \t]+"
)
_OPENS_TAG: Final = lazy_pattern(r"<(?:[\w-]{1,32}:)?\Z")
_ATTRIBUTES: Final = lazy_pattern(r"""(?:[ \t][^<>\n]{0,256})?>""")
_QUOTE: Final = lazy_pattern(r"""(?P<escape>\\*)(?P<quote>["'`])""")
_MAX_QUOTED: Final = 8192

_UNQUOTED: Final = lazy_pattern(
    r"""(?:[^\s"'`\\<>(){}\[\],;&|]"""
    # a separator is part of the value, unless a space, a quote, a bracket or another key follows
    r"""|[,;&|](?!\s|$|["'{\[]|\\*["']|[\w.-]{1,64}(?:\[\w{0,32}\])?[ \t]*\\*["']?[=:])"""
    r"""|[)}\]>](?![\s,;:.)}\]>"'|&]|$)"""
    r"""|[({\[<]"""
    r"""|\\u00(?:3[ceCE]|26(?![\w.-]{1,64}=))"""
    r"""|\\(?![nrtu"'\\]))+"""
)
_SIMPLE: Final = lazy_pattern(r"""[^\s"'`\\<>(){}\[\],;&|]+""")
_MORE_PROSE: Final = lazy_pattern(r"""[ \t]+[^\W\d_]+(?![\w-]*\\*["']?[=:])""")
_SCHEME: Final = lazy_pattern(
    r"(?i:basic|bearer|digest|token|negotiate|ntlm|apikey|key|hawk|hoba|mutual|scram-[\w-]+)$"
)

_CONSTANTS: Final = lazy_pattern(
    r"(?i:true|false|null|none|nil|yes|no|on|off|undefined|n/a|empty|unset)"
    r"|\$\w+|\$\{[^}]*\}?|\$\([^)]*\)|%[svqdxT]|%\(\w+\)s|%\w+%|\{\{?[^{}]*\}?\}|<[\w ./-]*>|\[[A-Za-z ]+\]"
    r"|\*+|[xX]{3,}|\.+|-+|…|#+|_+|(?i:\W*(?:redacted|masked|hidden|filtered|removed|omitted|scrubbed|secret)\W*)"
)
_DURATION: Final = lazy_pattern(r"-?\d+(?:\.\d+)?(?:ns|us|µs|ms|s|m|h|d)")
_STATES: Final = word_set(
    "a about absent accepted access account after again all already an and any are as at bad be been before being by"
    " can cannot changed check configured contains could created deleted denied detected did different disabled do does"
    " either empty enabled enter error exceeded exchange exists expected expired expires expiring expiry failed failure"
    " file for forbidden format found from generated given had has have if ignored illegal in incorrect initialized"
    " inspection invalid is issued it its length loaded lookup malformed match matches may mismatch missing must need"
    " needed needs neither never new no not nothing of ok old only option or other parse present problem provided"
    " received refresh refreshed refused rejected renewal renewed request required reset revoked rotated rotation set"
    " should signature stale stored successful succeeded success the this to too type"
    " unauthorized unavailable unchanged"
    " unexpected unknown unreadable unreachable unsupported updated used user using valid validated validation value"
    " verification verified verify via was were when will with without wrong your"
    " abgelaufen falsch fehlt fehlerhaft gesetzt leer nicht ungültig unbekannt expiré incorrecto inválido"
    " interactive prompt authentication auth plain string text"
)
"""Words that can follow a secret's name and only describe the secret."""
_PATH: Final = lazy_pattern(
    r"(?:/|\.{1,2}/|~/|[A-Za-z]:\\)[\w. -]+(?:[/\\][\w. -]+)*/?:?|[\w-]+\.(?:creds|nk|key|pem|crt|jwt|conf):?"
)
_MASK: Final = lazy_pattern(r"secret:(?:[0-9a-f]{8}|empty)")


# a text that is shortened may end anywhere within a mask
_CUT_MASK: Final = lazy_pattern(
    r"s(?:e(?:c(?:r(?:e(?:t(?::[0-9a-f]{0,8})?)?)?)?)?)?(?:…|\.{3}|\\+u2026|&hellip;|&#8230;)"
)
_CUT_VALUE: Final = lazy_pattern(r"secret:?[0-9a-f]{0,7}")

_KEEPS_NAMES: Final = lazy_pattern(
    r"""(?:
      [A-Z2-7]{56}[ ]>[ ](?:[^\s'"]{1,256}[ ]>[ ])?                     # 'ACCOUNT > STREAM > CONSUMER'
    | (?:\b(?i:name|stream|bucket|consumer|durable|subjects?|mirror|source|filter|deliver|queue)
        (?:[_ ]?(?i:name|subject)s?)?
        (?:\\*["'`])?[ ]*[:=]?[ ]*\[?[ ]*\\*["'`])                      # "name": "...", stream '...'
    | \b(?i:stream|bucket|consumer)[ ]
    | /(?:streams|obs)/
    | \$(?:KV|JS|O|SYS|SRV)\.[^\s]{0,128}
    | (?:Filestore|RAFT)[ ]\[[^\]]{0,64}
    )$""",
    re.VERBOSE,
)
"""The context before a user-chosen name: `token=orders` is a valid stream name, not a secret."""
_LOOKS_BACK: Final = 160
_BUCKETS: Final = ("KV_", "OBJ_", "KV.", "JS.", "O.")
_UNEXPECTED: Final = lazy_pattern(
    r"(?i:\b(?:unexpected|illegal|unknown|unrecognized|bad|next|of|near|at|expected)[ \t]+)$"
)


_PUBLIC_KEY: Final = lazy_pattern(r"(?<![A-Z2-7])[A-Z2-7]{56}(?![A-Z2-7])")
_IS_KEY_OR_DIGEST: Final = re.compile(rb"[A-Z2-7]{56}|[0-9a-f]{64}").fullmatch
_END_OF_KEY: Final = lazy_pattern(r"(?:…|\\u2026)[A-Z2-7]{4}")
"""What is left of a public key that is shortened in the middle."""


def assigned(text: str) -> Iterator[Place]:
    """Yield the values after names of secrets, in order, disjoint."""
    end = 0
    for start, stop in _words(text):
        # no value follows a line break, and after a comma only that of a header
        if start < end or (text.startswith((",", "\n"), stop) and name_kind(text[start:stop]) < NameKind.HEADER):
            continue
        before = _NAME_BEFORE.match(text[max(0, start - 64) : start][::-1])
        first = start - (before.end() if before is not None else 0)
        after = _NAME_AFTER.match(text, stop)
        last = after.end() if after is not None else stop
        name = text[first:last].rstrip(".-")
        # a public key can contain the name of a secret by chance
        kind = name_kind(_PUBLIC_KEY.sub("", name))
        if (
            kind is NameKind.HARMLESS
            or _END_OF_KEY.fullmatch(text, max(0, first - 1), first + len(name))
            or _MASK.match(text, start)
            or _CUT_MASK.match(text, start)
            or _in_random_run(text, first, last)
        ):
            end = max(end, min(last, stop))
            continue
        for place in _values(text, first, first + len(name), name, kind):
            if end <= place[0] < place[1] and _CUT_MASK.match(text, place[0]) is None:
                yield place
                end = place[1]


def _in_random_run(text: str, first: int, last: int) -> bool:
    """Tell whether a name is only the end of a digest: `...ypwMo=`."""
    if text[first - 1 : first] not in {"/", "+"}:
        return False
    run = _RUN_BEFORE.match(text[max(0, first - 64) : last][::-1])
    return run is not None and looks_random(run[0])


_RUN_BEFORE: Final = lazy_pattern(r"[A-Za-z0-9+/]*")


def _words(text: str) -> Iterator[Place]:
    """Yield the span of each word that can be part of a secret's name."""
    raw = text.encode("utf-8", "replace")
    # the letters of a public key or a digest form a name only by chance, and there can be thousands
    parts = filterfalse(_IS_KEY_OR_DIGEST, set(raw.translate(_ALPHANUMERIC).split()))
    every = {each.decode("utf-8", "replace") for each in set(b" ".join(parts).translate(_LETTERS).split())}
    if not text.isascii():
        # the split by bytes has kept non-ASCII punctuation too
        every = {word for each in every for word in _WORD.findall(each)}
    words = [word for word in every if name_kind(word)]
    if not words:
        return
    if len(words) > _MAX_WORDS:
        yield from (match.span() for match in _WORD.finditer(text) if name_kind(match[0]))
        return
    yield from sorted({place for word in words for place in _places(text, word)})


def _places(text: str, word: str) -> Iterator[Place]:
    size = len(word)
    at = text.find(word)
    while at >= 0:
        if not (text[at - 1 : at].isalpha() or text[at + size : at + size + 1].isalpha()):
            yield at, at + size
        at = text.find(word, at + size)


def _values(text: str, first: int, last: int, name: str, kind: NameKind) -> Iterator[Place]:
    if kind in {NameKind.HEADER, NameKind.COOKIE}:
        separator = _HEADER_SEPARATOR.match(text, last)
        # a comma separates name and value only in a pair: ('Authorization', 'Basic ...')
        if separator is None or (separator["sign"] == "," and text[first - 2 : first - 1] not in {"(", "["}):
            return
        if kind is NameKind.HEADER:
            yield from _credentials(text, separator)
        else:
            yield from _cookies(text, separator, only_first=name.lower().startswith("set"))
        return
    if _OPENS_TAG.search(text, max(0, first - 40), first) and (tag := _ATTRIBUTES.match(text, last)) is not None:
        end = text.find("<", tag.end(), tag.end() + _MAX_QUOTED)
        if end > 0 and not _is_harmless(text[tag.end() : end].strip(), kind):
            yield tag.end(), end
        return
    separator = _SEPARATOR.match(text, last)
    if separator is not None:
        yield from _after_sign(text, first, separator, name, kind)
    elif name.startswith("-"):
        option = _OPTION_SEPARATOR.match(text, last)
        if option is not None:
            yield from _checked(text, _token(text, option.end()), kind)
    elif kind is NameKind.PASSWORD:
        # `credentials for ServiceAccount2` names an account: only a word for a password introduces a secret
        yield from _in_sentence(text, last)


def _after_sign(text: str, first: int, separator: re.Match[str], name: str, kind: NameKind) -> Iterator[Place]:
    at = separator.end()
    if _STRUCTURE.match(text, at):
        if kind >= NameKind.SECRET:
            yield from _many(text, at, kind)
        return
    quoted = _quoted(text, at)
    place = quoted or _unquoted(text, at)
    if place is None or _is_harmless(text[slice(*place)], kind):
        return
    if quoted is None:
        before = text[max(0, first - _LOOKS_BACK) : first]
        if (
            _is_prose(text, place, separator["sign"], name, kind)
            or (separator.group() in {"=", ":"} and _is_given_name(before, name))
            or (kind is NameKind.SECRET and _UNEXPECTED.search(before))
        ):
            return
    yield from _without_scheme(text, place, kind)


def _without_scheme(text: str, place: Place, kind: NameKind) -> Iterator[Place]:
    """Yield the span of a value without its scheme: `abc` in `token=Bearer abc`."""
    scheme, space, _ = text[slice(*place)].partition(" ")
    if not _SCHEME.match(scheme):
        yield place
    elif space:
        yield place[0] + len(scheme) + 1, place[1]
    else:
        more = _SIMPLE.match(text, place[1] + 1)
        if more is not None and not _is_harmless(more[0], kind):
            yield more.span()


def _is_given_name(before: str, name: str) -> bool:
    return name.startswith(_BUCKETS) or _KEEPS_NAMES.search(before) is not None


def _is_prose(text: str, place: Place, sign: str, name: str, kind: NameKind) -> bool:
    """Tell `token: expired by 3 minutes` from `token: abc`."""
    value = text[slice(*place)].rstrip(".,;:!?")
    if value.isdigit():
        return (
            len(value) == 1
            or _PLURAL.search(name) is not None
            or (sign == ":" and _MORE_PROSE.match(text, place[1]) is not None)
        )
    if sign == "=" or not value.isalpha():
        return False
    return _MORE_PROSE.match(text, place[1]) is not None or (kind is NameKind.SECRET and value.istitle())


_PLURAL: Final = lazy_pattern(r"(?i:word|phrase|token|secret|key|seed|pin|salt|cred|credential|code)s$")


def _in_sentence(text: str, last: int) -> Iterator[Place]:
    """Yield secrets in prose: `password "x"`, `the password is x1`, `the new password for bob reads Abc-123`."""
    sentence = _SENTENCE.match(text, last)
    if sentence is not None and _is_mixed(sentence["value"]):
        yield from _checked(text, sentence.span("value"), NameKind.PASSWORD)
        return
    said = _IS.match(text, last)
    if said is not None:
        place = _token(text, said.end())
        if place is not None and not text[slice(*place)].rstrip(".,;:!?").isalpha():
            yield from _checked(text, place, NameKind.PASSWORD)
    elif text[last : last + 1] in {" ", "\t"}:
        quoted = _quoted(text, last + 1)
        if quoted is not None:
            yield from _checked(text, quoted, NameKind.PASSWORD)
        else:
            # login NAME password VALUE, as in .netrc
            place = _token(text, last + 1)
            if place is not None and _has_both(text[slice(*place)]):
                yield from _checked(text, place, NameKind.PASSWORD)


_SENTENCE: Final = lazy_pattern(r"""(?:[ \t]+[^\W\d_]{1,24}){0,3}[ \t]*:?[ \t]+["']?(?P<value>[^\s"'<>]{8,128})""")
_CLASSES_OF_PASSWORDS: Final = (str.islower, str.isupper, str.isdigit)


def _is_mixed(value: str) -> bool:
    """Tell whether a word mixes characters as password policies require. Host, stream and file names seldom do."""
    return not _NAMED.search(value) and all(any(map(test, value)) for test in _CLASSES_OF_PASSWORDS)


_NAMED: Final = lazy_pattern(r"[/\\:@=(){}\[\]]|\d{4}-\d\d-\d\dT|^(?:KV|OBJ|SHA|TLS)[_-]|\.\w{2,4}$")


def _has_both(value: str) -> bool:
    return any(map(str.isdigit, value)) and any(map(str.isalpha, value))


def _checked(text: str, place: Place | None, kind: NameKind) -> Iterator[Place]:
    if place is not None and not _is_harmless(text[slice(*place)], kind):
        yield place


_STRUCTURE: Final = lazy_pattern(r"""[\[{](?:\s{1,64}|(?=\\*["'\[{\]}])|$)""")


def _many(text: str, at: int, kind: NameKind) -> Iterator[Place]:
    """Yield the texts in a list, or the values in a map of names to texts."""
    in_map = text[at] == "{"
    opened = _STRUCTURE.match(text, at)
    at = opened.end() if opened is not None else at + 1
    while True:
        place = _quoted(text, at)
        if place is None:
            return
        at = _after_quote(text, place[1])
        if in_map:
            colon = _SEPARATOR.match(text, at)
            place = _quoted(text, colon.end()) if colon is not None else None
            if place is None:
                return
            at = _after_quote(text, place[1])
        value = text[slice(*place)]
        if not _is_harmless(value, kind) and (kind is NameKind.PASSWORD or (not in_map and _has_both(value))):
            yield place
        comma = _COMMA.match(text, at)
        if comma is None:
            return
        at = comma.end()


_COMMA: Final = lazy_pattern(r"\s{0,64},\s{0,64}")


def _after_quote(text: str, at: int) -> int:
    while text[at : at + 1] == "\\":
        at += 1
    return at + 1


def _quoted(text: str, at: int) -> Place | None:
    """Return the span of the quoted text at an offset. Without a closing quote, it runs to the end of the line."""
    quote = _QUOTE.match(text, at)
    if quote is None:
        return None
    depth = len(quote["escape"])
    sign = quote["quote"]
    start = quote.end()
    line_end = text.find("\n", start, start + _MAX_QUOTED)
    limit = line_end if line_end >= 0 else min(len(text), start + _MAX_QUOTED)
    end = text.find(sign, start, limit)
    while end >= 0:
        slashes = 0
        while end - slashes > start and text[end - slashes - 1] == "\\":
            slashes += 1
        if slashes >= depth and (slashes - depth) % (2 * (depth + 1)) == 0:
            return start, end - depth
        if slashes < depth:
            # the enclosing string ends before this one is closed
            return start, end - slashes
        end = text.find(sign, end + 1, limit)
    return start, limit


def _unquoted(text: str, at: int) -> Place | None:
    value = _UNQUOTED.match(text, at)
    return value.span() if value is not None else None


def _token(text: str, at: int) -> Place | None:
    return _quoted(text, at) or _unquoted(text, at)


def _credentials(text: str, separator: re.Match[str]) -> Iterator[Place]:
    """Yield the credentials after the scheme of an `Authorization`, or the whole value if it has no scheme."""
    place = _quoted(text, separator.end())
    if place is None:
        value = _HEADER_VALUE.match(text, separator.end())
        if value is None:
            return
        place = value.span()
    value_text = text[slice(*place)]
    if separator["sign"] == "," and " " not in value_text:
        return  # ["authorization", "users"] is a path of settings
    scheme, space, rest = value_text.partition(" ")
    if space and rest.strip() and re.fullmatch(r"[A-Za-z][\w-]*", scheme):
        if not _SCHEME.match(scheme) and rest.replace(" ", "").isalpha() and rest.islower():
            return
        place = place[1] - len(rest.lstrip()), place[1]
        value_text = rest.lstrip()
    if not _is_harmless(value_text, NameKind.SECRET) and not _SCHEME.match(value_text):
        yield place


# the credentials are one word, or parameters with commas between them
_HEADER_VALUE: Final = lazy_pattern(
    r"""(?:[A-Za-z][\w-]{0,32}[ ]+)?"""
    r"""(?:[\w-]{1,32}=(?:"[^"\n]{0,4096}"|[^\s,"]{1,4096})(?:,[ ]*(?=[\w-]{1,32}=)|(?=[\s\])]|$)))+"""
    r"""|(?:[A-Za-z][\w-]{0,32}[ ]+)?[^\s"'`\\\]),;]+"""
)


def _cookies(text: str, separator: re.Match[str], *, only_first: bool) -> Iterator[Place]:
    quoted = _quoted(text, separator.end())
    at = quoted[0] if quoted is not None else separator.end()
    limit = quoted[1] if quoted is not None else len(text)
    while (cookie := _COOKIE.match(text, at, limit)) is not None:
        if not _is_harmless(cookie["value"], NameKind.SECRET):
            yield cookie.span("value")
        if only_first or cookie["more"] is None:
            return
        at = cookie.end()


_COOKIE: Final = lazy_pattern(r"""[^\s=;,"'\\]{1,256}=\\*"?(?P<value>[^\s;,"'\\\])]+)\\*"?(?P<more>;[ ]*)?""")


def _is_harmless(value: str, kind: NameKind) -> bool:
    """Tell whether a value is known to be harmless, although its name suggests a secret."""
    if (
        not value
        or _MASK.search(value)
        or _CUT_MASK.match(value)
        or _CUT_VALUE.fullmatch(value)
        or _CONSTANTS.fullmatch(value)
    ):
        return True
    plain = value.rstrip(".,;:!?…").lower()
    if plain in _STATES or "bearer".startswith(plain) or "basic".startswith(plain):
        return True
    if kind is NameKind.OPAQUE:
        return not looks_random(value)
    if kind is NameKind.SECRET and _DURATION.fullmatch(value):
        return True
    return _PATH.fullmatch(value) is not None and not looks_random(value)


_CLASSES: Final = str.maketrans(ascii_lowercase + ascii_uppercase + digits, "a" * 26 + "A" * 26 + "0" * 10)
_CHANGES: Final = ("aA", "Aa", "a0", "0a", "A0", "0A")
_RANDOM: Final = 0.38
_HEXADECIMAL: Final = lazy_pattern(r"[0-9a-f-]+|[0-9A-F-]+")
_SHORTEST_RANDOM: Final = 16
_SHORTEST_HEXADECIMAL: Final = 32


def looks_random(value: str) -> bool:
    """Tell whether the kinds of letters change as often as in a random text; names and paths change seldom."""
    size = len(value)
    if size < _SHORTEST_RANDOM:
        return False
    if _HEXADECIMAL.fullmatch(value):
        return size >= _SHORTEST_HEXADECIMAL and "-" not in value
    classes = value.translate(_CLASSES)
    return sum(map(classes.count, _CHANGES)) >= _RANDOM * size
