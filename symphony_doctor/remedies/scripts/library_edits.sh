# shellcheck shell=sh
# Replaces one file in one step: after any failure, it has either the old content or all of the new one.
#
# The work is done in the private directory FILE.symphony-doctor. There, `old` is the present file, and `new` the next.
. "${0%/*}/library.sh"

# Opens the private directory for the file $1. If that exists, `new` begins as a copy with its owner and its mode.
# GNU cp also copies the ACL, the SELinux label and other extended attributes.
prepare_replacement() {
    make_private "$1.symphony-doctor"
    if [ -e "$1" ] || [ -L "$1" ]; then
        # a hard link needs no space, and keeps the times
        guarded ln -T "$1" "$private/old" 2>/dev/null || guarded cp -aT "$1" "$private/old"
        is_file "$private/old" || fail "$1 is not a regular file"
        cp -a "$private/old" "$private/new"
    fi
}

# Gives `new` the name $1.
complete_replacement() {
    guarded mv -fT "$private/new" "$1"
    # the file is in place, so neither of these is a failure of the replacement
    guarded rm -rf "$1.symphony-doctor" || :
    sync "$(dirname "$1")" || :
}

# Keeps `old` as $2, which is beside $1, unless an earlier attempt has done so. Then gives `new` the name $1.
replace_with_backup() {
    sync "$private/new"
    [ ! -e "$private/old" ] || is_file "$2" || guarded mv -fT "$private/old" "$2"
    complete_replacement "$1"
}

# Begins an edit of the path $1, and sets $file to the file behind its links. $2 is the path of its backup, or empty.
# From here on, a failure that leaves the file unchanged leaves nothing beside it, and has the status 46.
begin_edit() {
    umask 077
    backup=$2
    file=
    has_made_backup=
    has_begun_rename=
    trap abandon_edit EXIT
    if is_own_name "$1" && [ -L "$1" ]; then
        guarded rm -f "$1"
    fi
    file=$(resolve_file "$1")
    # the server must be able to enter a new directory in /etc, which belongs to root
    (umask 022 && create_directory "$(dirname "$file")")
    prepare_replacement "$file"
}

# Writes the input to `new`.
receive_content() {
    new_mode=600
    if [ -e "$private/new" ]; then
        new_mode=$(stat -c %a "$private/new")
        chmod u+w "$private/new"
    fi
    cat >"$private/new"
    chmod "$new_mode" "$private/new"
}

# Replaces the file if `new` has the SHA-256 $1. $2 is the SHA-256 that the file must still have, "absent", or empty.
finish_edit() {
    sync "$private/new"
    # the input also ends early if the doctor is killed or its connection is lost
    [ "$(checksum_of "$private/new")" = "$1" ] || fail "the written content differs"
    if [ -n "$backup" ] && [ -e "$private/old" ] && ! is_file "$backup"; then
        has_made_backup=yes
        back_up
    fi
    [ -z "$2" ] || [ "$(checksum_of "$file")" = "$2" ] || refuse "it changed since it was read"
    has_begun_rename=yes
    complete_replacement "$file"
    trap - EXIT
}

# Gives `old` the second name $backup. Behind a link, the file can be on another file system than its backup.
back_up() (
    exec 8<"$private/old"
    [ -d "$(dirname "$backup")" ] || guarded mkdir -p "$(dirname "$backup")"
    # BusyBox does not rename over a link to a directory
    guarded rm -f "$backup"
    if share_mount "$private" "$(dirname "$backup")"; then
        sync "$private/old"
        guarded mv -fT "$private/old" "$backup"
    else
        trap 'guarded rm -rf "$backup.part"' EXIT
        make_private "$backup.part"
        cp -aL /proc/self/fd/8 "$private/copy"
        sync "$private/copy"
        guarded mv -fT "$private/copy" "$backup"
    fi
    sync "$(dirname "$backup")" || :
)

# Removes what a failed edit has made.
abandon_edit() {
    status=$?
    # only the disk shows whether an interrupted rename has happened
    [ -z "$has_begun_rename" ] || [ -e "$private/new" ] || exit "$status"
    [ -z "$has_made_backup" ] || guarded rm -f "$backup" 2>/dev/null || :
    [ -z "$file" ] || guarded rm -rf "$file.symphony-doctor" 2>/dev/null || :
    [ "$status" = 45 ] || exit 46
}

# Prints the SHA-256 of the file $1, or "absent".
checksum_of() {
    if [ -e "$1" ]; then
        sha256sum <"$1" | cut -d " " -f 1
    else
        echo absent
    fi
}
