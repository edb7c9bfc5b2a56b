// The dialog of a retry. It changes limits only: the dashboard's server refuses a new project, image or environment.

import { type Job, JobService, TaskState } from "@proto/jobs_pb";
import { Cause } from "@proto/spec_pb";
import { useState } from "preact/hooks";
import { memoryOption, seconds, span } from "../format";
import { call } from "../grid/calls";
import { GridError } from "../grid/errors";
import { useQuery } from "../grid/query";
import { Select, Toggle } from "../parts/fields";
import { Confirm } from "./confirm";
import { describe, type DialogProps, having, ranges, selector, steps, type Target } from "./targets";

/** An older grid would drop a retry's time limit. */
const TIME_LIMIT_RULES = 9;

interface Limit {
  label: string;
  example: string;
  /** The part of the command line's grammar that the field takes. */
  pattern: string;
  units: Record<string, number>;
  cause: Cause;
  of: (job: Job) => number;
  format: (value: number) => string;
}

const MEMORY: Limit = {
  label: "Memory per task",
  example: "512M or 16G",
  pattern: "[1-9]\\d{0,6}[MGT]",
  units: { M: 1, G: 2 ** 10, T: 2 ** 20 },
  cause: Cause.OUT_OF_MEMORY,
  of: (job) => Number(job.spec?.resources?.memoryMib ?? 0),
  format: memoryOption,
};

const TIME: Limit = {
  label: "Time limit",
  example: "45m or 1h30m",
  pattern: "([1-9]\\d{0,5}[dhms]){1,4}",
  units: { d: 86_400, h: 3600, m: 60, s: 1 },
  cause: Cause.TIME_LIMIT,
  of: (job) => Math.ceil(seconds(job.spec?.timeLimit)),
  format: (value) => span(value).replace(" ", ""),
};

/** A field for a new limit. It starts at twice the limit if that has ended a task, and otherwise empty. */
function useLimit(limit: Limit, targets: Target[]) {
  const only = targets.length === 1 ? targets[0] : undefined;
  const current = only ? limit.of(only.job) : 0;
  const wasHit = (only?.tasks ?? only?.job.failures)?.some(({ cause }) => cause === limit.cause);
  const [text, setText] = useState(wasHit && current > 0 ? limit.format(current * 2) : "");
  const parts = [...text.matchAll(/(\d+)(\D)/g)];
  const value = parts.reduce(
    (sum, [, digits = "", unit = ""]) => sum + BigInt(digits) * BigInt(limit.units[unit] ?? 0),
    0n,
  );
  const field = (
    <label class="field">
      {limit.label}
      {current > 0 && ` (now ${limit.format(current)})`}
      <input
        type="text"
        placeholder={`Unchanged, or e.g. ${limit.example}`}
        title={`Whole numbers with units, such as ${limit.example}`}
        pattern={limit.pattern}
        value={text}
        onInput={({ currentTarget }) => setText(currentTarget.value.trim())}
      />
    </label>
  );
  return { text, value, field };
}

export function Retry({ targets: all, onClose }: DialogProps) {
  const inState = (wanted: string) => having(all, (state) => state === wanted);
  const offered = ["failed", "skipped"].filter((state) => inState(state).length > 0);
  const [only, setOnly] = useState(offered[0] ?? "");
  const [dependents, setDependents] = useState(false);
  const memory = useLimit(MEMORY, all);
  const newTime = useLimit(TIME, all);
  const history = useQuery(JobService.method.getHistory, {}, { every: 60 });
  const time = (history.data?.rulesVersion ?? 0) >= TIME_LIMIT_RULES ? newTime : undefined;
  // A skipped job can be retried only after the jobs that it depends on, which have lower ids.
  const targets = (only ? inState(only) : all).toSorted((one, other) => Number(one.job.id - other.job.id));
  const limits = {
    resources: memory.value ? { memoryMib: memory.value } : undefined,
    timeLimit: time?.value ? { seconds: time.value } : undefined,
  };

  const skipped = new Set<bigint>();
  const retries = steps(targets, async (jobId, target) => {
    const request = { jobId, ranges: ranges(target), failedOnly: only === "failed", ...limits };
    const job = await (only === "skipped" && !target.tasks
      ? retrySkipped(jobId, limits)
      : call(JobService.method.retryJob, request));
    for (const id of job.skippedDependents) skipped.add(id);
  });

  const options = [
    only ? [`--${only}`] : [],
    memory.text ? ["--mem", memory.text] : [],
    time?.text ? ["--time", time.text] : [],
    dependents ? ["--dependents"] : [],
  ];
  return (
    <Confirm
      title={`Retry ${describe(targets)}?`}
      verb={`Retry ${describe(targets)}`}
      words={["retry", ...targets.map(selector), ...options.flat()]}
      steps={dependents ? [...retries, { name: "Dependent jobs", run: () => retryDependents(skipped) }] : retries}
      onClose={onClose}
    >
      <Select
        label="Tasks to run again"
        value={only}
        options={[
          ...offered.map((state): [string, string] => [state, `Only ${state} tasks`]),
          ["", "All finished tasks, including those that succeeded"],
        ]}
        onChange={setOnly}
      />
      {memory.field}
      {time?.field}
      <Toggle label="Also skipped dependent jobs" checked={dependents} onChange={setDependents} />
      {targets.some(({ job }) => job.spec?.archives.some(({ path }) => path === ".")) && (
        <p>
          The tasks run the project as it was last shipped. To send changed code, add <code>--ship .</code> to the
          command below.
        </p>
      )}
    </Confirm>
  );
}

/** Goes on after a refusal: a job may also wait for another one that has failed. */
async function retryDependents(skipped: Set<bigint>): Promise<void> {
  let refusal: GridError | undefined;
  while (skipped.size > 0) {
    const lowest = [...skipped].reduce((one, other) => (one < other ? one : other));
    skipped.delete(lowest);
    try {
      for (const id of (await retrySkipped(lowest)).skippedDependents) skipped.add(id);
    } catch (error) {
      if (GridError.from(error).transient) throw error;
      refusal ??= GridError.from(error);
    }
  }
  if (refusal) throw refusal;
}

/** Retries a job's skipped tasks, page by page. The first call sets the limits. */
async function retrySkipped(jobId: bigint, limits = {}): Promise<Job> {
  let job = await call(JobService.method.getJob, { jobId });
  if (job.tasks?.skipped === job.taskCount) return call(JobService.method.retryJob, { jobId, ...limits });
  let pageToken = "";
  do {
    const page = await call(JobService.method.listTasks, { jobId, states: [TaskState.SKIPPED], pageToken });
    // No ranges would mean all tasks.
    if (page.tasks.length > 0) {
      job = await call(JobService.method.retryJob, { jobId, ranges: ranges({ job, tasks: page.tasks }), ...limits });
      limits = {};
    }
    pageToken = page.nextPageToken;
  } while (pageToken);
  return job;
}
