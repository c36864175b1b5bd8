"""Verifies Ed25519 signatures from standard input, and writes one byte for each: 1 if it is valid, else 0.

``signatures`` runs this file by itself: ``python -I -S FILE DIRECTORY``, where the directory contains PyNaCl. Each
input is a length of 4 bytes, then so many bytes: the public key, the signature and the message.
"""

import os
import sys

_KEY = 32


def main() -> None:
    """Verify until the input ends."""
    from nacl.bindings import crypto_sign_open  # noqa: PLC0415 - its directory is not on the path before
    from nacl.exceptions import CryptoError  # noqa: PLC0415

    read = sys.stdin.buffer.read
    while data := read(int.from_bytes(read(4), "little")):
        try:
            crypto_sign_open(data[_KEY:], data[:_KEY])
        except CryptoError:
            os.write(1, b"\0")
        else:
            os.write(1, b"\1")


if __name__ == "__main__":
    # behind the process that reads ahead: the doctor waits for that one, and never for this one
    os.nice(15)
    sys.path.append(sys.argv[1])
    main()
