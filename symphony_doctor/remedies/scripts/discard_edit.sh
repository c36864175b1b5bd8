#!/bin/sh
# Usage: discard_edit.sh PATH BACKUP CHECKSUM
# Removes what an interrupted edit of PATH has left, and BACKUP if it has the SHA-256 CHECKSUM. Prints what it removes.
set -e
. "${0%/*}/library_edits.sh"

path=$1
backup=$2
checksum=$3

discard() {
    guarded rm -rf "$1"
    echo "$1"
}

file=$(resolve_file "$path")
# the second name is that of releases up to 0.5.0 on the doctor's own machine
for temporary in "$file.symphony-doctor" "${file%/*}/.${file##*/}.symphony-doctor" "$backup.part"; do
    ! is_taken "$temporary" || discard "$temporary"
done
if is_file "$backup" && [ "$(checksum_of "$backup")" = "$checksum" ]; then
    discard "$backup"
fi
