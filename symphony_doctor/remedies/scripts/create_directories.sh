#!/bin/sh
# Usage: create_directories.sh DIRECTORY...
# Creates private directories and their parents, for the owner of the nearest directory that exists.
set -e
. "${0%/*}/library.sh"

umask 077
for directory; do
    reject_linked_backup "$directory"
    create_directory "$directory"
done
