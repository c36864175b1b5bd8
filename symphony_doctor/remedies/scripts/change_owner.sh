#!/bin/sh
# Usage: change_owner.sh USER PATH DEPTH [PATH DEPTH]...
# Makes USER the owner of each PATH, and of its content down to DEPTH levels. USER is a number, or a path of that user.
set -e
. "${0%/*}/library_owners.sh"

user=$1
shift

[ "$user" -ge 0 ] 2>/dev/null || user=$(stat -Lc %u "$user")
while [ $# != 0 ]; do
    path=$1
    depth=$2
    shift 2
    find_foreign -execdir chown -h "+$user" {} +
done
