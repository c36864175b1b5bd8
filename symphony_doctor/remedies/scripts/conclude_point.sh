#!/bin/sh
# Usage: conclude_point.sh STORE POINT WITNESS [NEW_PATH]
# Renames a compared restore point to NEW_PATH, or else removes it. Then removes its files named WITNESS from the store.
. "${0%/*}/library.sh"
set -e
store=$1
point=$2
witness=$3
new_path=$4

if [ -n "$new_path" ]; then
    guarded mv -T "$point" "$new_path"
elif is_taken "$point"; then
    # a removal can be interrupted, and must not leave half a restore point under its name
    guarded rm -rf "$point.part"
    guarded mv -T "$point" "$point.part"
    guarded rm -rf "$point.part"
fi

# No other file has this name, wherever a link leads. The server can remove directories meanwhile.
find -L "$store" -name msgs -prune -o -name "$witness" -exec rm -f {} + 2>/dev/null || :
