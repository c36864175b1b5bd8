#!/bin/sh
# Usage: restrict_file.sh FILE [OWNER]
# Closes a file to other users, after giving it to OWNER. FILE is a full path without links. It is only printed.
set -e
. "${0%/*}/library.sh"

file=$1
owner=$2

# chown and chmod would follow a link that has replaced the file
exec 3<"$file"
opened=/proc/self/fd/3
[ "$(readlink $opened)" = "$file" ] || fail "$file is a symbolic link, or behind one"
[ -z "$owner" ] || chown "$owner" $opened
chmod u+r,o= $opened
