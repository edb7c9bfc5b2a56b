# Every task of the test, called with its parameters a and b. `journal.rs` reads the entry that it leaves.
set -eu

# This sets `journal`, `code` (the version), and `behaviours` (one word for each value of a).
. ./settings.sh

stamp="job=$MILLGRID_JOB_ID index=$MILLGRID_TASK_INDEX attempt=$MILLGRID_ATTEMPT code=$code a=$1 b=$2"
entry=$journal/unfinished/$MILLGRID_JOB_ID.$MILLGRID_TASK_INDEX.$MILLGRID_ATTEMPT.$$
mkdir -p "$entry/wrote/res"

behaviour=$(echo "$behaviours" | cut -d ' ' -f $(($1 + 1)))
if [ -e "$journal/hang" ]; then behaviour=hangs; fi

write() {
    echo "$stamp file=$1" > "$1"
    echo "$stamp file=$1" > "$entry/wrote/$1"
}
if [ "$behaviour" != silent ]; then write res/result; fi
if [ "$behaviour" = complete ]; then write res/extra; fi

if [ -d parts ]; then cp -R parts "$entry/read"; fi
if [ -f rows.csv ]; then cp rows.csv "$entry/"; fi
echo "$stamp" > "$entry/stamp"
echo "$behaviour" > "$entry/behaviour"
mv "$entry" "$journal/runs/"

case $behaviour in
    fails) exit 3 ;;
    hangs) exec sleep 600 ;;
esac
