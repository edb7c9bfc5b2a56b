# The start of every task's script. It records the attempt in the journal, and whether an earlier one is still alive.
exec 9>"$PROOF/locks/{job}.{index}"
flock -n 9 && alone=alone || alone=overlaps
echo "{job} {index} {attempt} $alone" >>"$PROOF/journal"
echo "{job} {index} {attempt}" >out
