import { type Job, type Task, TaskState } from "@proto/jobs_pb";
import { SelectionBar } from "../../actions/job-actions";
import { useCaller } from "../../grid/caller";
import { useTasks } from "../../grid/lists";
import { Search } from "../../parts/fields";
import { Card } from "../../parts/layout";
import { Pager } from "../../parts/pager";
import { Empty, Loaded } from "../../parts/placeholders";
import { useSelection } from "../../parts/selection";
import { StateTabs } from "../../parts/state-tabs";
import { Table } from "../../parts/table";
import { parameter, replaceParameters, taskHref } from "../../route";
import { parseStates } from "../../states";
import { runColumns } from "../task/columns";
import { RowSummary } from "../task/row";
import { BadIndexes, parseIndexes } from "./indexes";

const TABS = ["running", "leased", "queued", "waiting", "failed", "succeeded", "cancelled", "skipped"] as const;

export function Tasks({ job }: { job: Job }) {
  const ranges = parseIndexes(parameter("tasks"));
  const states = parseStates(TaskState, parameter("state"));
  const page = useTasks({ jobId: job.id, ranges, states, rows: true, pageToken: parameter("page") }, { keep: true });
  return (
    <Card flush>
      <StateTabs states={TABS} counts={job.tasks} />
      <div class="toolbar">
        <Search
          label="Indexes, such as 7 or 0-9,20"
          value={parameter("tasks")}
          onChange={(tasks) => replaceParameters({ tasks, page: undefined })}
        />
      </div>
      {ranges ? (
        <Loaded answer={page}>
          {({ items, next }) => (
            <>
              {items.length > 0 ? (
                <TaskTable job={job} tasks={items} />
              ) : (
                <Empty title="No task matches" icon="search" />
              )}
              <Pager next={next} />
            </>
          )}
        </Loaded>
      ) : (
        <BadIndexes />
      )}
    </Card>
  );
}

const id = (task: Task) => `task ${task.jobId}.${task.index}`;

function TaskTable({ job, tasks }: { job: Job; tasks: Task[] }) {
  const selection = useSelection(tasks, id);
  // The nodes of a multi-node job are cancelled and retried only together.
  const selectable = useCaller().mayChange(job) && job.nodes === 0;
  const link = (task: Task) => <a class="row-link" href={taskHref(job.id, task.index)}>{`${job.id}.${task.index}`}</a>;
  return (
    <>
      <Table
        label="Tasks"
        rows={tasks}
        id={id}
        href={(task) => taskHref(job.id, task.index)}
        selection={selectable ? selection : undefined}
        columns={[
          { title: job.nodes ? "Node" : "Task", cell: link },
          tasks.some((task) => task.row) && {
            title: "Row",
            class: "grow",
            cell: (task) => <RowSummary row={task.row} />,
          },
          ...runColumns,
          { title: "Attempts", class: "number", cell: (task) => task.attempt },
        ]}
      />
      <SelectionBar selection={selection} targets={[{ job, tasks: selection.rows }]} />
    </>
  );
}
