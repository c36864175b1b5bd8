#!/bin/sh
# Usage: find_purges.sh STORE
# Reads the name of a Raft group, or a pattern, from each line. Prints those whose log in STORE may have a purge that
# keeps a number of messages: it has one, is encrypted, or is unreadable.
. "${0%/*}/library_rights.sh"
[ -e "$1" ] || exit 0
cd "$1" || exit
purge='"request":{.*"keep":[1-9]'

while read -r group; do
    # shellcheck disable=SC2231 # the group can be a pattern
    for log in ./*/_js_/$group; do
        [ -e "$log" ] || continue
        # only grep's own status 1 shows that it has read all files
        status=$(as_service "$PWD" sh -c 'LC_ALL=C grep -rqs "$0" "$1"; echo $?' "$purge" "$log" </dev/null)
        if [ "$status" != 1 ] || [ -e "$log/meta.key" ]; then
            echo "$group"
            break
        fi
    done
done
