"""Texts in a form that every JSON reader accepts."""

from __future__ import annotations


def writable(text: str) -> str:
    """Return a text that every JSON reader accepts. A lone surrogate, as in a file name, becomes an escape."""
    return text.encode("utf-8", "backslashreplace").decode("utf-8")


def writable_all(texts: tuple[str, ...]) -> list[str]:
    """Return each text as any JSON reader takes it."""
    return [writable(text) for text in texts]


def writable_or_none(text: str | None) -> str | None:
    """Return a text as any JSON reader takes it, if there is one."""
    return None if text is None else writable(text)
