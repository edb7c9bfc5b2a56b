// The files that tasks have published, and those that failed attempts left.

import type { Job, Task } from "@proto/jobs_pb";
import { Cause } from "@proto/spec_pb";
import { bytes, count, counted } from "../../format";
import { useCaller } from "../../grid/caller";
import { type ListedFile, PAGE_SIZE, useResults } from "../../grid/lists";
import { calledFunction } from "../../logs/call-frames";
import { Command } from "../../parts/command";
import { Search } from "../../parts/fields";
import { Icon } from "../../parts/icon";
import { Card, Choices } from "../../parts/layout";
import { Pager } from "../../parts/pager";
import { Empty, Loaded, Omission } from "../../parts/placeholders";
import { Table } from "../../parts/table";
import { href, hrefWith, parameter, replaceParameters, taskHref } from "../../route";
import { ended, STATES, total } from "../../states";
import { BadIndexes, parseIndexes } from "./indexes";

const NAMED_FILES = 10;

/** The outputs of Python calls are pickles, which only the package reads. */
export const hasResults = (job: Job) => Boolean(job.spec?.outputs.length) && calledFunction(job) === undefined;

const title = (failed: boolean) => (failed ? "Files of failed attempts" : "Results");

const filesHref = ({ jobId, index }: Task, failed: boolean) =>
  href(["jobs", jobId, "results"], { tasks: index, failed: failed ? "yes" : undefined });

export function Results({ job }: { job: Job }) {
  const failed = parameter("failed") !== "";
  const ranges = parseIndexes(parameter("tasks"));
  const request = { jobId: job.id, ranges, failed, pageToken: parameter("page") };
  const answer = useResults(hasResults(job) ? request : undefined, ended(job.tasks) < job.taskCount ? 10 : 60);
  if (!hasResults(job)) {
    return (
      <Empty title="This job keeps no files">
        {calledFunction(job) === undefined ? (
          <p>
            To keep a directory, submit the job with <code>--out results/</code>.
          </p>
        ) : (
          <p>
            In Python, <code>{`client.job(${job.id}).results()`}</code> returns the values of its calls.
          </p>
        )}
      </Empty>
    );
  }
  const choices = [false, true].map((choice) => ({
    href: hrefWith({ failed: choice ? "yes" : undefined, page: undefined }),
    current: choice === failed,
    content: title(choice),
  }));
  const others = STATES.filter((state) => state !== "succeeded" && job.tasks?.[state]);
  return (
    <Card flush>
      <Choices label="Files" kind="tabs" choices={choices} />
      <div class="toolbar">
        <Search
          label="Indexes, such as 7 or 0-9,20"
          value={parameter("tasks")}
          onChange={(tasks) => replaceParameters({ tasks, page: undefined })}
        />
        <Command words={["job", "fetch", `${job.id}`, "--to", `job-${job.id}`, ...(failed ? ["--failed"] : [])]} />
      </div>
      {ranges ? (
        <Loaded answer={answer}>
          {({ items, next }) => (
            <>
              <FileTable jobId={job.id} files={items} failed={failed} />
              <Pager next={next} />
            </>
          )}
        </Loaded>
      ) : (
        <BadIndexes />
      )}
      {failed && (
        <Omission>
          The files of a failed or cancelled attempt are kept for a day. So are the other files of a task that published
          an unchanged input.
        </Omission>
      )}
      {!failed && others.length > 0 && (
        <Omission>
          No results from {counted(total(job.tasks, others), "task")}:{" "}
          {others.map((state) => `${count(total(job.tasks, [state]))} ${state}`).join(", ")}.
        </Omission>
      )}
      {!failed && job.revisions.length > 0 && (
        <Omission>
          Results that a retry has superseded are not listed. To download them, add <code>--revision N</code>.
        </Omission>
      )}
    </Card>
  );
}

const requestOf = ({ jobId, index }: Task, failed: boolean) => ({
  jobId,
  ranges: [{ first: index, last: index }],
  failed,
});

export function TaskFiles({ task, failed }: { task: Task; failed: boolean }) {
  const answer = useResults(requestOf(task, failed));
  if (failed && !answer.data?.items.length) return null;
  return (
    <Card title={title(failed)} note={failed && "kept for a day"} flush>
      <Loaded answer={answer}>
        {({ items, next }) => (
          <>
            <FileTable jobId={task.jobId} files={items.slice(0, PAGE_SIZE)} failed={failed} />
            {(next || items.length > PAGE_SIZE) && (
              <Omission>
                These are the first files. <a href={filesHref(task, failed)}>Show all</a>
              </Omission>
            )}
          </>
        )}
      </Loaded>
    </Card>
  );
}

/** The files of a task whose outputs were not published. Its `detail` has no names, because viewers read that. */
export function WrittenFiles({ job, task }: { job: Job; task: Task }) {
  const asks = useCaller().mayRead(job) && task.cause === Cause.STAGE_OUT;
  const page = useResults(asks ? requestOf(task, true) : undefined).data;
  const files = page?.items.filter(({ attempt }) => attempt === task.attempt) ?? [];
  if (files.length === 0) return null;
  return (
    <p class="written">
      <a href={filesHref(task, true)}>{`Task ${job.id}.${task.index} wrote`}</a>{" "}
      {files.slice(0, NAMED_FILES).map(({ path }, position) => (
        <bdi key={path}>
          {position > 0 && ", "}
          <code>{path}</code>
        </bdi>
      ))}
      {files.length > NAMED_FILES && " and more"}
    </p>
  );
}

function FileTable({ jobId, files, failed }: { jobId: bigint; files: ListedFile[]; failed: boolean }) {
  if (files.length === 0) return <Empty title="No files" />;
  return (
    <Table
      label={title(failed)}
      rows={files}
      id={({ index, url }) => `${index} ${url}`}
      columns={[
        { title: "Task", cell: ({ index }) => <a href={taskHref(jobId, index)}>{`${jobId}.${index}`}</a> },
        { title: "File", class: "grow", cell: (file) => <Download {...file} /> },
        files.some(({ unchangedInput }) => unchangedInput) && {
          title: "Note",
          cell: ({ unchangedInput }) => (unchangedInput ? "unchanged input" : ""),
        },
        failed && { title: "Attempt", class: "number", cell: ({ attempt }) => attempt },
        files.some(({ revision }) => revision) && {
          title: "Revision",
          class: "number",
          cell: ({ revision }) => revision,
        },
        { title: "Size", class: "number", cell: ({ size }) => bytes(size) },
        files.some((file) => !file.downloadUrl) && {
          title: "Object",
          class: "grow",
          cell: ({ url }) => (
            <code class="cut" title={url}>
              {url}
            </code>
          ),
        },
      ]}
    />
  );
}

/** The only link that leaves the page. The coordinator has signed its URL, and S3 answers with an attachment. */
function Download({ path, downloadUrl = "" }: ListedFile) {
  const name = (
    <span class="cut" title={path}>
      {path}
    </span>
  );
  if (!/^https?:\/\//.test(downloadUrl)) return name;
  return (
    <a class="name" href={downloadUrl} target="_blank" rel="noreferrer">
      <Icon name="download" />
      {name}
    </a>
  );
}
