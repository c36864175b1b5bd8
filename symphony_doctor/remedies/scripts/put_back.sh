#!/bin/sh
# Usage: put_back.sh PATH BACKUP [new]
# Moves BACKUP back to PATH, whose content is kept as BACKUP.undone. "new" means that PATH did not exist before the change.
# If PATH is a fixed directory, it moves nothing, and prints the suffix of the free name for the content.
set -e
. "${0%/*}/library.sh"

path=$1
backup=$2
origin=$3

umask 077
reject_linked_backup "$(dirname "$backup")"
# without a backup, there is only work for a new path that is not undone yet
if ! is_taken "$backup"; then
    [ "$origin" = new ] && [ ! -e "$backup.undone" ] || exit 0
fi

if [ -f "$backup" ]; then
    # only the link to a directory is ever renamed to a backup
    reject_link "$backup"
    # an edit has changed the file behind any link
    [ ! -L "$path" ] || path=$(resolve_file "$path")
fi

suffix=.undone
number=1
while is_taken "$backup$suffix"; do
    number=$((number + 1))
    suffix=.undone-$number
done

if [ ! -L "$backup" ] && is_fixed "$path"; then
    printf %s "$suffix"
    exit
fi

! is_taken "$path" || move_whole "$path" "$backup$suffix"
# for a new path, an empty directory does not count as a backup
[ "$origin" != new ] || guarded rmdir "$backup" 2>/dev/null || :
if is_taken "$backup"; then
    create_directory "$(dirname "$path")"
    move_whole "$backup" "$path"
fi
