#!/bin/sh
# Usage: inspect_move.sh SOURCE TARGET
# Prints "fixed" if one of the two is a fixed directory, else "elsewhere" if a rename between them is not possible.
set -e
. "${0%/*}/library.sh"

source=$1
target=$2

if is_fixed "$source" || is_fixed "$target"; then
    printf fixed
elif ! share_mount "$(nearest_existing "$(dirname "$source")")" "$(nearest_existing "$(dirname "$target")")"; then
    printf elsewhere
fi
