#!/bin/sh
# Usage: write_file.sh PATH BACKUP CHECKSUM EXPECTED WORKING_DIRECTORY OWNER_RULE <CONTENT
# Replaces a file with the input, whose SHA-256 is CHECKSUM. For BACKUP and EXPECTED, see begin_edit and finish_edit.
# WORKING_DIRECTORY is that of the server, or empty. OWNER_RULE is "keep", or "any" if this user runs the server.
set -e
. "${0%/*}/library_edits.sh"

path=$1
backup=$2
checksum=$3
expected=$4
working_directory=$5
owner_rule=$6

# Prints the owner and the group for a new file: those of its directory. A server that writes to a directory of root
# could not read a private file of root. Similar files there, or else its working directory, then show its user.
owner_for_new_file() (
    name=${file##*/}
    suffix=${name#"${name%.*}"}
    for model in "${file%/*}/." "${file%/*}"/*"$suffix" ${working_directory:+"$working_directory/."}; do
        if [ -e "$model" ] && [ "$(stat -c %u "$model")" != 0 ]; then
            stat -c %u:%g "$model"
            exit
        fi
    done
    stat -c %u:%g "${file%/*}/."
)

# Fails if `new` has not got the owner and the group $1, so that the server may be unable to read it.
require_owner() {
    actual=$(stat -c %u:%g "$private/new")
    case $(stat -c %a "$private/new") in
    # the group has no other rights than everybody
    *00 | *44 | *66) [ "${actual%:*}" = "${1%:*}" ] ;;
    *) [ "$actual" = "$1" ] ;;
    esac || fail "cannot give it to its owner $1. Use that user or sudo"
}

begin_edit "$path" "$backup"
receive_content
if [ -e "$private/old" ]; then
    # `old` may be a copy, which does not show the owner either
    [ "$owner_rule" = any ] || require_owner "$(stat -c %u:%g "$file")"
else
    owner=$(owner_for_new_file)
    chown "$owner" "$private/new" 2>/dev/null || :
    [ "$owner_rule" = any ] || [ "${owner%:*}" = 0 ] || require_owner "$owner"
fi
finish_edit "$checksum" "$expected"
