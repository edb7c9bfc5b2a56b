# The start of every task's script. It records the attempt in the journal, and whether an earlier one is still alive.
attempt="$MILLGRID_JOB_ID $MILLGRID_TASK_INDEX $MILLGRID_ATTEMPT"
exec 9>"$PROOF/locks/$MILLGRID_JOB_ID.$MILLGRID_TASK_INDEX"
flock -n 9 && alone=alone || alone=overlaps
echo "$attempt $alone" >>"$PROOF/journal"
echo "$attempt" >out
# On a broken worker it fails, with the one exit code that is retried.
if [ -e "$PROOF/broken/$(readlink /proc/self/ns/net)" ]; then echo "$attempt" >>"$PROOF/victims"; exit 99; fi
