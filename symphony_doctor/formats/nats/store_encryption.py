"""The files of an encrypted store.

Each stream, block and consumer has a key file: a nonce and a random seed, sealed with a key that derives from
``jetstream.key``, the account and a context. Source: nats-server filestore.go (genEncryptionKeys), 2.10 to 2.15.
"""

from __future__ import annotations

import hmac
import struct
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from nacl.exceptions import CryptoError
from nacl.secret import Aead

_AES_NONCE_BYTES: Final = 16
_SEALED_SEED_BYTES: Final = 48
_CHACHA_CONSTANT: Final = b"expand 32-byte k"
_EIGHT_WORDS: Final = struct.Struct("<8I")


class DecryptionError(ValueError):
    """The key is wrong, or the file is damaged."""


class FileKey:
    """The key of one stream, block or consumer. The length of its nonce shows the cipher."""

    def __init__(self, key_file: bytes, store_keys: Iterable[str], account: str, context: str) -> None:
        """Open a key file with one of the ``store_keys``. Raises ``DecryptionError``.

        The ``context`` is ``STREAM``, ``STREAM:BLOCK`` or ``STREAM.CONSUMER``.
        """
        self._nonce = key_file[:-_SEALED_SEED_BYTES]
        self._is_aes = len(self._nonce) == _AES_NONCE_BYTES
        for store_key in store_keys:
            outer_key = hmac.digest(store_key.encode(), (account + context).encode(), "sha256")
            with suppress(DecryptionError):
                self._seed = self._unseal(outer_key, key_file)
                return
        raise DecryptionError

    def unseal(self, content: bytes) -> bytes:
        """Decrypt a configuration, an index or the state of a consumer. Raises ``DecryptionError``."""
        return self._unseal(self._seed, content)

    def decrypt_block(self, content: bytes) -> bytes:
        """Decrypt a message block, which has no authentication."""
        if self._is_aes:
            return Cipher(algorithms.AES(self._seed), modes.CTR(self._nonce)).decryptor().update(content)
        return _chacha(_xchacha_subkey(self._seed, self._nonce[:16]), bytes(8) + self._nonce[16:], content)

    def _unseal(self, key: bytes, content: bytes) -> bytes:
        try:
            if self._is_aes:
                return AESGCM(key).decrypt(content[:_AES_NONCE_BYTES], content[_AES_NONCE_BYTES:], None)
            return Aead(key).decrypt(content)
        except (InvalidTag, CryptoError, ValueError):
            raise DecryptionError from None


def _chacha(key: bytes, counter_and_nonce: bytes, content: bytes) -> bytes:
    return Cipher(algorithms.ChaCha20(key, counter_and_nonce), None).decryptor().update(content)


def _xchacha_subkey(key: bytes, nonce: bytes) -> bytes:
    """Return HChaCha20, which neither library offers: the first and last row of a ChaCha20 block, minus their input."""
    block = _chacha(key, nonce, bytes(64))
    outputs = _EIGHT_WORDS.unpack(block[:16] + block[48:])
    inputs = _EIGHT_WORDS.unpack(_CHACHA_CONSTANT + nonce)
    return _EIGHT_WORDS.pack(*((output - word) % 2**32 for output, word in zip(outputs, inputs, strict=True)))
