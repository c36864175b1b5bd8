#!/bin/sh
# Usage: change_owner_in_pod.sh USER PATH DEPTH [PATH DEPTH]...
# Does what change_owner.sh does, also with the find of BusyBox. No link can lead out of the pod's volumes.
set -e

user=$1
shift

[ "$user" -ge 0 ] 2>/dev/null || user=$(stat -Lc %u "$user")
while [ $# != 0 ]; do
    find "$1" -maxdepth "$2" -name lost+found -prune -o -exec chown -h "$user" {} +
    shift 2
done
