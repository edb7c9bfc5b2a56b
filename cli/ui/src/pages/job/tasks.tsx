import { type Job, type Task, TaskState } from "@proto/jobs_pb";
import { useMemo } from "preact/hooks";
import { SelectionBar } from "../../actions/job-actions";
import { counted } from "../../format";
import { useCaller } from "../../grid/caller";
import { MAX_ITEMS, type Page, PAGE_SIZE, useTasks } from "../../grid/lists";
import { useProgress } from "../../grid/load";
import { Search } from "../../parts/fields";
import { Card } from "../../parts/layout";
import { pageOf, Pager } from "../../parts/pager";
import { Empty, Loaded, Omission } from "../../parts/placeholders";
import { useSelection } from "../../parts/selection";
import { StateTabs } from "../../parts/state-tabs";
import { Table } from "../../parts/table";
import { parameter, replaceParameters, taskHref } from "../../route";
import { compareValues, parseFilter, parseRow } from "../../rows";
import { parseStates } from "../../states";
import { gpuColumns, type RunColumn, runColumns } from "../task/columns";
import { BadIndexes, parseIndexes } from "./indexes";
import { describeRevision } from "./revisions";

const TABS = ["running", "leased", "queued", "waiting", "failed", "succeeded", "cancelled", "skipped"] as const;
const MAX_PARAMETER_COLUMNS = 20;

/** The grid lists tasks only by index and state, so the page reads many at once to sort or filter them. */
const isArranged = () => parameter("sort") !== "" || parameter("where") !== "";

export function Tasks({ job }: { job: Job }) {
  const ranges = parseIndexes(parameter("tasks"));
  const states = parseStates(TaskState, parameter("state"));
  const paging = isArranged() ? { pageSize: MAX_ITEMS } : { pageToken: parameter("page") };
  const every = isArranged() && job.taskCount > 1000n ? 30 : 3;
  const page = useTasks({ jobId: job.id, ranges, states, rows: true, ...paging }, { keep: true, every });
  const hasRows = useCaller().mayRead(job) && job.spec?.array?.rows !== undefined;
  return (
    <Card flush>
      <StateTabs states={TABS} counts={job.tasks} />
      <div class="toolbar">
        <Search
          label="Indexes, such as 7 or 0-9,20"
          value={parameter("tasks")}
          onChange={(tasks) => replaceParameters({ tasks, page: undefined })}
        />
        {hasRows && (
          <Search
            label="Parameters, such as seed=3"
            value={parameter("where")}
            onChange={(where) => replaceParameters({ where, page: undefined })}
          />
        )}
      </div>
      {ranges ? <Loaded answer={page}>{(read) => <TaskTable job={job} read={read} />}</Loaded> : <BadIndexes />}
    </Card>
  );
}

const id = (task: Task) => `task ${task.jobId}.${task.index}`;

function sorted(tasks: Task[], columns: RunColumn<Task>[], sort: string): Task[] {
  const value = columns.find((column) => column.sort === sort.replace(/^-/, ""))?.value;
  if (!value) return tasks;
  const direction = sort.startsWith("-") ? -1 : 1;
  // Tasks without a value come last in both directions.
  return tasks
    .map((task) => ({ task, text: String(value(task) ?? "") }))
    .sort((one, other) => Number(!one.text) - Number(!other.text) || direction * compareValues(one.text, other.text))
    .map(({ task }) => task);
}

function TaskTable({ job, read }: { job: Job; read: Page<Task> }) {
  const rows = useMemo(() => new Map(read.items.map((task) => [task, parseRow(task.row)])), [read]);
  const names = useMemo(() => [...new Set([...rows.values()].flatMap((row) => [...row.keys()]))], [rows]);
  const progress = useProgress(Boolean(job.tasks?.running), job.id);
  const live = new Map(progress?.usage.map((usage) => [usage.index, usage]));
  const columns = [
    ...names.slice(0, MAX_PARAMETER_COLUMNS).map((name): RunColumn<Task> => {
      const value = (task: Task) => rows.get(task)?.get(name);
      const cell = (task: Task) => (
        <bdi class="cut" title={value(task)}>
          {value(task)}
        </bdi>
      );
      return { title: name, sort: `row.${name}`, value, cell };
    }),
    ...[...runColumns<Task>((task) => live.get(task.index)), ...gpuColumns(read.items)].map((column) => ({
      ...column,
      sort: column.value && column.title.toLowerCase(),
    })),
  ];
  const [where, sort] = [parameter("where"), parameter("sort")];
  const arranged = useMemo(() => {
    const matches = parseFilter(where);
    return sorted(
      [...rows].flatMap(([task, row]) => (matches(row) ? [task] : [])),
      columns,
      sort,
    );
  }, [rows, where, sort, progress]);
  // For a moment after a sort is removed, `read` is still the long list.
  const { items: tasks, next } = isArranged() ? pageOf(arranged) : { ...read, items: read.items.slice(0, PAGE_SIZE) };

  const selection = useSelection(tasks, id);
  // The nodes of a multi-node job are cancelled and retried only together.
  const selectable = useCaller().mayChange(job) && job.nodes === 0;
  const link = (task: Task) => <a class="row-link" href={taskHref(job.id, task.index)}>{`${job.id}.${task.index}`}</a>;
  const revision = (task: Task) =>
    task.attempt > 0 && <span title={describeRevision(job, task.revision)}>{task.revision}</span>;
  return (
    <>
      {tasks.length === 0 ? (
        <Empty title="No task matches" icon="search" />
      ) : (
        <Table
          label="Tasks"
          rows={tasks}
          id={id}
          href={(task) => taskHref(job.id, task.index)}
          selection={selectable ? selection : undefined}
          columns={[
            { title: job.nodes ? "Node" : "Task", cell: link },
            ...columns,
            { title: "Attempts", class: "number", cell: (task) => task.attempt },
            job.revisions.length > 0 && { title: "Revision", class: "number", cell: revision },
          ]}
        />
      )}
      <Pager next={next} />
      {isArranged() && read.next && (
        <Omission>
          Only the first {counted(read.items.length, "task")} are sorted and filtered. To see others, choose a state or
          enter their indexes.
        </Omission>
      )}
      {names.length > MAX_PARAMETER_COLUMNS && (
        <Omission>The table has the first {MAX_PARAMETER_COLUMNS} parameters. A task's page has all.</Omission>
      )}
      <SelectionBar selection={selection} targets={[{ job, tasks: selection.rows }]} />
    </>
  );
}
