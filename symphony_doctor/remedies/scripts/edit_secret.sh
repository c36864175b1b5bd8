#!/bin/sh
# Usage: edit_secret.sh NAMESPACE SECRET KEY TEMPLATE
# Opens one key of a Secret in $EDITOR as plain text. TEMPLATE is the output format of kubectl that prints the key.
# The script is only printed, so it is short, and does not name its arguments.

copy=$(mktemp -d)/$3 &&
    kubectl -n "$1" get secret "$2" -o "$4" >"$copy" &&
    ${EDITOR:-vi} "$copy" &&
    test -s "$copy" &&
    kubectl create secret generic "$2" --from-file="$copy" --dry-run=client -o json |
    kubectl -n "$1" patch secret "$2" --patch-file=/dev/stdin
rm -r "${copy%/*}"
