#!/bin/sh
# Usage: restore_owners.sh DIRECTORY <OWNERS
# Restores the owners that list_owners.sh has printed. It skips entries that are gone, or are behind a link by now.
set -e

directory=$1

while IFS= read -r line; do
    owner=${line%% *}
    relative=${line#* .}
    path=$directory${relative%/}
    parent=${path%/*}
    name=./${path##*/}
    cd -P "$parent/" 2>/dev/null || continue
    [ "$(pwd -P)" = "${parent:-/}" ] && [ -e "$name" ] || continue
    chown -h "$owner" "$name"
done
