# shellcheck shell=sh
# Finds the files that have the wrong owner. Only GNU find can change each from within its directory.
. "${0%/*}/library.sh"

# Applies the further arguments, which are actions of find, to $path and its content down to $depth levels, except what
# $user owns. The service's user controls these files. So no link is followed, and a file with two names is skipped.
# shellcheck disable=SC2154 # the caller sets these variables
find_foreign() (
    [ -e "$path" ] || exit 0
    # find refuses -execdir if PATH has a relative directory
    PATH=/usr/bin:/bin
    case $path in /*) ;; *) path=$(pwd -P)/${path#./} ;; esac
    name=./${path##*/}
    cd -P "${path%/*}/" || exit
    real=$(readlink -f "$name")
    [ "$real" = "$path" ] || fail "a symbolic link leads from $path to $real"
    # env passes over the find that is built into the shell of BusyBox
    /usr/bin/env find "$name" -ignore_readdir_race -maxdepth "$depth" \
        "(" -name lost+found -o -name "*.before-*" -o -name "*[[:cntrl:]]*" ")" -prune -o \
        ! -uid "$user" "(" -type d -o -type f -links 1 ")" "$@"
)
