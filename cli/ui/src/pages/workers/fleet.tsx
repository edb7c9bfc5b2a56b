import type { Worker } from "@proto/workers_pb";
import { count, counted, percent } from "../../format";
import { Icon } from "../../parts/icon";
import { Card } from "../../parts/layout";
import { Omission } from "../../parts/placeholders";
import { href } from "../../route";
import { reserved, stateMark } from "./marks";

const MAX_TILES = 1000;

function load(workers: Worker[]): number {
  const [used, total] = reserved(workers, "cpuMilli");
  return total > 0 ? used / total : 0;
}

/** All workers at a glance, by pool. */
export function Fleet({ workers }: { workers: Worker[] }) {
  const shown = workers.slice(0, MAX_TILES);
  const pools = [...new Set(shown.map((worker) => worker.pool))].sort();
  return (
    <Card title="By pool" note="each square is a worker, filled by its reserved CPUs">
      <div class="fleet">
        {pools.map((pool) => {
          const members = shown.filter((worker) => worker.pool === pool);
          return (
            <div key={pool}>
              <h3>
                {pool || "No pool"}{" "}
                <span class="muted">
                  {counted(members.length, "worker")}, {percent(load(members))} reserved
                </span>
              </h3>
              <div class="tiles">
                {members.map((worker) => (
                  <Tile key={worker.name} worker={worker} />
                ))}
              </div>
            </div>
          );
        })}
      </div>
      {workers.length > MAX_TILES && <Omission>Only the first {count(MAX_TILES)} workers are drawn.</Omission>}
    </Card>
  );
}

function Tile({ worker }: { worker: Worker }) {
  const { tone, icon, text } = stateMark(worker);
  const title = `${worker.name}: ${text.toLowerCase()}, ${counted(worker.running, "task")}`;
  // The table below has the same links for keyboards.
  return (
    <a class={`tile tone-${tone}`} href={href(["workers", worker.name])} title={title} tabIndex={-1}>
      {icon ? <Icon name={icon} /> : <span class="fill" style={{ height: `${load([worker]) * 100}%` }} />}
    </a>
  );
}
