#!/bin/sh
# Usage: compare_checksums.sh DIRECTORY <CHECKSUMS
# Fails unless a directory has exactly the files that list_checksums.sh has printed.
set -e
. "${0%/*}/library.sh"

directory=$1

cd "$directory"
[ "$(find . -type f -exec sha256sum {} + | sort)" = "$(sort)" ] || fail "the copy differs"
