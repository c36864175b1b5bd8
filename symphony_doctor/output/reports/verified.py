"""Report lines for the streams that `verify` checked and skipped."""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.overview import Verified
from symphony_doctor.model.sizes import format_size
from symphony_doctor.output.reports._words import listing, plural

_MAX_REASONS = 5


def verified_lines(verified: Verified | None) -> Iterator[tuple[str, str]]:
    """Yield the label and the text of each line on what `verify` checked and skipped; nothing for another command."""
    if verified is None:
        return
    if verified.copies:
        noun = "copy" if verified.copies == 1 else "copies"
        copies = f"{verified.copies:,} {noun}"
        yield "Verified", f"{plural(verified.streams, 'stream')}, {copies}, {format_size(verified.size)}"
    if verified.unchecked:  # the bytes whose checksums were not computed
        hint = "For their checksums too, run verify on one of these nodes with symphony-doctor[fast] installed"
        yield "Compared only", f"{format_size(verified.unchecked)} are identical on several nodes. {hint}"
    if verified.alone:  # the streams without a second replica to compare
        yield "Not compared", f"only one replica of {plural(verified.alone, 'stream')} was read"
    streams_by_reason = by_key((missing.why, f"{stream} of {account}") for account, stream, missing in verified.skipped)
    for reason, streams in list(streams_by_reason.items())[:_MAX_REASONS]:
        yield "Not verified", one_line(f"{listing(streams, 2)}: {reason}")
    if len(streams_by_reason) > _MAX_REASONS:
        yield "Not verified", f"further streams, for {plural(len(streams_by_reason) - _MAX_REASONS, 'other reason')}"
