#!/bin/sh
# Usage: maintain.sh COMMAND_LINE LOCK_DIRECTORY MARK
# Runs an operator's command, and prints its last lines. It outlives the doctor, since half an upgrade is worse, and
# never runs twice at once. MARK stays in the list of processes meanwhile.

command_line=$1
lock_directory=$2
mark=$3

output=$(mktemp) || exit
set -- sh -c "$command_line"
set -- sh -c '"$@"; exit' "$mark" "$@"
# each of the two is used only if the host has it, with this option
! flock -s -o /dev/null true 2>/dev/null || set -- flock -o "$lock_directory" "$@"
! setsid -w true 2>/dev/null || set -- setsid -w "$@"
"$@" </dev/null >"$output" 2>&1
status=$?
tail -n 10 -- "$output"
rm -f -- "$output"
exit $status
