#!/bin/sh
# Usage: keep_streams.sh STORE POINT
# Copies streams of a stopped node to the restore point POINT. It gets that name after a comparison with the store.
# Each line of the input has a kind and a path, such as ./ACCOUNT/streams/NAME. The last line is "end".
#   directory   is created in the restore point
#   file        is copied. A hard link would not do, because a server can cut or overwrite any block in place
#   witness     is created in the store, as an empty file
. "${0%/*}/library_points.sh"
set -e
store=$1
point=$2
partial=$point.part

paths_of_kind() {
    sed -n "s/^$1 //p" "$private/list"
}

# Runs a command with all paths of the kind $1 as further arguments.
for_all() {
    kind=$1
    shift
    paths_of_kind "$kind" | tr '\n' '\0' | xargs -0 -r "$@"
}

# Copies the files that the input names, as many at once as fit on a command line.
copy_files() {
    while IFS= read -r file; do
        set -- "$@" "$file"
        if [ $# = 500 ]; then
            copy_as_service "$real_store" "$copy" "$@"
            set --
        fi
    done
    [ $# = 0 ] || copy_as_service "$real_store" "$copy" "$@"
}

# Creates the empty file $1, which is a full path.
create_witness() {
    enter_directory "${1%/*}"
    ! is_taken "${1##*/}" || refuse "$1 exists already"
    set -C
    : >"${1##*/}"
    set +C
}

real_store=$(resolve_directory "$store")
enter_directory "$real_store"
owner=$(stat -c %u:%g .)

for interrupted in "${point%/*}"/restore-point-*.part; do
    guarded rm -rf "$interrupted"
done
trap 'guarded rm -rf "$partial"' EXIT
make_private "$partial"
copy=$private/copy
cat >"$private/list"
[ "$(tail -n 1 "$private/list")" = end ] || fail "the list of files is incomplete"

(
    umask 077
    mkdir "$copy"
    cd "$copy"
    for_all directory mkdir -p
    # only root can give a directory away
    for_all directory chown -h "$owner" . || :
)
paths_of_kind file | copy_files
sync -f "$copy" 2>/dev/null || sync

original_sums=$(for_all file sha256sum)
copied_sums=$(cd "$copy" && for_all file sha256sum)
[ "$original_sums" = "$copied_sums" ] || fail "the copy differs from the store"

paths_of_kind witness | while IFS= read -r witness; do
    create_witness "$real_store/${witness#./}"
done
for_all witness chown -h "$owner" || :

guarded mv -T "$copy" "$point"
sync -f "$point" 2>/dev/null || sync
