import { type Worker, WorkerState } from "@proto/workers_pb";
import { count, counted, DASH, words } from "../../format";
import { useWorkers } from "../../grid/lists";
import { When } from "../../parts/badges";
import { Search, Select } from "../../parts/fields";
import { Card, PageHeader, Stat } from "../../parts/layout";
import { pageOf, Pager } from "../../parts/pager";
import { Empty, Loaded, Omission } from "../../parts/placeholders";
import { Table } from "../../parts/table";
import { href, parameter, replaceParameters } from "../../route";
import { Fleet } from "./fleet";
import { reserved, type Resource, ResourceMeter, RESOURCES, WorkerBadge } from "./marks";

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
          note={unready > 0 ? `${count(unready)} not ready` : undefined}
        />
        <Stat name="Tasks" value={count(workers.reduce((sum, worker) => sum + worker.running, 0n))} />
        {resources.map((resource) => {
          const [{ title, format }, [used, total]] = [RESOURCES[resource], reserved(workers, resource)];
          return <Stat key={title} name={`${title} reserved`} value={format(used)} note={`of ${format(total)}`} />;
        })}
      </div>
      {workers.length > 0 && <Fleet workers={workers} />}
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
      <span class="muted cut" title={worker.reason}>
        {worker.reason}
      </span>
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
