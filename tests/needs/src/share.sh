# Serves the directory $1 with bindfs until standard input closes. Reads `hang` and `resume`, and answers `done`.
mkdir -p "$1" || exit
device=$(stat -c %d "$1")
# Without caches, every call reaches bindfs. If this script is killed, so is bindfs, and calls fail instead of waiting.
setpriv --pdeathsig KILL bindfs -f --multithreaded -o attr_timeout=0,entry_timeout=0,negative_timeout=0 "$1" "$1" >&2 &
server=$!
disown
while [ "$(stat -c %d "$1")" = "$device" ]; do kill -0 $server && sleep 0.01 || exit; done
trap 'kill -KILL $server; umount --lazy --no-canonicalize "$1"' EXIT
echo done

# A test that waits for the hung share may be unable to exit, so a timeout resumes the share.
while read -r -t 600 request || [ $? -gt 128 ]; do
    if [ "$request" = hang ]; then
        kill -STOP $server || exit
        while grep -qs '^State:.[RSD]' /proc/$server/task/*/status; do sleep 0.01; done
    else
        kill -CONT $server || exit
    fi
    [ -z "$request" ] || echo done
done
