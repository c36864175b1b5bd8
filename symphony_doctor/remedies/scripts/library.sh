# shellcheck shell=sh
# The functions that the scripts share. They expect `set -e`, and paths that do not begin with a hyphen.
# They work with the GNU tools and with BusyBox.
. "${0%/*}/library_links.sh"
. "${0%/*}/library_rights.sh"

# Ends the script with the message $1.
fail() {
    echo "$1" >&2
    exit 1
}

# Tells whether anything has the name $1, even a link that leads nowhere.
is_taken() {
    [ -e "$1" ] || [ -L "$1" ]
}

# Tells whether $1 is a regular file, and not a link to one.
is_file() {
    [ -f "$1" ] && [ ! -L "$1" ]
}

# Fails if $1 is a link.
reject_link() {
    [ ! -L "$1" ] || fail "$1 is a symbolic link"
}

# Fails if the path $1 has a link at or below the name of a backup. Printed scripts need this, since they are not guarded.
reject_linked_backup() {
    case $1 in *.before-* | */before-join-*) ;; *) return 0 ;; esac
    [ ! -L "$1" ] || fail "$1 is a symbolic link"
    reject_linked_backup "$(dirname "$1")"
}

# Prints an identity of the mount that has the directory $1. The device is not enough: two bind mounts can share it.
mount_of() {
    grep -s mnt_id /proc/self/fdinfo/0 <"$1" || stat -Lc %d "$1"
}

# Tells whether a rename or a hard link is possible between the directories $1 and $2.
share_mount() {
    [ "$(mount_of "$1")" = "$(mount_of "$2")" ]
}

# Tells whether $1 is a mount point. One that this user cannot read does not count.
is_mount_point() {
    [ ! -L "$1" ] && [ -r "$1/." ] && [ -r "$1/.." ] && ! share_mount "$1" "$1/.."
}

# Tells whether $1 is a directory that must stay in place. A renamed link would leave its data behind, and a mount point
# cannot be renamed.
is_fixed() {
    [ -d "$1" ] && [ -L "$1" ] || is_mount_point "$1"
}

# Calls the function $2 for each $entry of the directory $1, except temporary ones and those of the file system.
each_entry() {
    for entry in "$1"/* "$1"/.*; do
        case $entry in */. | */.. | */lost+found | *.part) ;; *) [ ! -e "$entry" ] || "$2" ;; esac
    done
}

# Replaces anything at the temporary name $1 with an empty directory, and opens it as $private.
make_private() {
    guarded rm -rf "$1"
    guarded mkdir -m 700 "$1"
    open_private "$1"
}

# Sets $private to a path of the directory $1 that stays valid if another user renames it. Nobody else can enter the
# directory, so chown, chmod and cp are safe below $private. It uses descriptor 9: open a second one in a subshell.
open_private() {
    exec 9<"$1/."
    private=/proc/self/fd/9
    # another user may have exchanged it since its creation. Only root is sure to own the directories that it makes
    uid=$(id -u)
    last=${1##*/}
    case $uid:$(stat -Lc %u:%A "$private"):$(readlink "$private") in
    0:0:drwx--?---:*/"$last" | [1-9]*/"$last") ;;
    *) fail "$1 is not private" ;;
    esac
}

# Unpacks the tar archive in the input to the directory $1, which is below $private, with owners and modes.
# A process of the service has made the archive, so that user must gain nothing by forging it.
unpack() {
    tar -C "$1" -xpf -
    [ -z "$(find "$1" ! -type d "(" ! -type f -o -perm -4000 -o -perm -2000 ")")" ] ||
        fail "the copy contains a special file or a setuid program"
}

unpack_printed() {
    tar -C "$1" -xpf -
    ! find "$1" -type l | grep .
}

# Copies the further arguments, which are relative to the directory $1, to the directory $2 below $private.
# The service reads them, and follows their links.
copy_as_service() {
    from=$1
    into=$2
    shift 2
    { as_service "$from" tar -chf - "$@" || : >"$private/failed"; } | unpack "$into"
    [ ! -e "$private/failed" ] || exit 1
}

# Copies the file or the directory $1 to the new name $2 below $private, with owners and modes. Links are followed.
copy_tree() {
    if [ "$(service_user "$1")" = 0 ]; then
        # cp keeps extended attributes too
        cp -aL "$1" "$2"
    elif [ -d "$1" ]; then
        mkdir "$2"
        copy_as_service "$1" "$2" .
    else
        mkdir -p "$private/file"
        copy_as_service "$(dirname "$1")" "$private/file" "./${1##*/}"
        mv -T "$private/file/${1##*/}" "$2"
        rmdir "$private/file"
    fi
}

# A change of the user is too long to print. A copy that keeps owners and modes, and has no link, shows nobody more.
copy_tree_printed() {
    cp -aH "$1" "$2"
    [ -z "$(find "$2" -type l)" ] || fail "$1 has a link"
}

# Copies the file or the directory $1 to the temporary name $2.
copy_privately() {
    guarded rm -rf "$2"
    make_private "$2.part"
    copy_tree "$1" "$private/copy"
    guarded mv -T "$private/copy" "$2"
    guarded rmdir "$2.part"
}

# Copies $1 to $2. Only a synced and compared copy gets that name.
copy_checked() {
    copy_privately "$1" "$2.part"
    sync -f "$2.part"
    diff -rq "$1" "$2.part"
    guarded mv -T "$2.part" "$2"
    sync -f "$2"
}

# Renames $1 to $2. Between file systems, it removes $1 only after a checked copy has the name $2.
move_anywhere() {
    if share_mount "$(dirname "$1")" "$(dirname "$2")"; then
        guarded mv -T "$1" "$2"
    else
        copy_checked "$1" "$2"
        # a removal can be interrupted, and must not leave half of the original under its name
        guarded mv -T "$1" "$1.moved-$$"
        guarded rm -rf "$1.moved-$$"
    fi
}

# Moves $1 to $2, whose parents it creates. A link moves as a link. A mount point is refused.
move_whole() {
    ! is_mount_point "$1" || fail "$1 is a mount point"
    [ -d "$(dirname "$2")" ] || guarded mkdir -p "$(dirname "$2")"
    if [ -L "$1" ]; then
        guarded mv -T "$1" "$2"
    else
        move_anywhere "$1" "$2"
    fi
}

# Gives the tree $1, which is below $private, to the owner of the directory $2: the server does not run as root.
adopt() {
    chown -hR "$(stat -Lc %u:%g "$2")" "$1" || :
    # If root owns $2 and its group may write, the server writes through that group. A sticky /tmp does not mean that.
    [ -z "$(find "$2/." -prune -user 0 -perm -020 ! -perm -1000)" ] || chmod -R g+rwX "$1"
}

# Creates the directory $1 and its parents, for the owner of the nearest directory that exists.
create_directory() (
    [ ! -d "$1" ] || exit 0
    top=$1
    while [ ! -e "$(dirname "$top")" ]; do
        top=$(dirname "$top")
    done
    make_private "$top.symphony-doctor"
    mkdir -p "$private/new${1#"$top"}"
    adopt "$private/new" "$(dirname "$top")"
    guarded mv -T "$private/new" "$top"
    guarded rmdir "$top.symphony-doctor"
)
