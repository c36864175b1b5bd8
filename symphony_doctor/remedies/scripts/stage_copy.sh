#!/bin/sh
# Usage: stage_copy.sh SOURCE PARTIAL
# Copies a directory or a file on one host to the temporary name PARTIAL.
set -e
. "${0%/*}/library.sh"

source=$1
partial=$2

copy_privately "$source" "$partial"
