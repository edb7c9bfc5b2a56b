// One task: its result, its row and its log.

import { type Job, JobService, type Task } from "@proto/jobs_pb";
import { JobActions } from "../../actions/job-actions";
import { bytes, capitalized, measured, mebibytes } from "../../format";
import { useCaller } from "../../grid/caller";
import { useQuery } from "../../grid/query";
import { LogViewer } from "../../logs/viewer";
import { When } from "../../parts/badges";
import { Command } from "../../parts/command";
import { Card, Facts, PageHeader } from "../../parts/layout";
import { Loaded, Omission, Sentence } from "../../parts/placeholders";
import { Table } from "../../parts/table";
import { href, hrefWith, jobHref } from "../../route";
import { outcome, taskState } from "../../states";
import { useJob } from "../job/page";
import { WhyWaiting } from "../job/why";
import { AttemptSelect, chosenAttempt } from "./attempt-select";
import { RunBadge, runColumns, RunTime, WorkerLink } from "./columns";
import { RowFacts } from "./row";

const MAX_OUTPUTS = 100;

export function TaskPage({ jobId, index }: { jobId: bigint; index: bigint }) {
  const job = useJob(jobId).data;
  const request = { jobId, ranges: [{ first: index, last: index }], attempts: true, rows: true };
  const answer = useQuery(JobService.method.listTasks, request, { every: 2 });
  const task = answer.data?.tasks[0];
  return (
    <>
      <PageHeader
        title={`${job?.nodes ? "Node" : "Task"} ${jobId}.${index}`}
        trail={[
          ["Jobs", href(["jobs"])],
          [job?.name || `Job ${jobId}`, jobHref(jobId)],
        ]}
        marks={task && <RunBadge run={task} />}
      >
        {job?.nodes === 0 && task && <JobActions targets={[{ job, tasks: [task] }]} />}
      </PageHeader>
      <Loaded answer={answer}>{() => task && <Details job={job} task={task} />}</Loaded>
    </>
  );
}

function Details({ job, task }: { job: Job | undefined; task: Task }) {
  const { jobId, index } = task;
  const state = taskState(task.state);
  const { mayRead } = useCaller();
  const attempt = chosenAttempt(task.attempt) ?? task.attempt;
  const ofRequested = job?.spec?.resources?.memoryMib ? ` of ${mebibytes(job.spec.resources.memoryMib)}` : "";
  const logs = ["logs", `${jobId}.${index}`, ...(attempt === task.attempt ? [] : ["--attempt", `${attempt}`])];
  return (
    <>
      {job && (state === "queued" || state === "waiting") && <WhyWaiting job={job} index={index} />}
      <div class="with-side">
        <LogViewer sources={attempt > 0 ? [{ jobId, index, attempt }] : []}>
          <AttemptSelect latest={task.attempt} />
        </LogViewer>
        <div class="stack">
          {task.row && (
            <Card title="Row">
              <RowFacts row={task.row} />
            </Card>
          )}
          <Card title="Details">
            <div class="stack">
              <Facts
                facts={[
                  [
                    "Result",
                    outcome(task) && <strong class={`ink tone-${state}`}>{capitalized(outcome(task))}</strong>,
                  ],
                  ["Detail", task.detail && <Sentence text={task.detail} />],
                  ["Worker", task.worker && <WorkerLink name={task.worker} />],
                  ["Attempts", task.attempt],
                  ["Started", task.startTime && <When time={task.startTime} />],
                  ["Run time", task.startTime && <RunTime run={task} />],
                  ["CPU time", task.seconds > 0 && measured(task.cpuSeconds)],
                  ["Memory", task.maxMemoryMib > 0n && mebibytes(task.maxMemoryMib) + ofRequested],
                  ["Image", task.imageDigest],
                  ["Outputs", task.publishing && "being published"],
                ]}
              />
              {job && mayRead(job) && <Command words={logs} />}
            </div>
          </Card>
        </div>
      </div>
      {task.attempts.length > 1 && (
        <Card title="Attempts" flush>
          <Table
            label="Attempts"
            rows={task.attempts.toReversed()}
            id={({ number }) => `${number}`}
            href={({ number }) => hrefWith({ attempt: number })}
            current={({ number }) => number === attempt}
            columns={[
              {
                title: "Attempt",
                cell: ({ number }) => (
                  <a class="row-link" href={hrefWith({ attempt: number })}>
                    Attempt {number}
                  </a>
                ),
              },
              ...runColumns,
            ]}
          />
        </Card>
      )}
      {job?.spec && job.spec.outputs.length > 0 && state === "succeeded" && mayRead(job) && <Outputs task={task} />}
    </>
  );
}

function Outputs({ task: { jobId, index } }: { task: Task }) {
  const request = { jobId, ranges: [{ first: index, last: index }] };
  const answer = useQuery(JobService.method.listOutputs, request, { every: 60 });
  return (
    <Card title="Outputs" flush>
      <Loaded answer={answer}>
        {({ objects, stored }) => (
          <>
            <Table
              label="Outputs"
              rows={objects.slice(0, MAX_OUTPUTS)}
              id={({ url }) => url}
              columns={[
                { title: "File", cell: ({ path }) => <span class="cut">{path}</span> },
                { title: "Object", class: "grow", cell: ({ url }) => <code class="cut">{url}</code> },
                { title: "Size", class: "number", cell: ({ size }) => bytes(size) },
              ]}
            />
            {(stored.length > 0 || objects.length > MAX_OUTPUTS) && (
              <Omission>
                There are more outputs. <code>{`millgrid job outputs ${jobId}`}</code> lists them all.
              </Omission>
            )}
          </>
        )}
      </Loaded>
    </Card>
  );
}
