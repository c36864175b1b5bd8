#!/bin/sh
# Usage: move_entries.sh PARTIAL TARGET
# Renames the entries of a finished copy into the fixed directory TARGET, which contains it and nothing else.
set -e
. "${0%/*}/library.sh"

partial=$1
target=$2

reject() {
    fail "$target is not empty"
}

move_entry() {
    guarded mv -T "$entry" "$target/${entry##*/}"
}

reject_link "$partial"
each_entry "$target" reject
each_entry "$partial" move_entry
guarded rm -rf "$partial"
sync -f "$target"
