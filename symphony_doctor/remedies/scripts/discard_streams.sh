#!/bin/sh
# Usage: discard_streams.sh FOLDER
# Removes streams from a restore point or from the store of a stopped node, and the folder itself with the last one.
# Each line of the input is ACCOUNT/streams/NAME.
. "${0%/*}/library_points.sh"
set -e
folder=$1

[ -e "$folder" ] || exit 0
real_folder=$(resolve_directory "$folder")

# No interruption may leave half a stream. For a server and for the doctor, a name with a leading dot is deleted already.
count=0
while IFS= read -r stream; do
    is_taken "$real_folder/$stream" || continue
    enter_directory "$real_folder/${stream%/*}"
    count=$((count + 1))
    mv -T "./${stream##*/}" ".discarded-$$-$count"
done

for streams in "$real_folder"/*/streams; do
    [ -d "$streams" ] || continue
    enter_directory "$streams"
    rm -rf .discarded-*
    cd /
    guarded rmdir "$streams" "${streams%/*}" 2>/dev/null || :
done
guarded rmdir "$folder" 2>/dev/null || :
