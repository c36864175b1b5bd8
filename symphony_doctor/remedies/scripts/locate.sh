#!/bin/sh
# Usage: locate.sh PATH
# Prints the fields of operations.places.Place for a path that need not exist, each followed by a zero byte.
set -e
. "${0%/*}/library.sh"

path=$1

existing=$path
broken_link=
while [ ! -e "$existing" ]; do
    [ ! -L "$existing" ] || broken_link=$existing
    existing=$(dirname "$existing")
done

# the directory whose entries change when the path is replaced
unwritable=$existing
if [ "$existing" = "$path" ] && ! is_fixed "$path"; then
    unwritable=$(dirname "$path")
fi
[ ! -w "$unwritable" ] || unwritable=

if unsafe_link=$(resolve_file "$path" 2>&1 >/dev/null); then
    unsafe_link=
fi

mount_point=
! is_mount_point "$path" || mount_point=yes

printf '%s\0' "$(readlink -f "$existing")${path#"$existing"}" "$broken_link" "$unwritable" "$unsafe_link" "$mount_point"
free_space=$(stat -fc "%a %S" "$existing")
printf '%s\0' "$(stat -Lc %d "$existing")" "${free_space% *}" "${free_space#* }"
