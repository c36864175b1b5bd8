#!/bin/sh
# Usage: hold_lock.sh LOCK HOLDER
# Creates the file LOCK with the content HOLDER, or takes over an expired one. It renews the lock for each line of input,
# and removes it at the end. Prints "held", "unwritable", "link", or the JSON that describes another holder.

lock=$1
holder=$2

# with -C, the shell opens no file that exists. It would still open a device behind a link, so that is tested
set -C
opened=/proc/self/fd/3

take() {
    { command exec 3>"$lock"; } 2>/dev/null && [ -f $opened ] && printf %s "$holder" >&3
}

is_expired() {
    [ -n "$(find "$1" -prune -mmin +1 2>/dev/null)" ]
}

# Only one of two doctors can rename the lock. It may have been renewed or replaced just before that.
remove_expired() {
    is_expired "$lock" && mv -fT "$lock" "$lock.$$" || return
    if is_expired "$lock.$$"; then
        rm -f "$lock.$$"
    else
        mv -fT "$lock.$$" "$lock"
    fi
}

describe_holder() {
    cat "$lock" && return
    # it is the private file of another user
    if is_expired "$lock"; then
        printf unwritable
    else
        printf "{}"
    fi
}

release() {
    [ "$(cat "$lock" 2>/dev/null)" != "$holder" ] || rm -f "$lock"
}

if [ -L "$lock" ]; then
    printf link
    exit
fi
if ! take; then
    if [ ! -e "$lock" ]; then
        printf unwritable
        exit
    fi
    remove_expired
    if ! take; then
        describe_holder
        exit
    fi
fi

trap release EXIT
trap exit HUP INT TERM
echo held
while read -r _; do
    touch -c $opened
done
