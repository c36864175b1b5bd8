#!/bin/sh
# Usage: read_file.sh FILE [PROGRAM ARGUMENT...]
# Reads a file with the rights of the node's service, by cat or another program. The status is 44 if it does not exist.
. "${0%/*}/library_rights.sh"

file=$1
shift

[ -e "$file" ] || exit 44
[ $# != 0 ] || set -- cat
as_service "$(dirname "$file")" "$@" "./${file##*/}"
