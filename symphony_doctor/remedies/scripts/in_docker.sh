#!/bin/sh
# Usage: in_docker.sh CONTAINER IMAGE USER PROGRAM ARGUMENT...
# Runs a program with the volumes of a container: in it, or in another one while it is stopped.

container=$1
image=$2
user=$3
program=$4
shift 4

if [ "$(docker container inspect -f "{{.State.Status}}" "$container")" = running ]; then
    exec docker exec -i "$container" "$program" "$@"
fi
exec docker run --rm -i --network none --volumes-from "$container" --user "$user" --entrypoint "$program" "$image" "$@"
