#!/usr/bin/env bash
# Amazon Linux's `dnf install` on Debian: packages are Debian's own, and Amazon's become commands that do nothing.
set -euo pipefail
packages=()
for word in "$@"; do
  case "$word" in
    --* | install) ;;
    amazon-cloudwatch-agent) install -D /bin/true /opt/aws/amazon-cloudwatch-agent/bin/amazon-cloudwatch-agent-ctl ;;
    amazon-efs-utils) for kind in efs nfs4; do install /bin/true "/usr/sbin/mount.$kind"; done ;;
    python3.*) packages+=(python3) ;;
    *) packages+=("$word") ;;
  esac
done
DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-download "${packages[@]}" > /dev/null
