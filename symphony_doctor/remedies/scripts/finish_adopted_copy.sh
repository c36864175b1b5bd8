#!/bin/sh
# Usage: finish_adopted_copy.sh WORK NAME TARGET <OMITTED
# Gives the directory NAME in WORK to the owner of the parent of TARGET, and moves it to TARGET.
# First it removes the relative paths of the input from it, each of which ends with a zero byte.
set -e
. "${0%/*}/library.sh"

work=$1
name=$2
target=$3

open_private "$work"
(cd "$private/$name" && xargs -0 -r rm -rf --)
adopt "$private/$name" "$(dirname "$target")"
sync -f "$private"
guarded mv -T "$private/$name" "$target"
guarded rmdir "$work"
