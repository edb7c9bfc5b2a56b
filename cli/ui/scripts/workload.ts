// Work that fills every page of the dashboard. Its tasks print and sleep, so a laptop can run it.

import type { Grid } from "../tests/grid";

export const GRID_OPTIONS = "--workers 3 --worker-cpus 16 --pool batch=0..3 --boot 8s";

const TRAIN = `#!/bin/sh
lr=$1 depth=$2 seed=$3
echo "loading 1,281,167 samples, lr=$lr depth=$depth seed=$seed"
for epoch in 1 2 3 4 5 6 7 8 9; do echo "epoch $epoch/9  loss 0.$((950 - epoch * 70 - seed))  accuracy 0.$((400 + epoch * 50 + depth))"; done
sleep $((depth / 25 + 1)).$((seed * 7 % 10))
if [ "$lr" = 0.3 ] && [ "$depth" -ge 50 ] && [ $((seed % 3)) != 1 ]; then
  cat >&2 <<END
Traceback (most recent call last):
  File "train.py", line 88, in step
    raise FloatingPointError(f"loss is {loss} at step {step}")
FloatingPointError: loss is nan at step $((1200 + seed * 37))
END
  exit 1
fi
if [ $((MILLGRID_TASK_INDEX % 149)) = 77 ]; then echo "decoder: corrupt JPEG data in shard $seed" >&2; kill -SEGV $$; fi
`;

const FLOW = `name = "rnaseq"
[defaults]
queue = "genomics"
labels = { run = "b7" }
${[
  ["fetch", "sleep 1", ""],
  ["index", "sleep 2", 'after = { fetch = "success" }'],
  ["trim", "sleep 1", 'after = { fetch = "success" }\narray = { range = "0-23" }'],
  ["qc", "echo adapter content above 5% >&2; exit 2", 'after = { trim = "success" }'],
  [
    "align",
    "sleep $((20 + {index} * 30))",
    'after = { index = "success", trim = "element" }\narray = { range = "0-23", max_running = 4 }',
  ],
  ["notify", "true", 'after = { qc = "failed" }'],
  ["count", "true", 'after = { align = "success" }'],
  ["report", "true", 'after = { count = "success", qc = "any" }'],
]
  .map(([id = "", script = "", more = ""]) => `[[job]]\nid = "${id}"\ncommand = ["sh", "-c", "${script}"]\n${more}`)
  .join("\n")}
`;

/** Submits the work, and returns the ids of the jobs that are worth a look. */
export async function submitWorkload(grid: Grid) {
  const { admin } = grid;
  const [ada, ben, chen] = [
    await grid.user("ada", "admin"),
    await grid.user("ben", "submitter"),
    await grid.user("chen", "submitter"),
  ];
  await admin.run("pool set batch --price dev=0.68 --backlog 10s");
  await admin.run("queue create research --weight 3 --max-running 30");
  await admin.run("queue create genomics --weight 2");
  await admin.run("queue create night --preemptible --min-run 5s --max-running 40");
  await admin.run("queue create urgent --tier 1 --preempt-after 0");
  await admin.run("license set solver --total 4");
  await ben.run("schedule set ingest --cron", "* * * * *", "--", "sleep", "70");
  await ada.run("schedule set nightly-report --tz Europe/Berlin --cron", "30 2 * * *", "--", "echo", "report");

  await chen.submit("--name unit-tests --label team=platform --label branch=main --array 0-11", "sleep 1");
  await chen.submit("--name build-wheel --label team=platform", "echo 'error: linker cc not found' >&2; exit 101");
  const flow = (await ben.run("submit -f", grid.write("rnaseq.toml", FLOW))).split("\n")[4] ?? "";
  const million = await chen.submit(
    "--name monte-carlo --queue night --label team=risk --array 0-999999",
    "sleep $((25 + {index} % 30))",
  );
  const sweep = await ada.run(
    "submit --name resnet-sweep --queue research --label team=vision --mem 64M --time 1m --env WANDB_MODE=offline " +
      "--sweep depth=18,34,50,101 --sweep lr=0.3,0.1,0.03,0.01,0.003 --sweep seed=0..59",
    grid.write("train.sh", TRAIN),
    ...["{lr}", "{depth}", "{seed}"],
  );
  await ada.submit(`--name pick-best --queue research --label team=vision --after-any ${sweep}`, "true");
  const waiting = await ben.submit("--name crash-solver --license solver=2 --array 0-9", "sleep 3600");
  await ben.submit("--name export-results --at +6h", "true");
  await chen.submit("--name backfill-2025 --hold --array 0-364 --label team=risk", "true");
  const nodes = await ada.submit(
    "--name pretrain --queue urgent --nodes 3 --cpus 12 --label team=vision",
    'for step in $(seq 3600); do echo "step $step  all-reduce $((38 + (step + MILLGRID_NODE_RANK) % 7)) ms  loss 2.$((9000 - step))"; sleep 1; done',
  );
  return { ada, sweep, million, flow, waiting, nodes };
}
