#!/bin/sh
# Usage: remove_byte_order_mark.sh FILE BACKUP
# Removes the bytes before the first printable character, so a second run removes nothing. It is only printed.
set -e
. "${0%/*}/library_edits.sh"

file=$1
backup=$2

prepare_replacement "$file"
LC_ALL=C sed "1s/^[^ -~]*//" "$private/old" >"$private/new"
replace_with_backup "$file" "$backup"
