#!/bin/sh
# Usage: as_root_in_pod.sh NAMESPACE NAME IMAGE MANIFEST PROGRAM ARGUMENT...
# Runs a program in the new pod NAME, and deletes that pod. MANIFEST gives it the user root and the volumes of a node.
set -e

namespace=$1
name=$2
image=$3
manifest=$4
shift 4

remove_pod() {
    kubectl -n "$namespace" delete "pod/$name" --ignore-not-found </dev/null >/dev/null
}

# an interrupted command can have left the pod
remove_pod
trap remove_pod EXIT
kubectl -n "$namespace" run "$name" --restart=Never "--image=$image" "--overrides=$manifest" </dev/null >/dev/null
kubectl -n "$namespace" wait "pod/$name" --for=condition=Ready --timeout=120s </dev/null >/dev/null
kubectl -n "$namespace" exec -i "$name" -- "$@"
