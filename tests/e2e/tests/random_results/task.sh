# Every task of the test, called with its parameters a and b. `journal.rs` reads the entry that it leaves.
set -eu

# This sets `journal`, `code` (the version), and `behaviours` (one word for each value of a).
. ./settings.sh

stamp="job=$MILLGRID_JOB_ID index=$MILLGRID_TASK_INDEX attempt=$MILLGRID_ATTEMPT code=$code a=$1 b=$2"
# A training also says which inputs and which checkpoint it has read.
if [ -f model ]; then stamp="$stamp model=$(wc -c < model) notes=$(cat notes)"; fi
if [ -f ckpt/state ]; then stamp="$stamp resumed=$(sed 's/.* attempt=\([0-9]*\) .*/\1/' ckpt/state)"; fi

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
if [ "$behaviour" = fails ] && [ -f model ]; then
    mkdir -p ckpt "$entry/saved/ckpt"
    echo "$stamp file=ckpt/state" | tee "$entry/saved/ckpt/state" > ckpt/state
fi

if [ -d parts ]; then cp -R parts "$entry/read"; fi
if [ -f rows.csv ]; then cp rows.csv "$entry/"; fi
echo "$stamp" > "$entry/stamp"
echo "$behaviour" > "$entry/behaviour"
mv "$entry" "$journal/runs/"

case $behaviour in
    fails) exit 3 ;;
    hangs) exec sleep 600 ;;
esac
