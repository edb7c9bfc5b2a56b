// Results whose inputs from other jobs have changed since their tasks ran.

import { type Job, JobService } from "@proto/jobs_pb";
import { counted } from "../../format";
import { useQuery } from "../../grid/query";
import { Command } from "../../parts/command";
import { Card } from "../../parts/layout";
import { jobHref } from "../../route";
import { total } from "../../states";

const NAMED_JOBS = 5;

export function OutOfDate({ job, index }: { job: Job; index?: bigint }) {
  const readsResults = job.spec?.inputs.some(({ source }) => source.startsWith("job:"));
  const request = readsResults && total(job.tasks, ["succeeded"]) > 0 ? { jobId: job.id, index } : undefined;
  const found = useQuery(JobService.method.explainJob, request, { every: 15 }).data?.outOfDate;
  if (!found) return null;
  if (found.tasks === 0n) {
    return <p class="muted">Not all inputs from other jobs could be checked for changes.</p>;
  }
  return (
    <Card title="Out of date">
      <div class="stack">
        <p class="ink tone-warning">
          The results of {found.incomplete && "at least "}
          {counted(found.tasks, "task")} are based on results of{" "}
          {found.changedJobIds.slice(0, NAMED_JOBS).map((id, position) => (
            <span key={`${id}`}>
              {position > 0 && ", "}
              <a href={jobHref(id)}>{`job ${id}`}</a>
            </span>
          ))}
          {found.changedJobIds.length > NAMED_JOBS && " and others"} that have changed since.
        </p>
        {found.failedJobIds.length > 0 && (
          <Command words={["retry", ...found.failedJobIds.map(String), "--unfinished", "--wait"]} />
        )}
        <Command words={["retry", ...found.rerunJobIds.map(String), "--dependents=all"]} />
      </div>
    </Card>
  );
}
