#!/bin/sh
# Usage: reject_link.sh PATH
# Fails for a link. It precedes a rename, which would leave the data behind the link in use.
set -e
. "${0%/*}/library.sh"

reject_link "$1"
