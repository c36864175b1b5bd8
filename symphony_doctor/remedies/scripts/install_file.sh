#!/bin/sh
# Usage: install_file.sh PATH BACKUP CHECKSUM MODE OWNER OWNER_ID GROUP GROUP_ID <CONTENT
# Replaces a file with the input, which is a file of another node, and gives it the mode and the owners of that file.
set -e
. "${0%/*}/library_edits.sh"

path=$1
backup=$2
checksum=$3
mode=$4
owner=$5
owner_id=$6
group=$7
group_id=$8

begin_edit "$path" "$backup"
receive_content
chmod "$mode" "$private/new"
# a name can have another number on this host, or not exist
chown "$owner" "$private/new" 2>/dev/null || chown "$owner_id" "$private/new"
chgrp "$group" "$private/new" 2>/dev/null || chgrp "$group_id" "$private/new"
finish_edit "$checksum" ""
