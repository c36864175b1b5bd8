#!/bin/sh
# Usage: replace_directory.sh PARTIAL TARGET BACKUP
# Renames PARTIAL to TARGET. The directory that had this name moves to BACKUP, or to the next free name.
set -e
. "${0%/*}/library.sh"

partial=$1
target=$2
backup=$3

umask 077
if is_taken "$target"; then
    while is_taken "$backup"; do
        backup=$backup-again
    done
    move_whole "$target" "$backup"
fi
guarded mv -T "$partial" "$target"
