import { type Worker, WorkerState } from "@proto/workers_pb";
import { capitalized, count, counted, cpus, DASH, mebibytes, words } from "../format";
import { useWorkers } from "../grid/lists";
import { Badge, When } from "../parts/badges";
import { Meter } from "../parts/bars";
import { Search, Select } from "../parts/fields";
import { Card, PageHeader, Stat } from "../parts/layout";
import { pageOf, Pager } from "../parts/pager";
import { Empty, Loaded, Omission } from "../parts/placeholders";
import { Table } from "../parts/table";
import { href, parameter, replaceParameters } from "../route";

const RESOURCES = {
  cpuMilli: { title: "CPUs", format: cpus },
  memoryMib: { title: "Memory", format: mebibytes },
  gpus: { title: "GPUs", format: count },
};
type Resource = keyof typeof RESOURCES;

/** The amount that tasks have reserved on these workers, and their capacity. */
function reserved(workers: Worker[], resource: Resource): [used: number, total: number] {
  const sum = (part: "capacity" | "free") =>
    workers.reduce((sum, worker) => sum + Number(worker[part]?.[resource] ?? 0), 0);
  return [sum("capacity") - sum("free"), sum("capacity")];
}

export function ResourceMeter({ worker, resource }: { worker: Worker; resource: Resource }) {
  const [used, total] = reserved([worker], resource);
  const { format } = RESOURCES[resource];
  if (total === 0) return <>{DASH}</>;
  return (
    <Meter fraction={used / total}>
      {format(used)} <span class="muted">of {format(total)}</span>
    </Meter>
  );
}

export function WorkerBadge({ worker: { state, running } }: { worker: Worker }) {
  if (state === WorkerState.READY)
    return running > 0n ? <Badge tone="running">Busy</Badge> : <Badge tone="queued">Idle</Badge>;
  const text = capitalized(words(WorkerState, state));
  if ([WorkerState.DRAINING, WorkerState.DRAINED, WorkerState.CORDONED].includes(state)) {
    return (
      <Badge tone="warning" icon="pause">
        {text}
      </Badge>
    );
  }
  return <Badge tone="failed">{text}</Badge>;
}

export function WorkersPage() {
  return (
    <>
      <PageHeader title="Workers" />
      <Loaded answer={useWorkers()}>{({ items, next }) => <Workers all={items} cut={next !== ""} />}</Loaded>
    </>
  );
}

function Workers({ all, cut }: { all: Worker[]; cut: boolean }) {
  const stateOf = (worker: Worker) => words(WorkerState, worker.state);
  const search = parameter("search").toLowerCase();
  const texts = (worker: Worker) => [worker.name, ...Object.entries(worker.labels).map((label) => label.join("="))];
  const workers = all.filter(
    (worker) =>
      ["", worker.pool].includes(parameter("pool")) &&
      ["", stateOf(worker)].includes(parameter("state")) &&
      texts(worker).some((text) => text.toLowerCase().includes(search)),
  );
  const resources = (["cpuMilli", "memoryMib", "gpus"] as const).filter((resource) => reserved(all, resource)[1] > 0);
  const unready = workers.filter((worker) => worker.state !== WorkerState.READY).length;
  const select = (label: string, name: string, any: string, values: string[]) => (
    <Select
      label={label}
      value={parameter(name)}
      options={[
        ["", any],
        ...[...new Set(values)]
          .filter(Boolean)
          .sort()
          .map((value): [string, string] => [value, value]),
      ]}
      onChange={(value) => replaceParameters({ [name]: value, page: undefined })}
    />
  );
  return (
    <>
      <div class="stats">
        <Stat
          name="Workers"
          value={count(workers.length)}
          note={unready > 0 ? `${count(unready)} not taking tasks` : undefined}
        />
        <Stat name="Tasks" value={count(workers.reduce((sum, worker) => sum + worker.running, 0n))} />
        {resources.map((resource) => {
          const [{ title, format }, [used, total]] = [RESOURCES[resource], reserved(workers, resource)];
          return <Stat key={title} name={`${title} reserved`} value={format(used)} note={`of ${format(total)}`} />;
        })}
      </div>
      <Card flush>
        <div class="toolbar">
          <Search
            label="Name or label"
            value={parameter("search")}
            onChange={(search) => replaceParameters({ search, page: undefined })}
          />
          {select(
            "Pool",
            "pool",
            "All pools",
            all.map((worker) => worker.pool),
          )}
          {select("State", "state", "All states", all.map(stateOf))}
        </div>
        {workers.length > 0 ? (
          <WorkerTable workers={workers} resources={resources} />
        ) : all.length > 0 ? (
          <Empty title="No worker matches these filters" icon="search" />
        ) : (
          <Empty title="No workers">
            <p>
              A <a href={href(["pools"])}>pool</a> starts machines when there is work for them.
            </p>
          </Empty>
        )}
        {cut && <Omission>Only the first {counted(all.length, "worker")} are listed.</Omission>}
      </Card>
    </>
  );
}

function WorkerTable({ workers, resources }: { workers: Worker[]; resources: Resource[] }) {
  const { items, next } = pageOf(workers);
  const link = (worker: Worker) => href(["workers", worker.name]);
  const name = (worker: Worker) => (
    <div class="name">
      <a class="row-link cut" href={link(worker)}>
        {worker.name}
      </a>
      <span class="muted cut">{worker.reason}</span>
    </div>
  );
  const machine = ({ labels }: Worker) =>
    [labels.instance_type, labels.lifecycle, labels.zone].filter(Boolean).join(" · ");
  return (
    <>
      <Table
        label="Workers"
        rows={items}
        id={(worker) => worker.name}
        href={link}
        columns={[
          { title: "Name", class: "grow", cell: name },
          { title: "State", cell: (worker) => <WorkerBadge worker={worker} /> },
          { title: "Tasks", class: "number", cell: (worker) => count(worker.running) },
          ...resources.map((resource) => ({
            title: RESOURCES[resource].title,
            cell: (worker: Worker) => <ResourceMeter worker={worker} resource={resource} />,
          })),
          { title: "Pool", cell: (worker) => <span class="cut">{worker.pool}</span> },
          {
            title: "Machine",
            class: "muted optional",
            cell: (worker) => <span class="cut">{machine(worker) || DASH}</span>,
          },
          { title: "Joined", class: "number muted optional", cell: (worker) => <When time={worker.joinTime} /> },
        ]}
      />
      <Pager next={next} />
    </>
  );
}
