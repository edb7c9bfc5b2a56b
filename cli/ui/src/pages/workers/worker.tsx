// One worker, with its jobs and its past attempts.

import { WorkerService } from "@proto/workers_pb";
import { count } from "../../format";
import { Code } from "../../grid/errors";
import { useJobs } from "../../grid/lists";
import { useQuery } from "../../grid/query";
import { Labels, When } from "../../parts/badges";
import { Card, Facts, PageHeader } from "../../parts/layout";
import { Empty, Loaded } from "../../parts/placeholders";
import { href } from "../../route";
import { JobTable } from "../jobs/table";
import { TimelineCard } from "../timeline/card";
import { ResourceMeter, WorkerBadge } from "./marks";

export function WorkerPage({ name }: { name: string }) {
  const answer = useQuery(WorkerService.method.getWorker, { name }, { every: 5 });
  const worker = answer.data;
  const marks = worker && (
    <>
      <WorkerBadge worker={worker} />
      <Labels labels={worker.labels} />
    </>
  );
  return (
    <>
      <PageHeader title={name} trail={[["Workers", href(["workers"])]]} marks={marks} />
      <Card>
        {answer.error?.code === Code.notFound ? (
          <p class="muted">No worker of this name is in the grid now. The timeline shows what ran on it.</p>
        ) : (
          <Loaded answer={answer}>
            {(worker) => (
              <Facts
                inline
                facts={[
                  ["Pool", worker.pool && <a href={href(["workers"], { pool: worker.pool })}>{worker.pool}</a>],
                  ["Tasks", count(worker.running)],
                  ["CPUs reserved", <ResourceMeter worker={worker} resource="cpuMilli" />],
                  ["Memory reserved", <ResourceMeter worker={worker} resource="memoryMib" />],
                  [
                    "GPUs reserved",
                    Boolean(worker.capacity?.gpus) && <ResourceMeter worker={worker} resource="gpus" />,
                  ],
                  ["Joined", <When time={worker.joinTime} />],
                  ["Version", worker.version],
                  ["Certificate expires", worker.certificateExpireTime && <When time={worker.certificateExpireTime} />],
                  ["Token expires", worker.tokenExpireTime && <When time={worker.tokenExpireTime} />],
                  ["Token", worker.tokenIsSpent ? "Expired or used up: it can't rejoin after hours off" : ""],
                  ["Reason", worker.reason],
                ]}
              />
            )}
          </Loaded>
        )}
      </Card>
      {worker && <Jobs name={name} />}
      <TimelineCard worker={name} />
    </>
  );
}

function Jobs({ name }: { name: string }) {
  const answer = useJobs({ all: true, worker: name });
  const all = answer.data?.next && <a href={href(["jobs"], { worker: name })}>All of them</a>;
  return (
    <Card title="Jobs on this worker" controls={all} flush>
      <Loaded answer={answer}>
        {({ items }) =>
          items.length > 0 ? <JobTable jobs={items} /> : <Empty title="No job that you may see runs here" />
        }
      </Loaded>
    </Card>
  );
}
