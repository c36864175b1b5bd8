#!/bin/sh
# Usage: stage_archive.sh PARTIAL <ARCHIVE
# Unpacks a tar archive, with its owners and modes, to a directory with the temporary name PARTIAL.
set -e
. "${0%/*}/library.sh"

partial=$1

guarded rm -rf "$partial"
make_private "$partial.part"
mkdir "$private/copy"
unpack "$private/copy"
guarded mv -T "$private/copy" "$partial"
guarded rmdir "$partial.part"
