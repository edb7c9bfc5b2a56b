"""The parts of the interface that need a running grid: JSON fields and metrics."""

import http.client
import json
import re
import shlex
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from programs import environment

#: Commands that run in this order with `-o json`. Job 1 succeeds with an output, job 2 fails, and job 3 is held.
COMMANDS = """
version
whoami
config explain
context ls
dev status
folders
license set solver --total 2
queue create lab --weight 2 --max-running 9 --guarantee-cpus 1
queue quota lab --max-running 8
queue quota lab ann --max-running 7
queue fair-share
role grant ann submitter --queue lab
secret grant file:key ann
token create --role worker --pool cpu
cluster revoke bob
submit --plan --array 0-1 --in s3://dev/in --out out=s3://dev/out/ -- true
submit --name first --cpus 0.1 --out out=s3://dev/out/ -- sh -c 'echo hello | tee out'
wait 1
submit --array 0-1 --cpus 0.1 --retries 1 --backoff 1ms..1ms -- sh -c 'echo no >&2; exit 3'
wait 2
submit --hold --queue lab --license solver --after 1 --in job:1/out --env A=b --time 1h --mem 1M -- true
ls --all
show 1
show 2 --tasks
show 2.0
show 3
show 999
explain 1
explain 2
explain 3
logs 1
job outputs 1
job events 2
job set 3 --priority 1
queue ls
queue show lab
license ls
role ls
secret ls
token ls
worker ls
worker show worker-1
pool ls
pool show cpu
pool simulate --history 1d
cluster status
cluster owners
cluster history
cluster revoke
cluster audit
cluster backup now
cluster backup ls
cancel 3
retry 2 --failed
pool set cpu --max 2
submit --nodes 2 --cpus 0.1 --at +1h -- true
show 4 --tasks
explain 4
queue create night --preemptible --tier=-1 --max-gpus 1
queue show night
schedule set --plan yearly --cron @yearly -- true
schedule set yearly --cron @yearly --hold -- true
schedule run yearly
schedule show yearly
schedule ls
schedule backfill yearly --from 2024-01-01 --to 2024-06-01
schedule pause yearly
schedule resume yearly
schedule rm yearly
pool set cpu --price dev=1 --shared-limit all=64
pool show cpu
pool simulate --default-pools --history 1d
budget set lab --limit 0 --queue lab
submit --queue lab --max-cost 5 -- true
show last
submit --plan --time 1h --max-cost 5 -- true
budget ls
budget rm lab
submit --cpus 0.1 --out out --webhook file:absent -- sh -c 'touch out; printenv FIX'
wait last --any-outcome
job fetch last --failed --to failed
retry last --env FIX=1 --time 1h
wait last
show last --tasks --attempts
job fetch last --to fetched
job clean last
ls --cost --by owner --all
cluster status
submit --cpus 0.1 -- sleep 600
task forward last 0:1
task ps last
batch serve --port 0
batch exec -- REGISTER_ETL
batch share etl
submit --cpus 0.1 --ship project --sweep n=0..1 --out out -- sh -c 'echo $FIX > out; test {n} = 0 -o -n "$FIX"'
wait last --any-outcome
retry last --unfinished --ship project --env FIX=1 --wait
show last --tasks
job outputs last
fetch last --to results
fetch last --revision 0 --to results --replace
fetch last --failed --to failed
submit --name source --cpus 0.1 --ship project --out out -- sh -c 'echo $FIX > out'
submit --name reader --after source --cpus 0.1 --in job:source/out --out copy -- cp out copy
wait reader
show last.0
retry source --env FIX=1 --fetch retried
show source
show reader
explain reader
retry --dependents=all source --env FIX=2 --wait
submit --name rows --reuse=row --cpus 0.1 --sweep n=0..1 --out out -- touch out
wait rows
submit --name gpu --cpus 0.1 --gpus 1 --constraint pool=local -- sleep 20
submit --name slow --cpus 0.1 --array 0-3 --stall 1h -- sh -c 'millgrid progress 1/2; sleep $(({index}/3))h'
submit --name saver --cpus 0.1 --checkpoint saved -- sh -c 'touch saved/step; exit 1'
wait saver --any-outcome
fetch saver --checkpoint --to checkpoint
retry saver --discard-checkpoint
job outputs reader
fetch reader --strict --to read
doctor --s3 s3://dev/doctor/
wait gpu
show gpu --tasks --attempts
task usage gpu
storage
show slow
explain slow
cancel slow
submit --name groups --cpus 0.1 --each-file project/te* --per-task 2 --cache ~/kept --metrics m -- sh -c 'echo {} > m'
wait groups
table groups
show groups
retry groups --constraint pool=local --wait
show groups --tasks
"""
#: The command that registers a job definition. No task runs in its image.
REGISTER_ETL = [
    sys.executable,
    str(Path(__file__).resolve().parents[1] / "upgrade/batch_call.py"),
    "registerjobdefinition",
    '{"jobDefinitionName": "etl", "type": "container",'
    ' "containerProperties": {"image": "registry.invalid/etl", "vcpus": 1, "memory": 64}}',
]
#: Commands that print one document, and then run until they are stopped.
ENDLESS = ("task forward", "batch serve")
FAILING = {"wait 2", "show 999"}
#: Commands that are repeated until they print these fields.
AWAITED = {"show slow": ["stragglers", "job_percent"], "explain slow": ["stragglers"]}
#: The directory of the scripted `nvidia-smi`.
GPUS = Path(__file__).resolve().parents[1] / "e2e/gpus"
#: Objects whose keys are data, not field names.
MAPS = {"labels", "env", "metric"}
TIMEOUT = 120


def json_and_metrics(millgrid: Path) -> Iterator[str]:
    """Starts a grid, and yields the JSON fields of `COMMANDS` and the coordinators' metrics."""
    with tempfile.TemporaryDirectory(prefix="millgrid-compat-") as home:
        variables = environment(home)
        cards = Path(home, "cards")
        cards.write_text("1A 50 100 0\n")
        variables.update(PATH=f"{GPUS}:{millgrid.parent}:{variables['PATH']}", CARDS=str(cards))

        def run(command: str, check: bool = True) -> str:
            words = [str(millgrid), *shlex.split(command)]
            ended = subprocess.run(words, cwd=home, env=variables, capture_output=True, text=True, timeout=TIMEOUT)
            if ended.returncode != 0 and check:
                raise RuntimeError(f"`millgrid {command}` failed: {ended.stderr}")
            # With `-o json`, an error is a document too.
            return ended.stdout or ended.stderr

        try:
            _create_project(Path(home, "project"), variables)
            run("dev --detach --workers 1 --pool cpu=1..1 --boot 1s")
            variables.update(word.partition("=")[::2] for word in shlex.split(run("dev env")) if word != "export")
            deadline = time.monotonic() + TIMEOUT
            while len(run("worker ls -o id").split()) < 2:
                if time.monotonic() > deadline:
                    raise TimeoutError("the pool's worker did not join")
                time.sleep(0.1)
            for command in COMMANDS.replace("REGISTER_ETL", shlex.join(REGISTER_ETL)).strip().splitlines():
                head, separator, tail = command.partition(" -- ")
                if command.startswith(ENDLESS):
                    output = _first_document([str(millgrid), *shlex.split(command), "-o", "json"], variables)
                elif command in AWAITED:
                    output = _awaited_document(run, command)
                else:
                    output = run(f"{head} -o json{separator}{tail}", check=command not in FAILING)
                # Some commands only prepare the grid, and print plain text.
                if output.startswith(("{", "[")):
                    yield from _fields(f"json {' '.join(head.split()[:3])}: ", json.loads(output))
            for process in json.loads(run("dev status -o json"))["processes"]:
                for listener in process["listeners"]:
                    if process["role"] == "coordinator" and listener["name"] == "http":
                        yield from _metrics(listener["address"], variables)
        finally:
            run("dev down", check=False)


def _create_project(directory: Path, variables: dict[str, str]) -> None:
    """Creates a git repository with one commit, which the jobs that ship it show."""
    directory.mkdir()
    (directory / "text").write_text("shipped\n")
    git = ["git", "-c", "user.name=ann", "-c", "user.email=ann@example.com"]
    for command in ("init", "add text", "commit --message first"):
        subprocess.run([*git, *command.split()], cwd=directory, env=variables, capture_output=True, check=True)


def _first_document(words: list[str], variables: dict[str, str]) -> str:
    """Stops a command once it has printed a document. It is repeated while it fails, since its task may not run yet."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with subprocess.Popen(words, env=variables, stdout=subprocess.PIPE, text=True) as process:
            document = ""
            for line in process.stdout or ():
                document += line
                if line.rstrip().endswith("}") and not line.startswith(" "):
                    process.terminate()
                    return document
        time.sleep(0.1)
    raise TimeoutError(f"`{shlex.join(words)}` printed no document")


def _awaited_document(run: Callable[[str], str], command: str) -> str:
    """Repeats a command until its document has the fields in `AWAITED`."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        document = run(f"{command} -o json")
        if all(f'"{field}"' in document for field in AWAITED[command]):
            return document
        time.sleep(0.5)
    raise TimeoutError(f"`millgrid {command}` didn't print {AWAITED[command]}")


def _fields(scope: str, value: Any) -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _fields(f"{scope}[]", item)
    elif isinstance(value, dict):
        for key, item in value.items():
            yield f"{scope}.{key}"
            if key not in MAPS:
                yield from _fields(f"{scope}.{key}", item)


def _metrics(address: str, variables: dict[str, str]) -> Iterator[str]:
    tls = ssl.create_default_context(cafile=variables["MILLGRID_CA"])
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Python 3.13 would demand extensions that the grid's CA omits.
    tls.load_cert_chain(variables["MILLGRID_CERT"], variables["MILLGRID_KEY"])
    connection = http.client.HTTPSConnection(address, context=tls, timeout=TIMEOUT)
    connection.request("GET", "/metrics")
    text = connection.getresponse().read().decode()
    connection.close()
    yield from (f"metric {name} {kind}" for name, kind in re.findall(r"^# TYPE (\w+) (\w+)", text, re.MULTILINE))
    for name, labels in re.findall(r"^(\w+)\{(.*)}", text, re.MULTILINE):
        yield from (f"metric {name} label {label}" for label in re.findall(r'(\w+)="[^"]*"', labels))
