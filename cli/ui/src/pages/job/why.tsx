// The answer of `millgrid explain`.

import { type Job, JobService, WaitReason } from "@proto/jobs_pb";
import { capitalized, count, counted, words } from "../../format";
import { useQuery } from "../../grid/query";
import { When } from "../../parts/badges";
import { Icon } from "../../parts/icon";
import { Facts } from "../../parts/layout";
import { Loaded, Sentence } from "../../parts/placeholders";
import { jobHref } from "../../route";
import { total } from "../../states";

const REASONS: Partial<Record<WaitReason, string>> = {
  [WaitReason.RESOURCES_CPU]: "CPUs",
  [WaitReason.RESOURCES_MEMORY]: "Memory",
  [WaitReason.RESOURCES_GPU]: "GPUs",
  [WaitReason.RESOURCES_SCRATCH]: "Scratch space",
  [WaitReason.RESOURCES_LICENSE]: "License",
  [WaitReason.GANG]: "All nodes at once",
  [WaitReason.NOT_BEFORE]: "Start time",
};

export function WhyWaiting({ job, index }: { job: Job; index?: bigint }) {
  const answer = useQuery(JobService.method.explainJob, { jobId: job.id, index }, { every: 5 });
  const waiting = total(job.tasks, ["waiting", "queued"]);
  const many = index === undefined && job.nodes === 0 && waiting > 1;
  const jobLink = (id: bigint | undefined) => id !== undefined && <a href={jobHref(id)}>{`job ${id}`}</a>;
  return (
    <section class="notice why tone-warning">
      <Icon name="queued" />
      <div class="stack">
        <h2>{many ? `Why ${count(waiting)} tasks are waiting` : "Why it is waiting"}</h2>
        <Loaded answer={answer}>
          {({ summary, reasons, position, ahead, estimatedStartTime, evictedFor }) => (
            <>
              <p>
                <Sentence text={summary} />
              </p>
              {reasons.length > 0 && (
                <ul class="reasons">
                  {reasons.map(({ reason, workers, detail, advice }, position) => (
                    <li key={position}>
                      <strong>{REASONS[reason] ?? capitalized(words(WaitReason, reason))}</strong>
                      <span>
                        <Sentence text={detail} />{" "}
                        {workers > 0 && <span class="muted">({counted(workers, "worker")})</span>}
                        {advice && (
                          <span class="advice muted">
                            <Sentence text={advice} />
                          </span>
                        )}
                      </span>
                    </li>
                  ))}
                </ul>
              )}
              <Facts
                inline
                facts={[
                  ["Position in the queue", position !== undefined && count(position)],
                  ["Behind", jobLink(ahead)],
                  ["Last evicted for", jobLink(evictedFor)],
                  ["Estimated start", estimatedStartTime && <When time={estimatedStartTime} />],
                ]}
              />
            </>
          )}
        </Loaded>
      </div>
    </section>
  );
}
