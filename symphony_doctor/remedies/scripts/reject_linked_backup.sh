#!/bin/sh
# Usage: reject_linked_backup.sh PATH
# Fails if a path has a link at or below the name of a backup. It precedes a command that would follow that link.
set -e
. "${0%/*}/library.sh"

reject_linked_backup "$1"
