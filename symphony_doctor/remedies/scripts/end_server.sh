#!/bin/sh
# Usage: end_server.sh PID
# Shuts down a server that was started by hand, and waits for its end. Another program may have that PID by now.
set -e

pid=$1

is_server() {
    grep -aqsiE "symphony|nats-server" "/proc/$pid/cmdline"
}

! is_server || kill "$pid"
while is_server; do
    sleep 1
done
