// The columns that tables of tasks and of attempts share.

import type { Attempt, Task } from "@proto/jobs_pb";
import { capitalized, DASH, measured, mebibytes } from "../../format";
import { Badge, Elapsed, When } from "../../parts/badges";
import type { Column } from "../../parts/table";
import { href } from "../../route";
import { hasEnded, outcome, taskState, wasInterrupted } from "../../states";

type Run = Task | Attempt;

export function RunBadge({ run }: { run: Run }) {
  const isAttempt = "number" in run;
  if (isAttempt && wasInterrupted(run.cause)) return <Badge tone="warning">Interrupted</Badge>;
  return <Badge tone={taskState(run.state)} />;
}

export function RunTime({ run }: { run: Run }) {
  if (!hasEnded(taskState(run.state))) return <Elapsed start={run.startTime} end={run.endTime} />;
  return <>{run.seconds > 0 ? measured(run.seconds) : DASH}</>;
}

export function WorkerLink({ name }: { name: string }) {
  if (!name) return <>{DASH}</>;
  return (
    <a class="quiet cut" href={href(["workers", name])} title={name}>
      {name}
    </a>
  );
}

export const runColumns: Column<Run>[] = [
  { title: "State", cell: (run) => <RunBadge run={run} /> },
  { title: "Result", cell: (run) => <span title={run.detail}>{capitalized(outcome(run)) || DASH}</span> },
  { title: "Worker", cell: (run) => <WorkerLink name={run.worker} /> },
  { title: "Started", class: "number muted optional", cell: (run) => <When time={run.startTime} /> },
  { title: "Run time", class: "number", cell: (run) => <RunTime run={run} /> },
  { title: "CPU time", class: "number optional", cell: (run) => (run.seconds > 0 ? measured(run.cpuSeconds) : DASH) },
  { title: "Memory", class: "number", cell: (run) => (run.maxMemoryMib ? mebibytes(run.maxMemoryMib) : DASH) },
];
