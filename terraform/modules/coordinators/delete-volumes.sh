#!/usr/bin/env bash
# Deletes the volumes of the slots in $SLOTS (with commas between) once their machines have let them go.
set -euo pipefail

# A provisioner can't use the provider's credentials. With those of another account, it would delete another grid's volumes.
# $ACCOUNT is empty if the state is older than this check.
actual=$(aws sts get-caller-identity --query Account --output text) || actual=none
if [ "$actual" != "${ACCOUNT:-$actual}" ]; then
  echo "cannot delete the volumes of $SLOTS: the AWS CLI's account is $actual, and the grid's is $ACCOUNT;" \
    "set AWS_PROFILE, or destroy with delete_volumes, which needs no CLI (terraform/README.md)" >&2
  exit 1
fi

of_slots=(--filters "Name=tag:millgrid:slot,Values=$SLOTS" --query 'Volumes[].VolumeId' --output text)
volumes=$(aws ec2 describe-volumes "${of_slots[@]}")
[ -n "$volumes" ] || exit 0
# shellcheck disable=SC2086 # ids, with blanks between
aws ec2 wait volume-available --volume-ids $volumes
for volume in $volumes; do
  aws ec2 delete-volume --volume-id "$volume"
  echo "deleted $volume"
done
