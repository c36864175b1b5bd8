#!/bin/sh
# Usage: move_content.sh SOURCE TARGET
# Moves the content of a directory, if one of the two is fixed: a link or a mount point. TARGET must have no content.
set -e
. "${0%/*}/library.sh"

source=$1
target=$2

reject() {
    fail "$target is not empty"
}

clone() {
    cp "$option" "$entry" "$copy/"
    diff -rq "$entry" "$copy/${entry##*/}"
}

move_entry() {
    guarded mv -T "$entry" "$destination/${entry##*/}"
}

# a link that would be refused at the end is refused now
guarded test -d "$source/."
each_entry "$target" reject

# The target gets all entries before the source loses one. On one disk these are hard links, which need no room.
work=$target.part
! is_fixed "$target" || work=$target/moving.part
guarded mkdir -p "${work%/*}"
make_private "$work"
copy=$private/copy
mkdir -m "$(stat -Lc %a "$source")" "$copy"
chown "$(stat -Lc %u:%g "$source")" "$copy" || :
option=-a
! share_mount "$source" "$private" || option=-al
each_entry "$source" clone
sync -f "$private"
if is_fixed "$target"; then
    destination=$target
    each_entry "$copy" move_entry
else
    guarded mv -T "$copy" "$target"
fi
guarded rm -rf "$work"
sync -f "$target"

# The originals lose their names before their removal, which can take long.
work=$source.moved.part
if is_fixed "$source"; then
    work=$source/moved.part
    make_private "$work"
    destination=$private
    each_entry "$source" move_entry
else
    guarded rm -rf "$work"
    guarded mv -T "$source" "$work"
fi
guarded rm -rf "$work"
