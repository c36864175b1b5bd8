#!/bin/sh
# Usage: install_received.sh SUFFIX FILE...
# Replaces each FILE with FILE.part, and keeps the old one with the SUFFIX. It is only printed.
set -e
. "${0%/*}/library_edits.sh"

suffix=$1
shift

umask 077
for file; do
    prepare_replacement "$file"
    guarded mv -T "$file.part" "$private/part"
    is_file "$private/part" || fail "$file.part is not a regular file"
    cat "$private/part" >"$private/new"
    [ -e "$private/old" ] || chown "$(stat -c %u:%g "$private/..")" "$private/new"
    replace_with_backup "$file" "$file$suffix"
done
