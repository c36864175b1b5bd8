"""Two protections of all output: secrets are masked by their format, and those that were read are searched for.

``Secrets`` lives as long as one run. It knows every secret that was read, by a fingerprint that means nothing
without the run's key. ``redact`` masks a text, and ``leaks`` proves afterwards that no secret is left. ``clean`` is
the last protection of a finished document: it masks what is left, and keeps the document valid.

A secret that could be an ordinary word is searched in texts that others wrote, such as logs, and not in sentences of
the doctor: a mask in "the token expired" would reveal that ``expired`` is a password.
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
from symphony_doctor.formats.secrets.leaks import Leak, Needle, mask, needles, search
from symphony_doctor.formats.secrets.scan import in_url, unquoted
from symphony_doctor.model.texts import texts_in, with_texts

T = TypeVar("T")

__all__ = ["Leak", "Secrets"]

_MIN_KEY_BYTES: Final = 16
_DIGEST_BYTES: Final = 4
_MAX_PASSES: Final = 4
_MAX_NAMES: Final = 100
"""How many names that look like an assignment are shown. Nobody has more by chance, and the others are masked."""
_FIRST_PLACEHOLDER: Final = 0xF0000
"""The first of the private-use characters that stand for such names while a text is searched."""
_PLAIN_NAME: Final = lazy_pattern(r"[A-Za-z0-9._~+/:=@$-]{3,255}")
_END_OF_NAME: Final = r"""(?=[.:]?(?:[\s"'<>,;()\[\]{}\\]|$)|\.[*>])"""
_PLACE: Final = lazy_pattern(r"/?[A-Za-z]{0,24}\d{0,5}[a-z]?(?:[-_./:][A-Za-z]{0,24}\d{0,5}[a-z]?){0,16}")
_URL_ENCODED_WORD: Final = lazy_pattern(r"""(?<![^\s"'<>])[^\s"'<>%]*%[^\s"'<>]*""")


class Secrets:
    """The secrets that one run has read, and the means to mask them in its output.

    ``key`` is at least 16 random bytes, new for each run. Once it is gone, nobody can test a guess at a short
    password against a fingerprint. Within the run, equal secrets have equal fingerprints, so that nodes can be
    compared.
    """

    __slots__ = ("_fingerprints", "_key", "_names", "_needles", "_places", "_suspected", "_unlisted")

    def __init__(self, key: bytes) -> None:
        if len(key) < _MIN_KEY_BYTES:
            raise ValueError(f"the key of a run has at least {_MIN_KEY_BYTES} bytes")
        self._key = key[: hashlib.blake2b.MAX_KEY_SIZE]
        self._fingerprints: dict[str, str] = {}  # by secret
        self._needles: dict[bytes, Needle] = {}  # by pattern
        self._unlisted: set[str] = set()  # fingerprints of values that are only not known to be harmless
        self._suspected: set[str] = set()  # texts that only look like secrets, by the words before them
        self._names: dict[str, re.Pattern[str]] = {}  # names of streams and accounts that must not be masked
        self._places: set[str] = set()  # names of hosts, servers, users and directories

    def __repr__(self) -> str:
        return f"<Secrets: {len(self._fingerprints)}>"

    def __reduce__(self) -> str:
        raise TypeError("the secrets of a run stay in its process")

    def fingerprint(self, secret: str) -> str:
        """Register a secret, and return the text that is shown in its place, such as ``secret:3f9a12c4``.

        An ``Unlisted`` value is only not known to be harmless. It gets a fingerprint too, but outputs are not searched
        for it.
        """
        if not secret:
            # That a password is empty is not a secret, and is worth knowing.
            return "secret:empty"
        if isinstance(secret, Unlisted):
            fingerprint = self._keyed_digest(secret)
            self._unlisted.add(fingerprint)
            return fingerprint
        self._suspected.discard(secret)  # from here on it is certain
        return self._register(secret)

    def _register_suspected(self, secret: str) -> str:
        """Register a text that only looks like a secret by the words before it, and return its fingerprint."""
        if secret and secret not in self._fingerprints:
            self._suspected.add(secret)
        return self._register(secret)

    def _register(self, secret: str) -> str:
        """Return the fingerprint of a secret. Add the spellings of a new secret to those that are searched for."""
        fingerprint = self._fingerprints.get(secret)
        if fingerprint is not None:
            return fingerprint
        fingerprint = self._keyed_digest(secret)
        self._fingerprints[secret] = fingerprint
        # a secret that equals the name of a host or a user counts as an ordinary word
        ordinary = True if secret in self._places else None
        for needle in needles(secret, fingerprint, ordinary=ordinary):
            self._needles.setdefault(needle.pattern, needle)
        return fingerprint

    def _keyed_digest(self, text: str) -> str:
        raw = text.encode("utf-8", "surrogatepass")
        return f"secret:{hashlib.blake2b(raw, key=self._key, digest_size=_DIGEST_BYTES).hexdigest()}"

    def is_in(self, text: str) -> bool:
        """Tell whether a text has a secret that was read as a whole word, even one that could be an ordinary word."""
        contained = [secret for secret in tuple(self._fingerprints) if secret not in self._suspected and secret in text]
        if not contained:
            return False
        any_secret = "|".join(map(re.escape, contained))
        return re.search(rf"(?<!\w)(?:{any_secret})(?!\w)", text) is not None

    def note_names(self, names: Iterable[str]) -> None:
        """Exempt those names of streams, buckets and accounts from masking that only look like an assigned password.

        A stream can be named ``token=orders``. A name with a secret that was read elsewhere is masked all the same.
        """
        for name in names:
            looks_like_assignment = ("=" in name or ":" in name) and "://" not in name
            if not looks_like_assignment or name in self._names:
                continue
            if len(self._names) >= _MAX_NAMES:
                return
            if _PLAIN_NAME.fullmatch(name) and self._only_looks_secret(name):
                self._names[name] = re.compile(re.escape(name) + _END_OF_NAME)

    def _only_looks_secret(self, name: str) -> bool:
        """Tell whether a name would be masked, but only for supposed passwords that were read nowhere else."""
        spans = secret_values.find(name)
        if not spans or any(span.kind is not SecretKind.PASSWORD for span in spans):
            return False
        return not any(self._was_read(name[span.start : span.end]) for span in spans)

    def _was_read(self, secret: str) -> bool:
        return secret in self._fingerprints and secret not in self._suspected

    def note_places(self, names: Iterable[str]) -> None:
        """Register names of hosts, servers, users and directories. A secret that equals one counts as an ordinary word.

        Such a secret is then masked only where a password would stand, so that the name stays readable elsewhere.
        """
        for name in names:
            if not name or name in self._places or not _PLACE.fullmatch(name):
                continue
            self._places.add(name)
            fingerprint = self._fingerprints.get(name)
            if fingerprint is not None:
                self._treat_as_ordinary(name, fingerprint)

    def _treat_as_ordinary(self, secret: str, fingerprint: str) -> None:
        """Replace the search patterns of a registered secret by those for an ordinary word."""
        # in place, and from a snapshot: another thread may register a secret meanwhile
        old_patterns = [
            pattern for pattern, needle in tuple(self._needles.items()) if needle.fingerprint == fingerprint
        ]
        for pattern in old_patterns:
            del self._needles[pattern]
        self._needles.update((needle.pattern, needle) for needle in needles(secret, fingerprint, ordinary=True))

    def redact(self, text: str) -> str:
        """Replace every secret in a text by its fingerprint. Public keys, and operator and account JWTs, stay.

        That covers the registered secrets in all spellings, and any text that has the format or the place of a secret.
        A text that was redacted comes back unchanged.
        """
        # known names that only look like an assigned password get a placeholder until the end, so that they stay
        masked = self._hide_names(text)
        # A mask can uncover another assignment, in text such as `password:token==`. So repeat until nothing changes.
        for _ in range(_MAX_PASSES):
            before = masked
            # registered secrets come first, so that a part of a secret gets the fingerprint of the whole
            masked = self._mask_registered(masked)
            # then mask what only looks like a secret, and remember it for later texts
            masked = secret_values.mask(masked, self._register_suspected)
            # percent-encoding in a URL can hide a secret from both steps
            if "%" in masked:
                masked = self._mask_in_urls(masked)
            if masked == before:
                break
        return self._restore_names(masked)

    def redact_json(self, text: str) -> str:
        """Mask the secrets in a text as ``redact`` does. If the text is valid JSON, the result is valid JSON too."""
        masked = self.redact(text)
        has_broken_json = masked != text and _is_json(text) and not _is_json(masked)
        if not has_broken_json:
            return masked
        # a mask took the place of a number, or of half an escape, so mask the values one by one
        return json.dumps(self._redact_value(json.loads(text)), separators=(",", ":"))

    def _redact_value(self, value: Any, key: str = "") -> Any:  # noqa: ANN401 - any JSON value
        """Return a parsed JSON value with its secrets masked, at any depth. ``key`` is the key that has the value."""
        if isinstance(value, dict):
            return {self.redact(item_key): self._redact_value(item, item_key) for item_key, item in value.items()}
        if isinstance(value, list):
            return [self._redact_value(item, key) for item in value]
        if value is None or isinstance(value, bool):
            return value
        # a value can be a secret only because of its key, as in "password":1234, so test both together
        key_and_value = f"{json.dumps(key)}:{json.dumps(value)}"
        if self.redact(key_and_value) == key_and_value:
            return value
        text = value if isinstance(value, str) else json.dumps(value)
        masked = self.redact(text)
        is_secret_by_key = masked == text
        return self.fingerprint(text) if is_secret_by_key else masked

    def _hide_names(self, text: str) -> str:
        """Replace each name that only looks like an assigned password by a placeholder, so that it is not masked."""
        for number, (name, pattern) in enumerate(tuple(self._names.items())):
            if name in text:
                text = pattern.sub(chr(_FIRST_PLACEHOLDER + number), text)
        return text

    def _restore_names(self, text: str) -> str:
        """Put the names back that ``_hide_names`` has replaced."""
        names_by_placeholder = {_FIRST_PLACEHOLDER + number: name for number, name in enumerate(self._names)}
        return text.translate(names_by_placeholder) if names_by_placeholder else text

    def clean(self, document: str, form: Form = Form.PLAIN) -> tuple[str, int]:
        """Mask the registered secrets in a finished document. Return it, and the number of texts that were changed.

        Secrets that could be ordinary words stay. Only the texts within the document change, so that it stays valid. A
        secret that matches the syntax of the document, such as ``": "``, can therefore still be found afterwards.
        """
        if not self.leaks(document, words=False):
            return document, 0
        return self._mask_each_text(lambda change: change_texts(document, form, change))

    def clean_value(self, value: T) -> tuple[T, int]:
        """Mask every text in a value as ``clean`` does, before a renderer breaks its lines and cuts its columns."""
        if not self.leaks("\n".join(texts_in(value)), words=False):
            return value, 0
        return self._mask_each_text(lambda change: with_texts(value, change))

    def _mask_each_text(self, map_texts: Callable[[Callable[[str], str]], T]) -> tuple[T, int]:
        """Return a document or a value with its secrets masked, and the number of texts that were changed.

        ``map_texts`` applies the function that it gets to each text of the document or value, and returns the result.

        Only registered secrets are masked, and of these only those that cannot be ordinary words.
        """
        changed_count = 0
        mask_with_cache = cache(self._mask_distinctive)

        def mask_and_count(text: str) -> str:
            nonlocal changed_count
            masked = mask_with_cache(text)
            if masked != text:
                changed_count += 1
            return masked

        result = map_texts(mask_and_count)
        return result, changed_count

    def _mask_distinctive(self, text: str) -> str:
        """Mask the registered secrets in a text, except those that could be ordinary words, until none is left."""
        masked = self._hide_names(text)
        for _ in range(_MAX_PASSES):
            before = masked
            masked = self._mask_registered(masked, words=False)
            if masked == before:
                break
        return self._restore_names(masked)

    def _mask_registered(self, text: str, *, words: bool = True) -> str:
        """Mask the registered secrets in a text; without ``words``, not those that could be ordinary words."""
        raw = text.encode("utf-8", "surrogatepass")
        masked = mask(raw, self._current_needles(words=words))
        return text if masked == raw else masked.decode("utf-8", "surrogatepass")

    def _mask_in_urls(self, text: str) -> str:
        """Replace each URL-encoded word that contains a secret by the fingerprint of that secret."""
        # test all words at once first: a log may have a hundred thousand, and hardly ever a secret in one
        encoded_words = dict.fromkeys(_URL_ENCODED_WORD.findall(text))
        decoded_words = "\n".join(map(unquoted, encoded_words))
        if not self._leaks_in_decoded(decoded_words) and not any(in_url("", decoded_words)):
            return text
        return _URL_ENCODED_WORD.sub(self._mask_encoded_word, text)

    def _leaks_in_decoded(self, decoded: str) -> tuple[Leak, ...]:
        """Search a decoded URL for secrets. A plus sign can stand for itself or for a space."""
        if "+" in decoded:
            decoded = f"{decoded} {decoded.replace('+', ' ')}"
        return self.leaks(decoded)

    def _mask_encoded_word(self, match: re.Match[str]) -> str:
        """Return the fingerprint of the first secret in a URL-encoded word, however often encoded; else the word."""
        word = match[0]
        decoded = unquoted(word)
        if decoded == word:
            return word
        if leaks := self._leaks_in_decoded(decoded):
            return leaks[0].fingerprint
        for _, secret in in_url(word, decoded):
            return self.fingerprint(secret)
        return word

    def kind_of(self, fingerprint: str) -> str | None:
        """Return the kind of the value that a fingerprint stands for; ``None`` where it is of another run."""
        if fingerprint in self._unlisted:
            return "value that is not known to be harmless"
        return next((needle.kind for needle in self._needles.values() if needle.fingerprint == fingerprint), None)

    def _current_needles(self, *, words: bool) -> tuple[Needle, ...]:
        """Return a snapshot of the search patterns, because another thread may register a secret meanwhile."""
        all_needles = tuple(self._needles.values())
        return all_needles if words else tuple(needle for needle in all_needles if not needle.ordinary)

    def leaks(self, document: bytes | str, *, words: bool = True) -> tuple[Leak, ...]:
        """Search a document for every secret registered so far. An empty result proves that it is safe to write.

        The search covers base64 at any offset, base64url, URL encoding, hexadecimal, the escapes of JSON, HTML and
        XML, and long pieces of a secret. A secret that could be an ordinary word, as most short ones could, is
        searched only where a password would stand. Without ``words``, it is not searched at all.
        """
        if self._names:
            text = document.decode("utf-8", "surrogateescape") if isinstance(document, bytes) else document
            document = self._hide_names(text).encode("utf-8", "surrogatepass")
        raw = document if isinstance(document, bytes) else document.encode("utf-8", "surrogatepass")
        return search(raw, self._current_needles(words=words))


def _is_json(text: str) -> bool:
    try:
        json.loads(text)
    except (ValueError, RecursionError):
        return False
    return True
