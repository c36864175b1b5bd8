#!/bin/sh
# Usage: list_owners_in_pod.sh USER PATH DEPTH
# Does what list_owners.sh does, also with the find of BusyBox.
set -e

user=$1
path=$2
depth=$3

[ -e "$path" ] || exit 0
cd "$path"
find ./ -maxdepth "$depth" -name lost+found -prune -o ! -user "$user" -exec stat -c "%u %n" {} +
