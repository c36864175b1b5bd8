#!/bin/sh
# Usage: edit_in_pod.sh PATH KUBECTL_EXEC...
# Opens a file of a pod in the $EDITOR of this machine: an image seldom has an editor.

path=$1
shift
copy=$(mktemp) &&
    "$@" cat "$path" </dev/null >"$copy" &&
    ${EDITOR:-vi} "$copy" &&
    test -s "$copy" &&
    "$@" tee "$path" <"$copy" >/dev/null
rm "$copy"
