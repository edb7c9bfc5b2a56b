// The filter of the list of jobs, which lives in the URL.

import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { JobState } from "@proto/jobs_pb";
import { useCaller } from "../../grid/caller";
import { type JobFilter, useQueues } from "../../grid/lists";
import { Search, Select } from "../../parts/fields";
import { Icon } from "../../parts/icon";
import {
  href,
  hrefWith,
  jobHref,
  navigate,
  type Parameters,
  parameter,
  parseId,
  replaceParameters,
  route,
  taskHref,
} from "../../route";
import { parseStates } from "../../states";

const AGES = new Map([
  ["1h", { hours: 1, text: "Last hour" }],
  ["24h", { hours: 24, text: "Last 24 hours" }],
  ["7d", { hours: 168, text: "Last 7 days" }],
]);
const MINUTE_MS = 60_000;

/** Each label is a parameter of its own, such as `label.team=ml`. */
const LABEL = "label.";

export const labelFilter = (key: string, value: string): Parameters => ({ [LABEL + key]: value });

function labels(): [string, string][] {
  return [...route.value.query]
    .filter(([name]) => name.startsWith(LABEL))
    .map(([name, value]) => [name.slice(LABEL.length), value]);
}

/** The filter without its states. */
export function currentFilter(): JobFilter {
  const hours = AGES.get(parameter("since"))?.hours;
  // Whole minutes keep the request, and so its shared answer, the same from one rendering to the next.
  const minute = Math.floor(Date.now() / MINUTE_MS);
  return {
    all: true,
    nameContains: parameter("name"),
    owner: parameter("owner"),
    queue: parameter("queue"),
    worker: parameter("worker"),
    labels: Object.fromEntries(labels()),
    createdAfter: hours === undefined ? undefined : timestampFromMs((minute - hours * 60) * MINUTE_MS),
  };
}

export const currentStates = () => parseStates(JobState, parameter("state"));

export function isFiltered(): boolean {
  return labels().length > 0 || ["name", "owner", "queue", "worker", "since", "state"].some(parameter);
}

/** A link to the first page of jobs that match `changes`, and on the list of jobs also its current filter. */
export function narrowed(changes: Parameters): string {
  const onList = route.value.path.length === 0 || route.value.path.join() === "jobs";
  return onList ? hrefWith({ ...changes, page: undefined }) : href(["jobs"], changes);
}

const change = (changes: Parameters) => replaceParameters({ ...changes, page: undefined });

/** Enter opens a job or a task by its id, and turns `key=value` into a filter by label. */
function submitSearch(text: string): void {
  const [, job, task] = /^(\d+)(?:\.(\d+))?$/.exec(text.trim()) ?? [];
  const [, key, value] = /^([^=\s]+)=(.+)$/.exec(text.trim()) ?? [];
  const [id, index] = [parseId(job), parseId(task)];
  if (id) {
    change({ name: undefined });
    navigate(index === undefined ? jobHref(id) : taskHref(id, index));
  } else if (key && value) change({ name: undefined, ...labelFilter(key, value) });
}

export function FilterBar({ labelKeys }: { labelKeys: string[] }) {
  const me = useCaller().info?.name;
  const queues = useQueues({ every: 30 }).data?.items ?? [];
  const select = (label: string, name: string, options: [string, string][]) => (
    <Select label={label} value={parameter(name)} options={options} onChange={(value) => change({ [name]: value })} />
  );
  const chips = labels().map(([key, value]) => ({ name: LABEL + key, text: `${key}=${value}` }));
  if (parameter("worker")) chips.push({ name: "worker", text: `on ${parameter("worker")}` });
  return (
    <div class="toolbar">
      <Search
        label="Name, job ID or label=value"
        value={parameter("name")}
        onChange={(name) => change({ name })}
        onEnter={submitSearch}
      />
      {select("Owner", "owner", [["", "Everyone"], ...(me ? [[me, "My jobs"] satisfies [string, string]] : [])])}
      {select("Queue", "queue", [["", "All queues"], ...queues.map(({ name }): [string, string] => [name, name])])}
      {select("Submitted", "since", [
        ["", "Any time"],
        ...[...AGES].map(([age, { text }]): [string, string] => [age, text]),
      ])}
      {chips.map(({ name, text }) => (
        <a
          key={name}
          class="button chip"
          href={narrowed({ [name]: undefined })}
          aria-label={`Remove the filter ${text}`}
        >
          <span class="cut">{text}</span>
          <Icon name="close" />
        </a>
      ))}
      {isFiltered() && <a href={href(["jobs"], { group: parameter("group") })}>Clear filters</a>}
      <div class="controls">
        {select("Group by", "group", [
          ["", "No grouping"],
          ["owner", "By owner"],
          ["queue", "By queue"],
          ["name", "By name"],
          ...labelKeys.map((key): [string, string] => [LABEL + key, `By label ${key}`]),
        ])}
      </div>
    </div>
  );
}

/** The label that the list is grouped by, if any. */
export function groupLabel(): string {
  return parameter("group").startsWith(LABEL) ? parameter("group").slice(LABEL.length) : "";
}
