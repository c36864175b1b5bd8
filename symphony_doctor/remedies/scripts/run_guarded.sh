#!/bin/sh
# Usage: run_guarded.sh PROGRAM ARGUMENT...
# Runs a command such as mv -T, with the rules for links applied to each full path in its arguments.
. "${0%/*}/library.sh"

guarded "$@"
