#!/bin/sh
# Usage: copy_if_absent.sh BACKUP STORE
# Copies a store from its backup to a disk that has none. It is only printed.
set -e
. "${0%/*}/library.sh"

backup=$1
store=$2

[ ! -e "$store" ] || exit 0
reject_link "$backup"
guarded mkdir -p "${store%/*}"
copy_checked "$backup" "$store"
