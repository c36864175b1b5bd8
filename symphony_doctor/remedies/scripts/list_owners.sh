#!/bin/sh
# Usage: list_owners.sh USER PATH DEPTH
# Prints the owner and the relative path of each entry that change_owner.sh would change.
set -e
. "${0%/*}/library_owners.sh"

user=$1
path=$2
depth=$3

find_foreign -printf '%U ./%P\n'
