#!/bin/sh
# Usage: remove_file.sh FILE
# Removes a file, if it exists. Of a link, it removes only the link.
set -e
. "${0%/*}/library.sh"

file=$1

! is_taken "$file" || guarded rm -f "$file"
! is_taken "$file" || fail "$file still exists"
