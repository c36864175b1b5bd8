#!/bin/sh
# Usage: place_members.sh PARTIAL TARGET BACKUP MEMBER...
# Moves some relative paths below PARTIAL to the same paths below TARGET. Those that they replace move below BACKUP.
set -e
. "${0%/*}/library.sh"

partial=$1
target=$2
backup=$3
shift 3

reject_link "$partial"
for member; do
    [ -e "$partial/$member" ] || continue
    if [ -e "$target/$member" ]; then
        kept=$backup/$member
        reject_linked_backup "${kept%/*}"
        while [ -e "$kept" ]; do
            kept=$kept-again
        done
        guarded mkdir -p "${kept%/*}"
        guarded mv -T "$target/$member" "$kept"
    fi
    # parents that the target lacks move too, and get the owner of the member
    owner=$(stat -c %u:%g "$partial/$member")
    while [ ! -e "$target/${member%/*}" ]; do
        member=${member%/*}
        guarded chown -hR "$owner" "$partial/$member"
    done
    guarded mv -T "$partial/$member" "$target/$member"
done
