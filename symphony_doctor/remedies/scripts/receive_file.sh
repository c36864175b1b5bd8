#!/bin/sh
# Usage: receive_file.sh FILE <CONTENT
# Writes the input to a temporary name, which only this user can read. It is only printed.
set -e

file=$1

rm -f "$file"
umask 077
# with -C, the shell opens no file that exists by now. It would still open a device, so that is tested
set -C
{ test -f /dev/stdout && cat; } >"$file"
