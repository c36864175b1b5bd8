#!/bin/sh
# Usage: find_script.sh FIRST REST
# Prints "running" if the arguments of a process contain the word FIRST followed by REST, and else "ended".

if [ -r /proc/self/cmdline ]; then
    processes=$(cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\0' '\n')
else
    processes=$(ps -Aww -o args)
fi
[ -n "$processes" ] || exit 1
case $processes in
*"$1$2"*) echo running ;;
*) echo ended ;;
esac
