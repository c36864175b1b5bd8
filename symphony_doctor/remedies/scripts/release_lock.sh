#!/bin/sh
# Usage: release_lock.sh LOCK HOLDER
# Removes a lock that hold_lock.sh has left, if it still has the content HOLDER.

lock=$1
holder=$2

[ "$(cat "$lock" 2>/dev/null)" != "$holder" ] || rm -f "$lock"
