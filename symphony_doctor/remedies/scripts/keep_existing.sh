#!/bin/sh
# Usage: keep_existing.sh PATH BACKUP
# Renames the directory that a copy replaces, if there is one.
set -e
. "${0%/*}/library.sh"

path=$1
backup=$2

reject_link "$path"
[ ! -e "$path" ] || guarded mv -T "$path" "$backup"
