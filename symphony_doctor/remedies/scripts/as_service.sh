#!/bin/sh
# Usage: as_service.sh DIRECTORY PROGRAM ARGUMENT...
# Runs a program in a directory with the rights of the node's service.
. "${0%/*}/library_rights.sh"

as_service "$@"
