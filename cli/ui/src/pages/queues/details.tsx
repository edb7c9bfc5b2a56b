// One queue's settings, and its use by owner.

import { Placement, type Queue, type QueueLimits, QueueService } from "@proto/queues_pb";
import { count, cpus, DASH, mebibytes, percent, resources, seconds, span, words } from "../../format";
import { useBacklog } from "../../grid/load";
import { useQuery } from "../../grid/query";
import { Card, Facts } from "../../parts/layout";
import { Empty, Loaded } from "../../parts/placeholders";
import { Table } from "../../parts/table";
import { href, jobHref } from "../../route";

/** Such as `100 running, 64 CPUs`; empty without limits. */
export function limits(given: Partial<Omit<QueueLimits, "$typeName">> = {}): string {
  const { maxRunning, maxQueued, maxCpuMilli = 0n, maxMemoryMib = 0n, maxGpus = 0n } = given;
  const parts = [
    maxRunning && `${count(maxRunning)} running`,
    resources({ cpuMilli: maxCpuMilli, memoryMib: maxMemoryMib, gpus: Number(maxGpus), scratchGib: 0n }),
    maxQueued && `${count(maxQueued)} queued`,
  ];
  return parts.filter(Boolean).join(", ");
}

export function QueueDetails({ name }: { name: string }) {
  return (
    <Loaded answer={useQuery(QueueService.method.getQueue, { name })}>
      {(queue) => (
        <div class="columns">
          <Card title="Settings">
            <Settings queue={queue} />
          </Card>
          <Card title="Use by owner" flush>
            <Owners queue={queue} />
          </Card>
        </div>
      )}
    </Loaded>
  );
}

function Settings({ queue }: { queue: Queue }) {
  const { guarantee, preemption } = queue;
  const guaranteed = limits({
    maxRunning: guarantee?.running,
    maxCpuMilli: guarantee?.cpuMilli,
    maxMemoryMib: guarantee?.memoryMib,
    maxGpus: guarantee?.gpus,
  });
  const reserved = queue.reservedJob > 0n && (
    <>
      {queue.reservedOn} for <a href={jobHref(queue.reservedJob)}>{`job ${queue.reservedJob}`}</a>
    </>
  );
  return (
    <Facts
      facts={[
        ["Weight", count(queue.weight)],
        ["Recent usage", `${percent(queue.usage)} of the grid`],
        ["Limits", limits(queue.limits) || "none"],
        ["Guarantee", guaranteed || "none"],
        ["Default quota", limits(queue.quotas.find((quota) => !quota.owner)?.limits)],
        ["Placement", words(Placement, queue.placement || Placement.SPREAD)],
        ["Tier", preemption?.tier ?? 0],
        [
          "Preemptible",
          preemption?.preemptible ? `yes, after a task has run ${span(seconds(preemption.minRun))}` : "no",
        ],
        [
          "Evictions",
          queue.evictions > 0n && `${count(queue.evictions)}, ${span(queue.lostCpuSeconds)} of CPU time lost`,
        ],
        ["Reserved", reserved],
      ]}
    />
  );
}

function Owners({ queue }: { queue: Queue }) {
  const split = useBacklog(queue.name);
  if (queue.uses.length === 0) return <Empty title="No unfinished tasks that you may see" />;
  const quota = (owner: string) => limits(queue.quotas.find((quota) => quota.owner === owner)?.limits);
  return (
    <Table
      label="Use by owner"
      rows={queue.uses}
      id={(use) => use.owner}
      columns={[
        {
          title: "Owner",
          class: "grow",
          cell: ({ owner }) => (
            <a class="cut" href={href(["jobs"], { queue: queue.name, owner })}>
              {owner}
            </a>
          ),
        },
        { title: "Running", class: "number", cell: (use) => count(use.running) },
        { title: "Queued", class: "number", cell: (use) => count(split(use.queued, use.owner).queued) },
        { title: "Waiting", class: "number", cell: (use) => count(split(use.queued, use.owner).waiting) },
        { title: "CPUs", class: "number", cell: (use) => cpus(use.cpuMilli) },
        { title: "Memory", class: "number", cell: (use) => mebibytes(use.memoryMib) },
        queue.uses.some((use) => use.gpus > 0n) && { title: "GPUs", class: "number", cell: (use) => count(use.gpus) },
        queue.uses.some((use) => quota(use.owner)) && { title: "Quota", cell: (use) => quota(use.owner) || DASH },
      ]}
    />
  );
}
