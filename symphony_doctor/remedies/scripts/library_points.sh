# shellcheck shell=sh
# The functions of the scripts for restore points.
. "${0%/*}/library.sh"

# Changes to the directory $1, a full path, if the rules for links allow that. Names without a slash are safe there,
# whatever another user renames. Unlike `guarded`, it starts no process for a path without links.
enter_directory() {
    cd -P "$1" || exit
    [ "$PWD" != "$1" ] || return 0
    resolved=$(resolve_directory "$1")
    [ "$PWD" = "$resolved" ] || refuse "$1 was replaced meanwhile"
}
