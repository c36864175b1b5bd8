#!/bin/sh
# Usage: read_marker.sh MARKER
# Prints "marked:" and the content of a marker, or nothing if it is absent. A link counts as an empty marker.
set -e
. "${0%/*}/library.sh"

marker=$1

[ -e "$marker" ] || exit 0
printf marked:
! is_file "$marker" || cat "$marker"
