#!/usr/bin/env bash
# Stands in for `mount.efs ID:/ PLACE -o OPTIONS`. Each access point is a directory below /srv, which all machines share.
set -euo pipefail
[[ $* =~ tls,iam,accesspoint=(fsap-[0-9a-f]+) ]]
exec mount --bind "/srv/${1%:/}/${BASH_REMATCH[1]}" "$2"
