# Submits a job from a task, and records the acknowledgement. All attempts of the task must get the same job.
name=child-$MILLGRID_JOB_ID
until id=$(xargs -0 -a "$PROOF/child" "$PROOF/millgrid" submit --name "$name" --request-id "$name"); do sleep 1; done
echo "$id $name" >>"$PROOF/children"
[ "$MILLGRID_ATTEMPT" != 1 ] || exit 99
