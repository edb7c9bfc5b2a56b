// The tasks that have run much longer than their finished siblings. The leader decides which those are.

import { type Job, JobService } from "@proto/jobs_pb";
import type { Straggler } from "@proto/progress_pb";
import { count, DASH, measured } from "../../format";
import { useQuery } from "../../grid/query";
import { Card } from "../../parts/layout";
import { Omission } from "../../parts/placeholders";
import { Table } from "../../parts/table";
import { taskHref } from "../../route";

const time = (ms: bigint | undefined) => (ms === undefined ? DASH : measured(Number(ms) / 1000));
const load = (milli: bigint | undefined) => (milli === undefined ? DASH : (Number(milli) / 1000).toFixed(2));

export function Stragglers({ job }: { job: Job }) {
  const mayHaveSome = Boolean(job.tasks?.running && job.tasks.succeeded);
  const request = mayHaveSome ? { jobIds: [job.id], stragglers: true } : undefined;
  const stragglers = useQuery(JobService.method.listProgress, request, { every: 5 }).data?.progress[0]?.stragglers;
  if (!stragglers) return null;

  const more = Number(stragglers.count) - stragglers.tasks.length;
  const link = ({ index }: Straggler) => <a href={taskHref(job.id, index)}>{`${job.id}.${index}`}</a>;
  return (
    <Card title="Stragglers" note={`most finished tasks took up to ${time(stragglers.usualMs)}`} flush>
      <Table<Straggler>
        label="Stragglers"
        rows={stragglers.tasks}
        id={({ index }) => `${index}`}
        columns={[
          { title: "Task", cell: link },
          { title: "Worker", cell: (task) => task.worker },
          { title: "Running for", class: "number", cell: (task) => time(task.runMs) },
          { title: "No output for", class: "number", cell: (task) => time(task.noOutputMs) },
          { title: "CPUs in use", class: "number", cell: (task) => load(task.cpuMilli) },
        ]}
      />
      {more > 0 && <Omission>And {count(more)} more.</Omission>}
    </Card>
  );
}
