# Leaves a process that writes Slurm's line about a cancel or a time limit when the grid stops the task.
# It is not the script's child and has its own session, so `wait`, `kill 0` and `scancel --signal` don't find it.
# It reads from a pipe that never ends, and the worker kills it with the task.
slurm_watcher='job=$1 host=$2
report() {
  late=$(($(date +%s) - ${MILLGRID_DEADLINE:-0})) reason=
  # Long after the deadline, the limit must have been raised.
  [ $late -lt 0 ] || [ $late -gt 30 ] || reason=" DUE TO TIME LIMIT"
  echo "slurmstepd: error: *** JOB $job ON $host CANCELLED AT $(date +%Y-%m-%dT%H:%M:%S)$reason ***"
  exit
}
{ trap report TERM; exec >&4; read -r line <>/proc/self/fd/3; } &'
# The substitution ends when the trap is set.
[ -z "$MILLGRID_JOB_ID" ] || : "$(: | setsid /bin/sh -c "$slurm_watcher" slurmstepd "$SLURM_JOB_ID" "$slurm_host" 3<&0 4>&2 2>/dev/null)"
