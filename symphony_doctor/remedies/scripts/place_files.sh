#!/bin/sh
# Usage: place_files.sh PARTIAL TARGET SUFFIX
# Adds the files of PARTIAL to the directory TARGET. One that it replaces with other content is kept with the SUFFIX.
set -e
. "${0%/*}/library.sh"

partial=$1
target=$2
suffix=$3

reject_link "$partial"
for new in "$partial"/*; do
    old=$target/${new##*/}
    if [ -f "$old" ] && ! cmp -s "$new" "$old"; then
        # only the owner of a file is sure to be allowed a hard link
        guarded ln -fT "$old" "$old.$suffix" 2>/dev/null || guarded mv -fT "$old" "$old.$suffix"
    fi
done
# as a hard link, each file is complete when it appears
guarded cp -alf "$partial/." "$target/."
