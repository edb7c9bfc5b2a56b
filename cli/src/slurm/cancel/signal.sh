# Signals processes of the task that it runs in, from the task's directory. Arguments: the signal, the recipients
# (script, steps or all), the wrapper's file with the script's process ID, and a pattern for the IDs of steps.
# Processes are found by ancestry and by the attempt's token, never by their user, who may have other processes here.
signal=$1 recipients=$2 pid_file=$3 step=$4
not_started=75 no_script=76
found=' '

# Adds a process, unless it is one that passes signals on to the processes of a step.
add() {
  read -r name <"/proc/$1/comm" || return
  case $name in srun | millgrid-rsh) return 1 ;; esac
  case $found in *" $1 "*) return 1 ;; esac
  found="$found$1 "
} 2>/dev/null

add_steps() {
  for file in $(echo "${MILLGRID_TASK_TOKEN:?}" | grep -lsFf - /proc/[0-9]*/environ); do
    pid=${file%/*}
    if tr '\0' '\n' <"$file" | grep -qx "SLURM_STEPID=$step"; then add "${pid##*/}"; fi
  done
} 2>/dev/null

add_descendants() {
  has_grown=yes
  while [ "$has_grown" ]; do
    has_grown=
    for file in /proc/[0-9]*/stat; do
      read -r line <"$file" || continue
      set -- ${line##*) }
      case $found in *" $2 "*) add "${line%% *}" && has_grown=yes ;; esac
    done
  done
} 2>/dev/null

if [ "$recipients" != steps ]; then
  [ -s "$pid_file" ] || [ ! -e slurm_script ] || exit $not_started
  read -r script 2>/dev/null <"$pid_file"
  [ "$script" ] || [ "$recipients" = all ] || exit $no_script
  found=" $script "
fi

if [ "$recipients" != script ]; then
  add_steps
  add_descendants
fi

# A process may have ended meanwhile.
kill "-$signal" $found 2>/dev/null
exit 0
