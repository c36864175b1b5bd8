#!/bin/sh
# Usage: put_aside.sh DIRECTORY BACKUP
# Moves a directory to BACKUP, unless it is absent or an earlier attempt has done so.
# Prints "link:TARGET" if it has moved a link, else "directory" if the backup has any content.
set -e
. "${0%/*}/library.sh"

directory=$1
backup=$2

umask 077
reject_linked_backup "$(dirname "$backup")"
if ! is_taken "$backup" && [ -d "$directory" ]; then
    link_target=
    [ ! -L "$directory" ] || link_target=$(readlink -f "$directory")
    move_whole "$directory" "$backup"
    if [ -n "$link_target" ]; then
        printf "link:%s" "$link_target"
        exit
    fi
fi
if [ -d "$backup" ] && [ -n "$(ls -A "$backup")" ]; then
    printf directory
fi
