#!/bin/bash
# Runs the commands of a transcript, its lines behind `$ `, in the current folder with whatever Slurm is on the PATH, and
# prints the transcript with their stdout and exit codes. Stderr is for people, and is not compared.
export LC_ALL=C TZ=UTC SBATCH_PARTITION=main SLURM_PARTITION=main USER=root

# Waits until the elements of the jobs $1 have the states $2, sorted and joined by blanks, and the accounts have caught up.
await() {
  local end=$((SECONDS + 60)) queue accounts
  while ((SECONDS < end)); do
    queue=$(squeue -h -r -t all -j "$1" -o '%T %j' | sort)
    accounts=$(sacct -n -X -P -j "$1" -o state,jobname | sed -E 's/( by [0-9]+)?\|/ /' | sort)
    [[ $queue == "$accounts" && $(cut -d' ' -f1 <<<"$queue" | uniq | xargs) == "$2" ]] && return
    sleep 0.1
  done
  echo "the queue has '$queue', the accounts have '$accounts'"
}

while IFS= read -r line; do
  case $line in
    '$ '*) echo "$line"; eval "${line:2}" </dev/null || echo "[exit $?]" ;;
    '## '*) echo "$line" ;;
  esac
done <"$1" | sed 's/ $/ [end]/' # Editors would strip blanks at the end of a line.
