"""The account JWTs that a resolver keeps in its directory."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.nats.jwt import JwtError, issue_time
from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem
from symphony_doctor.sources.files.partial_read import CurrentRead, PartialRead, why_partly_read
from symphony_doctor.sources.node.store import REREAD_AFTER_SECONDS
from symphony_doctor.sources.node.tokens import TokenReader

SMALL_LIMIT: Final = 1024 * 1024
"""Bytes of a JWT; nats-server refuses larger ones."""

_DELETED_SUFFIX: Final = ".jwt.deleted"


class ResolverDirectory(PartialRead):
    """A reader of a resolver's directory. It lists the accounts, and then reads each JWT.

    A broken or missing file is read a second time, because it is briefly empty or short while a server overwrites it. A
    file that is still missing then is omitted.
    """

    def __init__(self, directory: Path, read_token: TokenReader, files: FileSystem) -> None:
        """Store the arguments, without reading anything."""
        super().__init__(files)
        self.directory = directory
        self._read_token = read_token
        self._names: Evidence[tuple[str, ...]] | None = None
        self._files_by_name: dict[str, AccountFile | None] = {}
        self._hung_names: set[str] = set()
        self.deleted: tuple[Token, ...] = ()

    def found(self, over: Missing | None = None, seconds: float = 0.0) -> Evidence[tuple[AccountFile, ...]]:
        """Return the JWT files of all listed accounts, or the reason why the directory was not listed.

        If reading ended early, ``over`` is the reason and ``seconds`` is the time that it had. A file that was not read
        by then is included, with a flaw in place of its token.
        """
        names = self._names
        is_listing_pending = isinstance(names, Missing) and not self.is_complete
        if names is None or is_listing_pending:
            return over or Missing.of(Reason.READ_TIMED_OUT, str(self.directory))
        if isinstance(names, Missing):
            return names

        # this omits the broken files that still await their second read, because a server may have been writing them
        files_by_name = self._settled_files()
        unread_count = sum(_is_pending(name, files_by_name) for name in names.value)
        if not unread_count:
            files = _existing_files(files_by_name[name] for name in names.value)
            return Seen(self._read_token.once(files), str(self.directory), _why_unread(files))

        total = len(names.value)
        read_count = total - unread_count
        failure = None if self.is_complete else over
        lacking = why_partly_read(f"{read_count:,} of {total:,} account JWTs", read_count, total, failure, seconds)
        return Seen(_with_placeholders(names.value, files_by_name, lacking), str(self.directory), lacking)

    def _settled_files(self) -> dict[str, AccountFile | None]:
        """Return a copy of the files that were read so far, by name.

        A broken or missing file may be in the middle of a write, so it is read a second time at the end. Until reading
        is complete, such a file is omitted.
        """
        files_by_name = self._files_by_name.copy()
        if self.is_complete:
            return files_by_name
        return {name: file for name, file in files_by_name.items() if not _needs_second_read(file)}

    def is_link_or_mount_point(self) -> bool:
        """Tell whether the directory is itself a symbolic link or a mount point."""
        if not isinstance(self._names, Seen):
            return False
        real_path = self.files.resolve(self.directory)
        if real_path != self.files.resolve(self.directory.parent) / self.directory.name:
            return True
        disk = self.files.disk(self.directory)
        return disk is not None and disk.mount == str(real_path)

    def _read(self, mine: CurrentRead) -> None:
        """List the directory unless that is done, and read the JWTs that are still unread and have not blocked a read.

        Then read the broken files a second time, because a server may have been writing them. ``mine`` records which
        files this thread is reading and since when, so that a read that hangs can be detected.
        """
        if not isinstance(self._names, Seen):
            # the listing is never skipped as hung, because nothing can be read without it
            listing = self.files.list_directory(self.directory, MAX_ENTRIES)
            if isinstance(listing, Missing):
                self._names = listing
                return
            jwt_names = tuple(name for name in listing.value if name.endswith(".jwt"))
            self._names = replace(listing, value=jwt_names)
            # the resolver keeps the JWTs of deleted accounts in the same directory
            self.deleted = self._read_deleted(listing.value)
        pending_names = [
            name
            for name in self._names.value
            if name not in self._hung_names and _is_pending(name, self._files_by_name)
        ]
        for name, content in self._read_contents(mine, pending_names):
            self._files_by_name[name] = self._account_file(name, content)
        self._reread_broken(mine)

    def _reread_broken(self, reading: CurrentRead) -> None:
        """Read the broken and the missing files again after a pause, because a server may have been writing them."""
        first_results = {name: file for name, file in self._files_by_name.items() if _needs_second_read(file)}
        if not first_results:
            return
        time.sleep(REREAD_AFTER_SECONDS)
        for name, content in self._read_contents(reading, [*first_results]):
            second_result = self._account_file(name, content)
            self._files_by_name[name] = self._unless_changing(first_results[name], second_result)

    def _read_deleted(self, listing: Iterable[str]) -> tuple[Token, ...]:
        """Return a token for each account that the resolver has deleted.

        The name of the file has the account, and the deletion covers its JWTs up to the file's time of issue. The file
        is the account's last JWT, or from nats-server 2.15.4 on the operator's request (dirstore.go, deleteWithProof).
        """
        deleted_names = [name for name in listing if name.endswith(_DELETED_SUFFIX)]
        tokens = []
        contents = self.files.read_files(self.directory, deleted_names, SMALL_LIMIT)
        for name, content in zip(deleted_names, contents, strict=True):
            if not isinstance(content, Seen):
                continue
            account = name.removesuffix(_DELETED_SUFFIX)
            token = self._read_token(content.value)
            if isinstance(token, Token) and token.subject == account:
                tokens.append(token)
            else:
                with suppress(JwtError):
                    tokens.append(_deletion(account, issue_time(content.value)))
        return tuple(tokens)

    def _read_contents(self, reading: CurrentRead, names: Sequence[str]) -> Iterator[tuple[str, Evidence[bytes]]]:
        """Yield the name and the content of each file. ``reading`` shows which file is awaited, in case it hangs."""
        contents = iter(self.files.read_files(self.directory, names, SMALL_LIMIT))
        for name in names:
            self.files.give_way()
            self._check(reading)
            reading.item = (name,)
            reading.since = time.monotonic()
            content = next(contents)
            reading.since = None
            yield name, content

    def _leave_out(self, item: tuple[str, ...]) -> None:
        self._hung_names.update(item)

    def _account_file(self, name: str, content: Evidence[bytes]) -> AccountFile | None:
        """Decode the content of a JWT file; ``None`` if the file does not exist."""
        if isinstance(content, Seen):
            return AccountFile(name, len(content.value), self._read_token(content.value))
        return None if content.is_absence else AccountFile(name, 0, Flaw(content.state.value, content.why))

    def _unless_changing(self, first: AccountFile | None, second: AccountFile | None) -> AccountFile | None:
        """Return the result of the second read. A file with a different flaw than before is marked as changing."""
        if second is None or not isinstance(second.token, Flaw) or second == first:
            return second
        why = f"{self.directory / second.name} changed while it was read"
        return replace(second, token=Flaw(EvidenceState.CONTRADICTORY.value, why))


def _deletion(account: str, deleted_at: int) -> Token:
    return Token(
        kind="deletion",
        subject=account,
        issuer="",
        name="",
        issued_at=deleted_at,
        expires_at=None,
        not_before=None,
        token_id="",
        signing_keys=(),
        strict_signing=False,
        system_account=None,
        grants_jetstream=None,
        signature_valid=False,
        digest="",
    )


def _why_unread(files: tuple[AccountFile, ...]) -> Missing | None:
    """Return the reason why some files could not be read; ``None`` if all were read."""
    flaws = [file.token for file in files if file.is_unread and isinstance(file.token, Flaw)]
    if not flaws:
        return None
    why = f"{len(flaws):,} of {len(files):,} account JWTs could not be read: {flaws[0].detail}"
    return Missing(EvidenceState(flaws[0].reason), why)


def _existing_files(files: Iterable[AccountFile | None]) -> tuple[AccountFile, ...]:
    return tuple(file for file in files if file is not None)


def _with_placeholders(
    names: Iterable[str], files_by_name: Mapping[str, AccountFile | None], reason: Missing
) -> tuple[AccountFile, ...]:
    """Return the named files that exist. A file that was not read yet has the ``reason`` in place of its token."""
    unread_flaw = Flaw(reason.state.value, "")
    return _existing_files(
        AccountFile(name, 0, unread_flaw) if _is_pending(name, files_by_name) else files_by_name[name] for name in names
    )


def _is_pending(name: str, files_by_name: Mapping[str, AccountFile | None]) -> bool:
    """Tell whether a file was not read yet, or not in time."""
    return name not in files_by_name or _has_timed_out(files_by_name[name])


def _needs_second_read(file: AccountFile | None) -> bool:
    """Tell whether a file was missing (``None``), or was read and has no valid JWT."""
    return file is None or (isinstance(file.token, Flaw) and not file.is_unread)


def _has_timed_out(file: AccountFile | None) -> bool:
    return file is not None and isinstance(file.token, Flaw) and file.token.reason == EvidenceState.TIMED_OUT.value
