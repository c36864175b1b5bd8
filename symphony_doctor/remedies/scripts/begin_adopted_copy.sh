#!/bin/sh
# Usage: begin_adopted_copy.sh WORK
# Makes the private directory WORK, in which a copy for a new node is made. See finish_adopted_copy.sh.
set -e
. "${0%/*}/library.sh"

work=$1

umask 077
create_directory "$(dirname "$work")"
make_private "$work"
