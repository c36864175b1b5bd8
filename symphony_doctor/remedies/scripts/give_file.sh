#!/bin/sh
# Usage: give_file.sh PATH BACKUP USER
# Replaces a file with a copy that USER owns and can read.
set -e
. "${0%/*}/library_edits.sh"

path=$1
backup=$2
user=$3

begin_edit "$path" "$backup"
chmod u+r "$private/new"
chown "$user" "$private/new"
finish_edit "$(checksum_of "$private/old")" ""
