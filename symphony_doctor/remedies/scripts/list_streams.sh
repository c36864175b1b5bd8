#!/bin/sh
# Usage: list_streams.sh FOLDER [in-use]
# Lists the streams in a store or a restore point. With in-use, a server may remove files meanwhile.
# An entry is "MODE LINKS SIZE TIME ./PATH", and a setting of a stream or a consumer is ./PATH:"KEY":VALUE
. "${0%/*}/library.sh"
folder=$1
is_in_use=$2

# through a link, the store itself could pass for its copy
if is_own_name "/${folder##*/}"; then
    reject_link "$folder"
fi
[ -e "$folder" ] || exit 0
as_service "$folder" true || exit

as_service "$folder" find -L . -path './*/_js_' -prune -o -path './*/streams/*' \
    -exec stat -L -c '%A %h %s %Y %n' {} + || [ -n "$is_in_use" ] || exit

# an encrypted file has no match
settings='"(num_replicas|inactive_threshold)":[0-9]+|"retention":"[a-z]+"|"durable_name":"'
as_service "$folder" find -L . -path './*/_js_' -prune -o -name meta.inf -exec grep -HoE "$settings" {} + || :
