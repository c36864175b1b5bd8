"""The two guards at every exit: secrets are masked by what they are, and what was read is searched for.

`Secrets` lives as long as one run. It knows every secret that was read, by a fingerprint that means nothing
without the run's key; `redact` masks, `leaks` is the proof afterwards that nothing got past it. `clean` is the last
guard of a finished document: what got past is masked there, and the document stays valid.

A secret that could as well be a word is looked for in texts that others wrote, such as logs, and not in sentences of
the doctor: `the token expired` would tell by its mask that `expired` is a password.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any, Final, TypeVar

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets.document_texts import Form, change_texts
from symphony_doctor.formats.secrets.find import SecretKind
from symphony_doctor.formats.secrets.harmless import Unlisted
from symphony_doctor.formats.secrets.scan import in_url, unquoted
from symphony_doctor.model.texts import texts_in, with_texts
from symphony_doctor.secrets.leaks import Leak, Needle, mask, needles, search

T = TypeVar("T")

__all__ = ["Leak", "Secrets"]

_KEY_LENGTH: Final = 16
_DIGEST_LENGTH: Final = 4
_PASSES: Final = 4
_MAX_NAMES: Final = 100
"""Names that look like an assignment and are shown: nobody has more by chance, and the others are masked."""
_APART: Final = 0xF0000
"""The first character for private use that stands for such a name while a text is searched."""
_PLAIN_NAME: Final = lazy_pattern(r"[A-Za-z0-9._~+/:=@$-]{3,255}")
_ENDS: Final = r"""(?=[.:]?(?:[\s"'<>,;()\[\]{}\\]|$)|\.[*>])"""
_PLACE: Final = lazy_pattern(r"/?[A-Za-z]{0,24}\d{0,5}[a-z]?(?:[-_./:][A-Za-z]{0,24}\d{0,5}[a-z]?){0,16}")
_ESCAPED: Final = lazy_pattern(r"""(?<![^\s"'<>])[^\s"'<>%]*%[^\s"'<>]*""")


class Secrets:
    """The secrets of one run.

    `key` is at least 16 random bytes, made anew for each run: with it gone nobody can test a guess at a short
    password against a fingerprint. Fingerprints are equal for equal secrets within the run, so that nodes can
    be compared, and only there.
    """

    __slots__ = ("_fingerprints", "_key", "_names", "_needles", "_places", "_suspected", "_unlisted")

    def __init__(self, key: bytes) -> None:
        if len(key) < _KEY_LENGTH:
            raise ValueError(f"the key of a run has at least {_KEY_LENGTH} bytes")
        self._key = key[: hashlib.blake2b.MAX_KEY_SIZE]
        self._fingerprints: dict[str, str] = {}
        self._needles: dict[bytes, Needle] = {}
        self._unlisted: set[str] = set()
        self._suspected: set[str] = set()
        self._names: dict[str, re.Pattern[str]] = {}
        self._places: set[str] = set()

    def __repr__(self) -> str:
        return f"<Secrets: {len(self._fingerprints)}>"

    def __reduce__(self) -> str:
        raise TypeError("the secrets of a run stay in its process")

    def fingerprint(self, secret: str) -> str:
        """Register a secret, and give what is displayed in its place: `secret:3f9a12c4`.

        An `Unlisted` value gets such a fingerprint as well, and no document is searched for it.
        """
        if not secret:
            # That a password is empty is no secret, and worth knowing.
            return "secret:empty"
        if isinstance(secret, Unlisted):
            mark = self._mark(secret)
            self._unlisted.add(mark)
            return mark
        self._suspected.discard(secret)
        return self._register(secret)

    def _suspect(self, secret: str) -> str:
        """Register what only looks like a secret, by the words before it."""
        if secret and secret not in self._fingerprints:
            self._suspected.add(secret)
        return self._register(secret)

    def _register(self, secret: str) -> str:
        known = self._fingerprints.get(secret)
        if known is None:
            known = self._fingerprints[secret] = self._mark(secret)
            for needle in needles(secret, known, ordinary=True if secret in self._places else None):
                self._needles.setdefault(needle.pattern, needle)
        return known

    def _mark(self, text: str) -> str:
        raw = text.encode("utf-8", "surrogatepass")
        return f"secret:{hashlib.blake2b(raw, key=self._key, digest_size=_DIGEST_LENGTH).hexdigest()}"

    def is_in(self, text: str) -> bool:
        """Tell whether a text contains a secret that was read, also one that could as well be a word."""
        read = [re.escape(each) for each in tuple(self._fingerprints) if each not in self._suspected and each in text]
        return bool(read) and re.search(rf"(?<!\w)(?:{'|'.join(read)})(?!\w)", text) is not None

    def note_names(self, names: Iterable[str]) -> None:
        """Tell how the cluster calls its streams, buckets and accounts: `token=orders` is shown where it is a name.

        A name that holds a secret which was read elsewhere is masked all the same.
        """
        for name in names:
            if ("=" not in name and ":" not in name) or name in self._names or "://" in name:
                continue
            if len(self._names) >= _MAX_NAMES:
                return
            if not _PLAIN_NAME.fullmatch(name):
                continue
            spans = secret_values.find(name)
            values = [name[span.start : span.end] for span in spans if span.kind is SecretKind.PASSWORD]
            if spans and len(values) == len(spans) and not any(map(self._was_read, values)):
                self._names[name] = re.compile(re.escape(name) + _ENDS)

    def _was_read(self, secret: str) -> bool:
        return secret in self._fingerprints and secret not in self._suspected

    def note_places(self, names: Iterable[str]) -> None:
        """Tell names of hosts, servers, users and directories: a secret that is the same counts as a word."""
        for name in names:
            if not name or name in self._places or not _PLACE.fullmatch(name):
                continue
            self._places.add(name)
            known = self._fingerprints.get(name)
            if known is not None:
                # one by one: another thread may register a secret meanwhile
                for key in [key for key, each in tuple(self._needles.items()) if each.fingerprint == known]:
                    del self._needles[key]
                self._needles.update((each.pattern, each) for each in needles(name, known, ordinary=True))

    def redact(self, text: str) -> str:
        """Mask every secret in a text by its fingerprint; public keys, operator and account JWTs stay.

        Masks what `secret_values.find` knows by itself, and of what was registered all that `leaks` would find.
        Text that was redacted comes back unchanged.
        """
        masked = self._apart(text)
        # A mask can bring forth another assignment in text such as `password:token==`.
        for _ in range(_PASSES):
            # what is known goes first: a part of a secret gets the fingerprint of the whole
            before = masked
            masked = secret_values.mask(self._mask_known(masked), self._suspect)
            if "%" in masked:
                masked = self._mask_in_urls(masked)
            if masked == before:
                break
        return self._tasks(masked)

    def redact_json(self, text: str) -> str:
        """Do as `redact` with JSON, and return JSON; what is none is a text like others."""
        masked = self.redact(text)
        if masked == text or not _is_json(text) or _is_json(masked):
            return masked
        # a mask took the place of a number, or of half an escape
        return json.dumps(self._redact_value(json.loads(text)), separators=(",", ":"))

    def _redact_value(self, value: Any, name: str = "") -> Any:  # noqa: ANN401 - whatever JSON holds
        if isinstance(value, dict):
            return {self.redact(key): self._redact_value(each, key) for key, each in value.items()}
        if isinstance(value, list):
            return [self._redact_value(each, name) for each in value]
        if value is None or isinstance(value, bool):
            return value
        # with the name that it stands under, as in the text
        said = f"{json.dumps(name)}:"
        plain = value if isinstance(value, str) else json.dumps(value)
        if self.redact(said + json.dumps(value)) == said + json.dumps(value):
            return value
        masked = self.redact(plain)
        return self.fingerprint(plain) if masked == plain else masked

    def _apart(self, text: str) -> str:
        """Put one character in the place of each name that only looks like an assignment."""
        for number, (name, pattern) in enumerate(tuple(self._names.items())):
            if name in text:
                text = pattern.sub(chr(_APART + number), text)
        return text

    def _tasks(self, text: str) -> str:
        shown = {_APART + number: name for number, name in enumerate(self._names)}
        return text.translate(shown) if shown else text

    def clean(self, document: str, form: Form = Form.PLAIN) -> tuple[str, int]:
        """Mask in a finished document what is a secret wherever it stands; return it with the number of places.

        What `leaks` without words still finds afterwards is what makes the document one, such as `": "`: no text in it.
        """
        if not self.leaks(document, words=False):
            return document, 0
        return self._cleaned(lambda change: change_texts(document, form, change))

    def clean_value(self, value: T) -> tuple[T, int]:
        """Do as `clean` with every text in a value, before lines are broken and columns cut."""
        if not self.leaks("\n".join(texts_in(value)), words=False):
            return value, 0
        return self._cleaned(lambda change: with_texts(value, change))

    def _cleaned(self, changed: Callable[[Callable[[str], str]], T]) -> tuple[T, int]:
        count = 0

        @cache
        def shown(text: str) -> str:
            masked = self._apart(text)
            for _ in range(_PASSES):
                before = masked
                masked = self._mask_known(masked, words=False)
                if masked == before:
                    break
            return self._tasks(masked)

        def change(text: str) -> str:
            nonlocal count
            masked = shown(text)
            count += masked != text
            return masked

        return changed(change), count

    def _mask_known(self, text: str, *, words: bool = True) -> str:
        raw = text.encode("utf-8", "surrogatepass")
        # as it is now: another thread may register what it reads
        masked = mask(raw, self._wanted(words=words))
        return text if masked == raw else masked.decode("utf-8", "surrogatepass")

    def _mask_in_urls(self, text: str) -> str:
        # all at once: a log may hold a hundred thousand, and hardly ever a secret in one
        plain = "\n".join(map(unquoted, dict.fromkeys(_ESCAPED.findall(text))))
        if not self._leaks_in(plain) and not any(in_url("", plain)):
            return text
        return _ESCAPED.sub(self._unless_in_url, text)

    def _leaks_in(self, plain: str) -> tuple[Leak, ...]:
        return self.leaks(f"{plain} {plain.replace('+', ' ')}" if "+" in plain else plain)

    def _unless_in_url(self, match: re.Match[str]) -> str:
        """Return a word with URL encoding, or the fingerprint of the secret in it, however often it was encoded."""
        word = match[0]
        plain = unquoted(word)
        if plain != word:
            for leak in self._leaks_in(plain):
                return leak.fingerprint
            for _, secret in in_url(word, plain):
                return self.fingerprint(secret)
        return word

    def kind_of(self, fingerprint: str) -> str | None:
        """Return the kind of the value that a fingerprint stands for; ``None`` where it is of another run."""
        if fingerprint in self._unlisted:
            return "value that is not known to be harmless"
        return next((each.kind for each in self._needles.values() if each.fingerprint == fingerprint), None)

    def _wanted(self, *, words: bool) -> tuple[Needle, ...]:
        every = tuple(self._needles.values())
        return every if words else tuple(each for each in every if not each.ordinary)

    def leaks(self, document: bytes | str, *, words: bool = True) -> tuple[Leak, ...]:
        """Search a document for every secret registered so far; () is the proof that it can be written.

        Also base64 at any offset, base64url, URL encoding, hexadecimal, JSON, HTML and XML escapes, and long
        pieces of a secret. A secret that could be an ordinary word, as most short ones could, is looked for
        only where a password would stand: see `leaks.is_ordinary`; without ``words`` it is not looked for.
        """
        if self._names:
            text = document.decode("utf-8", "surrogateescape") if isinstance(document, bytes) else document
            document = self._apart(text).encode("utf-8", "surrogatepass")
        raw = document if isinstance(document, bytes) else document.encode("utf-8", "surrogatepass")
        return search(raw, self._wanted(words=words))


def _is_json(text: str) -> bool:
    try:
        json.loads(text)
    except (ValueError, RecursionError):
        return False
    return True
