#!/bin/sh
# Usage: move.sh SOURCE TARGET
# Moves a file or a directory, possibly to another file system.
set -e
. "${0%/*}/library.sh"

source=$1
target=$2

move_anywhere "$source" "$target"
