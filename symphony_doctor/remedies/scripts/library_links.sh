# shellcheck shell=sh
# The rules for writes through symbolic links. The doctor is often root in directories of the service's user, who can put
# a link under any name there, at any time.
#
# 1. A link under a temporary name or a backup name is never followed.
# 2. A link of another user is followed only if that user may write its target.

# Ends the script with the message $1, before a change that would be unsafe.
refuse() {
    echo "$1" >&2
    exit 45
}

# Runs a command that changes files, with each full path in its arguments checked by the rules above.
# The command reaches the directory of each path through an open descriptor, so a link that appears later has no effect.
# The command itself must not follow the last name of a path: use mv -T, rm, mkdir, ln -T or chown -h.
guarded() (
    program=$1
    descriptor=3
    for argument; do
        shift
        case $argument in
        /proc/self/fd/*) ;;
        /*)
            parent=${argument%/*}
            # mkdir -p would make the parents unchecked
            if [ "$program" = mkdir ] && [ ! -d "$parent/" ]; then
                guarded mkdir -p "$parent" || exit
            fi
            parent=$(resolve_directory "$parent/") || exit
            eval "exec $descriptor<\"\$parent/.\""
            [ "$(readlink "/proc/self/fd/$descriptor")" = "${parent:-/}" ] || refuse "$parent was replaced meanwhile"
            argument=/proc/self/fd/$descriptor/${argument##*/}
            descriptor=$((descriptor + 1))
            ;;
        esac
        set -- "$@" "$argument"
    done
    "$@"
)

# Prints the path of the directory $1 without links, or nothing for the root. The directory need not exist.
# The owner of a link must be able to write to its target, or to a directory between the target and $1.
resolve_directory() (
    real=
    link_owners=
    case $1 in
    /*) remaining=$1/ ;;
    *) remaining=$PWD/$1/ ;;
    esac
    while [ -n "$remaining" ]; do
        follow "${remaining%%/*}"
        remaining=${remaining#*/}
        forget_permitted_owners
    done
    require_permitted_owners
    printf %s "$real"
)

# Prints the path of the file $1 without links. The file need not exist.
resolve_file() (
    real=$(resolve_directory "$(dirname -- "$1")") || exit
    link_owners=
    follow "${1##*/}"
    forget_permitted_owners
    require_permitted_owners
    printf %s "$real"
)

# Moves $real on to its entry $1. If that is a link, follows it and all further links to the end.
follow() {
    unresolved=$1/
    link_count=0
    while [ -n "$unresolved" ]; do
        name=${unresolved%%/*}
        unresolved=${unresolved#*/}
        if [ "$name" = .. ]; then
            real=${real%/*}
        elif [ -z "$name" ] || [ "$name" = . ]; then
            continue
        elif [ -L "$real/$name" ]; then
            link_count=$((link_count + 1))
            [ "$link_count" -le 40 ] || refuse "$real/$name is in a loop of symbolic links"
            read_link "$real/$name"
            unresolved=$link_text/$unresolved
            case $link_text in /*) real= ;; esac
        else
            real=$real/$name
        fi
    done
}

# Sets $link_text to the content of the link $1. Adds its owner to $link_owners, unless that is root or this user.
# An owner has the form UID:,GID,GID,
read_link() {
    ! is_own_name "$1" || refuse "$1 is a symbolic link"
    link_status=$(stat -c "%u %i %z" "$1")
    link_text=$(readlink "$1")
    case ${link_status%% *} in
    0 | "$(id -u)") ;;
    *)
        foreign_link=$1
        link_groups=$(id -G "$(stat -c %U "$1")" 2>/dev/null | tr " " ,)
        link_owners="$link_owners ${link_status%% *}:,$link_groups,"
        ;;
    esac
    # the owner and the text must be those of the same link
    [ "$(stat -c "%u %i %z" "$1")" = "$link_status" ] || refuse "$1 was replaced meanwhile"
    case $link_text in "" | *[[:cntrl:]]*) refuse "$1 is a symbolic link with an unusable target" ;; esac
}

# Tells whether the path $1 has, or is below, a name that the doctor gives to a temporary file, a backup or a marker.
is_own_name() {
    case $1/ in
    *.part/* | *.symphony-doctor/* | */unfinished-copy/) ;;
    *.before-* | */before-join-* | */restore-point-* | */second-copies*) ;;
    *) return 1 ;;
    esac
}

# Removes those from $link_owners that may write $real.
forget_permitted_owners() {
    unpermitted=
    for link_owner in $link_owners; do
        may_write "$link_owner" "${real:-/}" || unpermitted="$unpermitted $link_owner"
    done
    link_owners=$unpermitted
}

# Refuses if an owner is left in $link_owners.
require_permitted_owners() {
    advice="If you trust the link, run chown -h root on it"
    [ -z "$link_owners" ] || refuse "the owner of the link $foreign_link may not write ${real:-/}. $advice"
}

# Tells whether the link owner $1 may write the path $2, or create it.
may_write() (
    path=$(nearest_existing "$2")
    has_permission "$1" 2 "$path" || exit
    # the owner has reached the directories above the link, but must be able to enter the others too
    while path=${path%/*} && [ "${foreign_link#"$path"/}" = "$foreign_link" ]; do
        has_permission "$1" 1 "$path" || exit
    done
)

# Tells whether the link owner $1 has the permission $2 for the path $3: 2 to write, or 1 to enter. In doubt it has not.
has_permission() (
    status=$(stat -c %u:%g:0%a "$3") || exit
    [ "${status%%:*}" != "${1%%:*}" ] || exit 0
    mode=${status##*:}
    group=${status#*:}
    # in a sticky directory, such as /tmp, a user may not replace the entries of others
    [ "$2" != 2 ] || [ $((mode & 01000)) = 0 ] || exit
    case $1 in
    *,"${group%:*}",*)
        # with an ACL, these bits are a limit for all its entries, and not the rights of the group
        case $2$(ls -ld "$3") in 2??????????+*) exit 1 ;; esac
        mode=$((mode >> 3))
        ;;
    esac
    [ $((mode & $2)) != 0 ]
)

# Prints the path $1 if it exists, else its nearest parent that does.
nearest_existing() (
    path=$1
    while [ ! -e "$path" ]; do
        path=$(dirname -- "$path")
    done
    printf %s "$path"
)
