#!/bin/sh
# Usage: unpack_directory.sh PARTIAL COUNT <ARCHIVE
# Unpacks a tar archive of COUNT files to a directory with the temporary name PARTIAL, for the owner of its parent.
set -e
. "${0%/*}/library.sh"

partial=$1
count=$2

umask 077
create_directory "$(dirname "$partial")"
guarded rm -rf "$partial"
make_private "$partial.part"
mkdir "$private/new"
# BusyBox rejects an empty archive
[ "$count" = 0 ] || tar -C "$private/new" -xmof -
adopt "$private/new" "$(dirname "$partial")"
guarded mv -T "$private/new" "$partial"
guarded rmdir "$partial.part"
sync -f "$partial"
