#!/bin/sh
# Usage: find_purges.sh STORE
# Reads the name of a Raft group, or a pattern, from each line. Prints those whose log in STORE may have a purge that
# keeps a number of messages: it has one, is encrypted, or is unreadable.
[ -e "$1" ] || exit 0
cd "$1" || exit

while read -r group; do
    for log in ./*/_js_/$group; do
        [ -e "$log" ] || continue
        LC_ALL=C grep -rqs '"request":{.*"keep":[1-9]' "$log"
        if [ $? != 1 ] || [ -e "$log/meta.key" ]; then
            echo "$group"
            break
        fi
    done
done
