#!/usr/bin/env bash
# Stands for `mount.efs ID:/ PLACE -o OPTIONS`. Each access point of the plan is a folder below /srv, which all machines share.
set -euo pipefail
[[ $* =~ tls,iam,accesspoint=(fsap-[0-9a-f]+) ]]
exec mount --bind "/srv/${1%:/}/${BASH_REMATCH[1]}" "$2"
