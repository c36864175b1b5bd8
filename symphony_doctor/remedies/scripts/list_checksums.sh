#!/bin/sh
# Usage: list_checksums.sh DIRECTORY MEMBER...
# Prints the SHA-256 of each file in some members of a directory.
set -e

directory=$1
shift

cd "$directory"
find -L "$@" -type f -exec sha256sum {} +
