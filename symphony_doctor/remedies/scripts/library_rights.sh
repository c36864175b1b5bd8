# shellcheck shell=sh
# The rule for reads: root reads a node's files with the rights of its service. So neither a link nor a path in
# nats.config leads to a file that the service may not read.
#
# The doctor sets NODE_DIRECTORY, and SERVICE_USER and SERVICE_GROUPS as numbers if it knows them.

# Runs a program in the directory $1 with the rights of the service. Name the files in it by relative paths.
as_service() (
    reader=$(service_user "$1")
    inside=$1
    shift
    if [ "$reader" = 0 ]; then
        cd "$inside" || exit
        exec "$@"
    fi
    enter_own_directory
    reached=$(as_reader stat -c %d:%i "$inside/.") && cd -P "$inside" || exit
    [ "$reached" = "$(stat -c %d:%i .)" ] || exit
    as_reader "$@"
)

# Runs a program as the user $reader. It gets no environment, because the service can inspect the process.
as_reader() (
    PATH=$PATH:/usr/sbin
    groups=$(id -G "$reader" 2>/dev/null | tr " " ,)
    groups=${groups:-$reader}${SERVICE_GROUPS:+,$SERVICE_GROUPS}
    # the setpriv and the chroot of BusyBox cannot change the user, and its su needs a name
    if env setpriv --version >/dev/null 2>&1; then
        set -- setpriv --reuid="$reader" --regid="${groups%%,*}" --groups="$groups" "$@"
    elif env chroot --version >/dev/null 2>&1; then
        set -- chroot --skip-chdir --userspec="+$reader:+${groups%%,*}" --groups="$groups" / "$@"
    elif login=$(grep -m 1 "^[^:]*:[^:]*:$reader:" /etc/passwd); then
        set -- su -s /usr/bin/env -- "${login%%:*}" "$@"
    else
        set -- nsenter -S "$reader" -G "${groups%%,*}" -- "$@"
    fi
    exec env -i PATH="$PATH" LC_ALL=C "$@"
)

# Prints the user whose rights apply to the directory $1, or 0 for those of this shell.
# If the service's user is unknown, it is the first other owner than root.
service_user() {
    [ "$(id -u)" = 0 ] || SERVICE_USER=0
    for owned in ${NODE_DIRECTORY:+"$NODE_DIRECTORY/symphony.config" "$NODE_DIRECTORY/."} "$1" "$1/.."; do
        SERVICE_USER=${SERVICE_USER:-$(stat -c %u "$owned" 2>/dev/null | grep -vx 0 || :)}
    done
    echo "${SERVICE_USER:-0}"
}

# Enters the last directory on the path $inside that belongs to $reader, or else the node's directory, and leaves the
# rest of the path in $inside. A container or systemd can lead the service there past a directory that is closed to it.
enter_own_directory() {
    case $inside in /*) ;; *) inside=$PWD/$inside ;; esac
    above=$inside
    while [ -n "$above" ]; do
        if cd -P "$above" 2>/dev/null && [ "$(stat -c %u .)" = "$reader" ]; then
            inside=.${inside#"$above"}
            return
        fi
        above=${above%/*}
    done
    case $inside/ in "${NODE_DIRECTORY:-.}"/*) cd -P "$NODE_DIRECTORY" && inside=.${inside#"$NODE_DIRECTORY"} ;; esac
}
