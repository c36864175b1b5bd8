#!/bin/sh
# Usage: keep_file.sh FILE BACKUP
# Keeps a file that is about to be removed as BACKUP, unless an earlier attempt has done so.
set -e
. "${0%/*}/library.sh"

file=$1
backup=$2

umask 077
! is_file "$backup" || exit 0
if is_file "$file"; then
    move_whole "$file" "$backup"
elif [ -f "$file" ] && ! is_own_name "$file"; then
    # a backup is never a link
    real_file=$(resolve_file "$file")
    copy_checked "$real_file" "$backup"
fi
