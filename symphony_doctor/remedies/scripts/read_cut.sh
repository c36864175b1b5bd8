#!/bin/sh
# Usage: read_cut.sh KEPT PRESENT SIZE COUNT
# If the file PRESENT is the first SIZE bytes of the file KEPT, prints up to COUNT of the bytes that follow in KEPT.
# With a SIZE of 0, PRESENT need not exist.
. "${0%/*}/library_rights.sh"
kept=$1
present=$2
size=$3
count=$4

as_service "${kept%/*}" test -r "./${kept##*/}" || exit
if [ "$size" = 0 ] || head -c "$size" "$kept" | cmp -s - "$present"; then
    as_service "${kept%/*}" tail -c "+$((size + 1))" "./${kept##*/}" | head -c "$count"
fi
