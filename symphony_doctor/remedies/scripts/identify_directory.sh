#!/bin/sh
# Usage: identify_directory.sh PATH
# Prints what identifies a directory under any name, in any container. It need not exist yet. Each of these values ends
# with a null byte, and the first four describe its nearest parent that exists:
#   the running kernel and the device; the inode; the time of its last change; the source of its file system;
#   the rest of the path; the whole path without links.
. "${0%/*}/library.sh"
set -e
path=$1

existing=$(nearest_existing "$path")
rest=${path#"$existing"}
kernel=$(cat /proc/sys/kernel/random/boot_id 2>/dev/null || hostname)
device=$(stat -Lc %d "$existing")
inode=$(stat -Lc %i "$existing")
changed_at=$(stat -Lc '%Z %z' "$existing")
source=$(df -P "$existing" | sed -n '2s/ .*//p')
printf '%s\0' "$kernel $device" "$inode" "$changed_at" "$source" "$rest" "$(readlink -f "$existing")$rest"
