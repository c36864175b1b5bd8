#!/bin/sh
# Usage: move_existing.sh DIRECTORY BACKUP PART...
# Moves those parts of a directory that exist, in their order, to the same relative paths below BACKUP.
set -e
. "${0%/*}/library.sh"

directory=$1
backup=$2
shift 2

for part; do
    [ -e "$directory/$part" ] || continue
    reject_link "$directory/$part"
    reject_linked_backup "$backup/$part"
    guarded mkdir -p "$(dirname "$backup/$part")"
    guarded mv -T "$directory/$part" "$backup/$part"
done
