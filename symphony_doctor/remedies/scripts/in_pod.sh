#!/bin/sh
# Usage: in_pod.sh NAMESPACE POD CONTAINER HELPER_POD PROGRAM ARGUMENT...
# Runs a program with the volumes of a pod: in its helper pod if that exists, else in the pod itself.

namespace=$1
pod=$2
container=$3
helper_pod=$4
shift 4

found_helper=$(kubectl -n "$namespace" get "pod/$helper_pod" --ignore-not-found -o name) || exit
if [ -n "$found_helper" ]; then
    exec kubectl -n "$namespace" exec -i "$found_helper" -- "$@"
fi
exec kubectl -n "$namespace" exec -i "$pod" -c "$container" -- "$@"
