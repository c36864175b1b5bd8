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

_BEFORE_USER_CHOSEN_NAME: Final = lazy_pattern(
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
_MAX_CONTEXT_CHARACTERS: Final = 160
_BUCKETS: Final = ("KV_", "OBJ_", "KV.", "JS.", "O.")
_UNEXPECTED: Final = lazy_pattern(
    r"(?i:\b(?:unexpected|illegal|unknown|unrecognized|bad|next|of|near|at|expected)[ \t]+)$"
)


_PUBLIC_KEY: Final = lazy_pattern(r"(?<![A-Z2-7])[A-Z2-7]{56}(?![A-Z2-7])")
_IS_KEY_OR_DIGEST: Final = re.compile(rb"[A-Z2-7]{56}|[0-9a-f]{64}").fullmatch
_END_OF_KEY: Final = lazy_pattern(r"(?:…|\\u2026)[A-Z2-7]{4}")
"""What is left of a public key that is shortened in the middle."""


def assigned_secrets(text: str) -> Iterator[Place]:
    """Yield the spans of the values that follow names of secrets, such as ``password=``, in order and disjoint."""
    searched_until = 0
    for word_start, word_end in _secret_words(text):
        # skip a word inside a secret or a name that is already handled
        if word_start < searched_until:
            continue
        # after a comma or a line break, only the name of a header (Authorization, Cookie) can have a value
        is_at_end_of_item = text.startswith((",", "\n"), word_end)
        if is_at_end_of_item and name_kind(text[word_start:word_end]) < NameKind.HEADER:
            continue
        name_start, name_limit = _whole_name(text, word_start, word_end)
        name = text[name_start:name_limit].rstrip(".-")
        name_end = name_start + len(name)
        # a public key can contain the name of a secret by chance
        kind = name_kind(_PUBLIC_KEY.sub("", name))
        if kind is NameKind.HARMLESS or _only_looks_like_name(text, word_start, name_start, name_end, name_limit):
            searched_until = word_end
            continue
        for start, end in _values_after_name(text, name_start, name_end, name, kind):
            # omit a value that is empty, overlaps the previous one, or is a mask that was cut off
            if searched_until <= start < end and _CUT_MASK.match(text, start) is None:
                yield start, end
                searched_until = end


def _only_looks_like_name(text: str, word_start: int, name_start: int, name_end: int, name_limit: int) -> bool:
    """Tell whether a name with a word such as `secret` in it is really a part of a key, a mask or a random text.

    The word begins at ``word_start``. The name ends at ``name_end``, or at ``name_limit`` with its trailing `.` or `-`.
    """
    return bool(
        _END_OF_KEY.fullmatch(text, max(0, name_start - 1), name_end)  # the end of a shortened public key
        or _is_mask_at(text, word_start)  # the word of the doctor's own mask `secret:...`
        or _in_random_run(text, name_start, name_limit)
    )


def _whole_name(text: str, word_start: int, word_end: int) -> Place:
    """Return the span of the name around a word, such as ``db.admin_password`` around ``password``."""
    # a pattern cannot match backwards, so the text before the word is reversed
    before = _NAME_BEFORE.match(text[max(0, word_start - 64) : word_start][::-1])
    after = _NAME_AFTER.match(text, word_end)
    start = word_start - before.end() if before is not None else word_start
    end = after.end() if after is not None else word_end
    return start, end


def _is_mask_at(text: str, offset: int) -> bool:
    """Tell whether the word "secret" at an offset begins the doctor's own mask, whole or cut off."""
    return bool(_MASK.match(text, offset) or _CUT_MASK.match(text, offset))


def _in_random_run(text: str, name_start: int, name_end: int) -> bool:
    """Tell whether a name is only the end of a digest: `...ypwMo=`."""
    if text[name_start - 1 : name_start] not in {"/", "+"}:
        return False
    run = _RUN_BEFORE.match(text[max(0, name_start - 64) : name_end][::-1])
    return run is not None and looks_random(run[0])


_RUN_BEFORE: Final = lazy_pattern(r"[A-Za-z0-9+/]*")


def _secret_words(text: str) -> Iterator[Place]:
    """Yield the span of each word that can be part of a secret's name, in order.

    A long text repeats few words, so its distinct words are classified first, and only the suspicious ones are located.
    """
    # `name_kind` is false (HARMLESS) for a word that suggests no secret
    suspicious_words = [word for word in _distinct_words(text) if name_kind(word)]
    if len(suspicious_words) > _MAX_WORDS:
        # one pass over the text is faster than a search for each word
        yield from (match.span() for match in _WORD.finditer(text) if name_kind(match[0]))
        return
    places: set[Place] = set()
    for word in suspicious_words:
        places.update(_occurrences(text, word))
    yield from sorted(places)


def _distinct_words(text: str) -> set[str]:
    """Return the distinct runs of letters in a text, except those inside public keys and digests."""
    alphanumeric_runs = set(text.encode("utf-8", "replace").translate(_ALPHANUMERIC).split())
    # the letters of a public key or a digest form a name only by chance, and there can be thousands
    other_runs = filterfalse(_IS_KEY_OR_DIGEST, alphanumeric_runs)
    letter_runs = set(b" ".join(other_runs).translate(_LETTERS).split())
    words = {run.decode("utf-8", "replace") for run in letter_runs}
    if text.isascii():
        return words
    # the split by bytes has kept non-ASCII punctuation too
    return set(_WORD.findall(" ".join(words)))


def _occurrences(text: str, word: str) -> Iterator[Place]:
    """Yield the spans at which a text has a word, and not only a part of a longer one."""
    size = len(word)
    offset = text.find(word)
    while offset >= 0:
        if not (text[offset - 1 : offset].isalpha() or text[offset + size : offset + size + 1].isalpha()):
            yield offset, offset + size
        offset = text.find(word, offset + size)


def _values_after_name(text: str, name_start: int, name_end: int, name: str, kind: NameKind) -> Iterator[Place]:
    """Yield the secrets after one name, in the notation that the text uses there.

    The notations are: an HTTP header, an XML element, an assignment, an option of a command, and a sentence.
    """
    if kind in {NameKind.HEADER, NameKind.COOKIE}:
        yield from _header_values(text, name_start, name_end, name, kind)
        return
    is_tag_name = _OPENS_TAG.search(text, max(0, name_start - 40), name_start)
    rest_of_tag = _ATTRIBUTES.match(text, name_end) if is_tag_name else None
    if rest_of_tag is not None:
        yield from _element_content(text, rest_of_tag.end(), kind)
        return
    separator = _SEPARATOR.match(text, name_end)
    if separator is not None:
        yield from _assigned_values(text, name_start, separator, name, kind)
    elif name.startswith("-"):
        option_separator = _OPTION_SEPARATOR.match(text, name_end)
        if option_separator is not None:
            yield from _unless_harmless(text, _value_at(text, option_separator.end()), kind)
    elif kind is NameKind.PASSWORD:
        # `credentials for ServiceAccount2` names an account: only a word for a password introduces a secret
        yield from _password_in_sentence(text, name_end)


def _element_content(text: str, start: int, kind: NameKind) -> Iterator[Place]:
    """Yield the content of an XML element such as `<password>x1</password>`, unless it is harmless."""
    end = text.find("<", start, start + _MAX_QUOTED)
    if end > 0 and not _is_harmless(text[start:end].strip(), kind):
        yield start, end


def _header_values(text: str, name_start: int, name_end: int, name: str, kind: NameKind) -> Iterator[Place]:
    """Yield the secrets after the name of a header: the credentials of `Authorization`, or the values of cookies."""
    separator = _HEADER_SEPARATOR.match(text, name_end)
    if separator is None:
        return
    # a comma separates name and value only in a pair, whose bracket stands before the name's quote: ('Authorization',
    # 'Basic ...')
    is_in_pair = text[name_start - 2 : name_start - 1] in {"(", "["}
    if separator["sign"] == "," and not is_in_pair:
        return
    if kind is NameKind.HEADER:
        yield from _header_credentials(text, separator)
    else:
        # Set-Cookie has one cookie, and then its attributes
        is_set_cookie = name.lower().startswith("set")
        yield from _cookie_values(text, separator, only_first=is_set_cookie)


def _assigned_values(
    text: str, name_start: int, separator: re.Match[str], name: str, kind: NameKind
) -> Iterator[Place]:
    """Yield the secrets after a name and a sign such as `=` or `:`: one value, or those of a list or a map.

    ``separator`` is the match of the sign, and ``kind`` says how strongly the name suggests a secret.
    """
    value_start = separator.end()
    if _STRUCTURE.match(text, value_start):
        # a weak name such as `key` is not enough to suspect the items of a list or a map
        if kind >= NameKind.SECRET:
            yield from _values_in_structure(text, value_start, kind)
        return
    quoted_place = _quoted_value(text, value_start)
    place = quoted_place or _unquoted_value(text, value_start)
    if place is None or _is_harmless(text[slice(*place)], kind):
        return
    if quoted_place is None:
        # without quotes, a text can look like an assignment by chance
        context = text[max(0, name_start - _MAX_CONTEXT_CHARACTERS) : name_start]
        if _is_prose(text, place, separator["sign"], name, kind) or _is_explained_by(context, name, separator, kind):
            return
    # in `token=Bearer abc`, only `abc` is the secret
    yield from _without_scheme(text, place, kind)


def _is_explained_by(context: str, name: str, separator: re.Match[str], kind: NameKind) -> bool:
    """Tell whether ``context``, the text before a name and its sign, shows that they do not introduce a secret."""
    if separator.group() in {"=", ":"} and _is_user_chosen_name(context, name):
        return True  # such as the stream `token=orders`
    # the error of a parser, such as `unexpected token: x`
    return kind is NameKind.SECRET and _UNEXPECTED.search(context) is not None


def _without_scheme(text: str, place: Place, kind: NameKind) -> Iterator[Place]:
    """Yield the span of a value without its scheme: `abc` in `token=Bearer abc`."""
    start, end = place
    scheme, space, _ = text[start:end].partition(" ")
    if not _SCHEME.match(scheme):
        yield place
    elif space:
        yield start + len(scheme) + 1, end
    else:  # without quotes, the value has ended at the space after the scheme
        next_word = _SIMPLE.match(text, end + 1)
        if next_word is not None and not _is_harmless(next_word[0], kind):
            yield next_word.span()


def _is_user_chosen_name(before: str, name: str) -> bool:
    return name.startswith(_BUCKETS) or _BEFORE_USER_CHOSEN_NAME.search(before) is not None


def _is_prose(text: str, place: Place, sign: str, name: str, kind: NameKind) -> bool:
    """Tell whether a value after a secret's name is a count or begins a sentence: `token: expired by 3 minutes`."""
    start, end = place
    value = text[start:end].rstrip(".,;:!?")
    is_followed_by_word = _MORE_PROSE.match(text, end) is not None
    if value.isdigit():
        is_count = len(value) == 1 or _PLURAL.search(name) is not None
        return is_count or (sign == ":" and is_followed_by_word)
    if sign == "=" or not value.isalpha():
        return False
    return is_followed_by_word or (kind is NameKind.SECRET and value.istitle())


_PLURAL: Final = lazy_pattern(r"(?i:word|phrase|token|secret|key|seed|pin|salt|cred|credential|code)s$")


def _password_in_sentence(text: str, name_end: int) -> Iterator[Place]:
    """Yield the password, if any, that follows a word for "password" in prose, without a sign such as `=`."""
    # `the new password for bob reads Abc-1234`
    sentence = _SENTENCE.match(text, name_end)
    if sentence is not None and _looks_like_password(sentence["value"]):
        yield from _unless_harmless(text, sentence.span("value"), NameKind.PASSWORD)
        return
    # `the password is x1`, but not `the password is wrong`
    verb = _IS.match(text, name_end)
    if verb is not None:
        place = _value_at(text, verb.end())
        if place is not None and not text[slice(*place)].rstrip(".,;:!?").isalpha():
            yield from _unless_harmless(text, place, NameKind.PASSWORD)
        return
    if text[name_end : name_end + 1] in {" ", "\t"}:
        yield from _password_after_blank(text, name_end + 1)


def _password_after_blank(text: str, offset: int) -> Iterator[Place]:
    """Yield the password in `password "x"`, or in `password x1` as in .netrc. The value begins at ``offset``.

    Without quotes, it must mix letters and digits, because it could otherwise be the next word of a sentence.
    """
    quoted_place = _quoted_value(text, offset)
    place = quoted_place or _unquoted_value(text, offset)
    if place is not None and (quoted_place or _has_letter_and_digit(text[slice(*place)])):
        yield from _unless_harmless(text, place, NameKind.PASSWORD)


_SENTENCE: Final = lazy_pattern(r"""(?:[ \t]+[^\W\d_]{1,24}){0,3}[ \t]*:?[ \t]+["']?(?P<value>[^\s"'<>]{8,128})""")
_CLASSES_OF_PASSWORDS: Final = (str.islower, str.isupper, str.isdigit)


def _looks_like_password(value: str) -> bool:
    """Tell whether a word mixes characters as password policies require. Host, stream and file names seldom do."""
    return not _LIKE_A_NAME.search(value) and all(any(map(test, value)) for test in _CLASSES_OF_PASSWORDS)


_LIKE_A_NAME: Final = lazy_pattern(r"[/\\:@=(){}\[\]]|\d{4}-\d\d-\d\dT|^(?:KV|OBJ|SHA|TLS)[_-]|\.\w{2,4}$")


def _has_letter_and_digit(value: str) -> bool:
    return any(map(str.isdigit, value)) and any(map(str.isalpha, value))


def _unless_harmless(text: str, place: Place | None, kind: NameKind) -> Iterator[Place]:
    if place is not None and not _is_harmless(text[slice(*place)], kind):
        yield place


_STRUCTURE: Final = lazy_pattern(r"""[\[{](?:\s{1,64}|(?=\\*["'\[{\]}])|$)""")


def _values_in_structure(text: str, offset: int, kind: NameKind) -> Iterator[Place]:
    """Yield the secrets among the quoted texts of the list, or the quoted values of the map, that opens at an offset.

    After a name for passwords, all of them count. After another name, such as `tokens`, a map does not count at all,
    and an item of a list counts only if it mixes letters and digits.
    """
    is_map = text[offset] == "{"
    for start, end in _quoted_items(text, offset, is_map=is_map):
        value = text[start:end]
        is_suspicious = kind is NameKind.PASSWORD or (not is_map and _has_letter_and_digit(value))
        if is_suspicious and not _is_harmless(value, kind):
            yield start, end


def _quoted_items(text: str, offset: int, *, is_map: bool) -> Iterator[Place]:
    """Yield the items of the list, or the values of the map, that opens at an offset. Stop at one without quotes."""
    # skip the bracket and the blanks after it
    opening = _STRUCTURE.match(text, offset)
    offset = opening.end() if opening is not None else offset + 1
    while True:
        place = _quoted_value(text, offset)
        if place is not None and is_map:  # this is a key, and its value follows
            _, key_end = place
            colon = _SEPARATOR.match(text, _after_quote(text, key_end))
            place = _quoted_value(text, colon.end()) if colon is not None else None
        if place is None:
            return
        yield place
        _, end = place
        comma = _COMMA.match(text, _after_quote(text, end))
        if comma is None:
            return
        offset = comma.end()


_COMMA: Final = lazy_pattern(r"\s{0,64},\s{0,64}")


def _after_quote(text: str, offset: int) -> int:
    while text[offset : offset + 1] == "\\":
        offset += 1
    return offset + 1


def _quoted_value(text: str, offset: int) -> Place | None:
    """Return the span of the text inside the quotes that open at an offset; ``None`` if no quote opens there.

    In JSON within JSON, backslashes precede the opening quote, and as many precede the closing one. Without a closing
    quote, the text runs to the end of the line.
    """
    opening = _QUOTE.match(text, offset)
    if opening is None:
        return None
    opening_backslashes = len(opening["escape"])
    # at this depth of nesting, one backslash of the value itself is written as so many
    escaped_backslash_size = 2 * (opening_backslashes + 1)
    quote = opening["quote"]
    start = opening.end()
    line_end = text.find("\n", start, start + _MAX_QUOTED)
    limit = line_end if line_end >= 0 else min(len(text), start + _MAX_QUOTED)
    end = text.find(quote, start, limit)
    while end >= 0:
        backslashes = 0
        while end - backslashes > start and text[end - backslashes - 1] == "\\":
            backslashes += 1
        if backslashes < opening_backslashes:
            return start, end - backslashes  # the enclosing string ends before this one is closed
        # this quote closes the value if all further backslashes before it are backslashes of the value itself
        if (backslashes - opening_backslashes) % escaped_backslash_size == 0:
            return start, end - opening_backslashes
        end = text.find(quote, end + 1, limit)  # this quote is a part of the value
    return start, limit


def _unquoted_value(text: str, offset: int) -> Place | None:
    value = _UNQUOTED.match(text, offset)
    return value.span() if value is not None else None


def _value_at(text: str, offset: int) -> Place | None:
    return _quoted_value(text, offset) or _unquoted_value(text, offset)


def _header_credentials(text: str, separator: re.Match[str]) -> Iterator[Place]:
    """Yield the credentials after the scheme of an `Authorization`, or the whole value if it has no scheme.

    In `Bearer abc`, the scheme is `Bearer` and the credentials are `abc`. ``separator`` is the match of the sign after
    the header's name. A sentence, as in `Authorization: failed for this user`, is not a secret.
    """
    place = _header_value_at(text, separator.end())
    if place is None:
        return
    start, end = place
    value = text[start:end]
    if separator["sign"] == "," and " " not in value:
        return  # ["authorization", "users"] is a path of settings
    first_word, _, rest = value.partition(" ")
    may_have_scheme = rest.strip() and re.fullmatch(r"[A-Za-z][\w-]*", first_word)
    if may_have_scheme:
        if _is_sentence(first_word, rest):
            return
        value = rest.lstrip()
        start = end - len(value)
    # a scheme alone, such as `Bearer`, has no credentials
    if not _is_harmless(value, NameKind.SECRET) and not _SCHEME.match(value):
        yield start, end


def _header_value_at(text: str, offset: int) -> Place | None:
    """Return the span of the header's value that begins at an offset, with or without quotes; else ``None``."""
    if quoted_place := _quoted_value(text, offset):
        return quoted_place
    unquoted = _HEADER_VALUE.match(text, offset)
    return None if unquoted is None else unquoted.span()


def _is_sentence(first_word: str, rest: str) -> bool:
    """Tell whether a header's value is prose: it does not begin with a known scheme, and lower-case words follow."""
    return not _SCHEME.match(first_word) and rest.replace(" ", "").isalpha() and rest.islower()


# the credentials are one word, or parameters with commas between them
_HEADER_VALUE: Final = lazy_pattern(
    r"""(?:[A-Za-z][\w-]{0,32}[ ]+)?"""
    r"""(?:[\w-]{1,32}=(?:"[^"\n]{0,4096}"|[^\s,"]{1,4096})(?:,[ ]*(?=[\w-]{1,32}=)|(?=[\s\])]|$)))+"""
    r"""|(?:[A-Za-z][\w-]{0,32}[ ]+)?[^\s"'`\\\]),;]+"""
)


def _cookie_values(text: str, separator: re.Match[str], *, only_first: bool) -> Iterator[Place]:
    """Yield the values in the `name=value; name=value` after a header's separator, except the harmless ones."""
    offset, limit = _quoted_value(text, separator.end()) or (separator.end(), len(text))
    while (cookie := _COOKIE.match(text, offset, limit)) is not None:
        if not _is_harmless(cookie["value"], NameKind.SECRET):
            yield cookie.span("value")
        if only_first or cookie["more"] is None:
            return
        offset = cookie.end()


_COOKIE: Final = lazy_pattern(r"""[^\s=;,"'\\]{1,256}=\\*"?(?P<value>[^\s;,"'\\\])]+)\\*"?(?P<more>;[ ]*)?""")


def _is_harmless(value: str, kind: NameKind) -> bool:
    """Tell whether a value is known to be harmless, although its name suggests a secret.

    Harmless are the doctor's own masks, placeholders such as `${VAR}`, words about a secret's state, and paths.
    """
    if _is_placeholder(value) or _is_state_or_scheme(value):
        return True
    if kind is NameKind.OPAQUE:  # after a weak name such as `key`, only a random value is a secret
        return not looks_random(value)
    if kind is NameKind.SECRET and _DURATION.fullmatch(value):  # such as the lifetime of a token
        return True
    return _PATH.fullmatch(value) is not None and not looks_random(value)


def _is_placeholder(value: str) -> bool:
    """Tell whether a value is empty, shortened, a constant such as `${VAR}`, or a mask of the doctor or part of one."""
    is_masked = _MASK.search(value) or _CUT_MASK.match(value) or _CUT_VALUE.fullmatch(value)
    return bool(not value or is_masked or _CONSTANTS.fullmatch(value))


def _is_state_or_scheme(value: str) -> bool:
    """Tell whether a value is a word about the state of a secret, or the scheme `Bearer` or `Basic`.

    The beginning of a scheme counts too, because a text can be cut off there.
    """
    word = value.rstrip(".,;:!?…").lower()
    return word in _STATES or "bearer".startswith(word) or "basic".startswith(word)


_CLASSES: Final = str.maketrans(ascii_lowercase + ascii_uppercase + digits, "a" * 26 + "A" * 26 + "0" * 10)
_CHANGES: Final = ("aA", "Aa", "a0", "0a", "A0", "0A")
_MIN_SHARE_OF_CHANGES: Final = 0.38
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
    return sum(map(classes.count, _CHANGES)) >= _MIN_SHARE_OF_CHANGES * size
