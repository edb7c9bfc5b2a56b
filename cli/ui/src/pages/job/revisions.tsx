// The settings that retries have changed.

import type { Job, Revision } from "@proto/jobs_pb";
import { DASH, resources, seconds, span } from "../../format";
import { When } from "../../parts/badges";
import { Card } from "../../parts/layout";
import { Table } from "../../parts/table";

export const findRevision = (job: Job | undefined, number: number) =>
  job?.revisions.find((one) => one.number === number);

const project = ({ projectHash }: Revision) =>
  Array.from(projectHash.subarray(0, 6), (byte) => byte.toString(16).padStart(2, "0")).join("");

/** A project's git commit, marked if the project differed from it; empty without one. */
export const commit = ({ gitCommit, gitDirty }: { gitCommit: string; gitDirty: boolean }) =>
  gitCommit && gitCommit.slice(0, 12) + (gitDirty ? " (dirty)" : "");

const timeLimit = ({ timeLimit }: Revision) => (seconds(timeLimit) > 0 ? span(seconds(timeLimit)) : "none");

/** The variables that differ between two revisions. Their values may be passwords, and are left out. */
const variables = ({ env }: Revision, earlier: Revision) =>
  Object.keys(env)
    .filter((name) => env[name] !== earlier.env[name])
    .sort();

/** `0, as submitted`, or a revision's number with its differences from that. */
export function describeRevision(job: Job | undefined, number: number): string {
  const [first, revision] = [findRevision(job, 0), findRevision(job, number)];
  if (!first || !revision) return "";
  if (number === 0) return "0, as submitted";
  const settings: ((one: Revision) => string)[] = [
    (one) => resources(one.resources),
    (one) => `time limit ${timeLimit(one)}`,
    (one) => `project ${project(one)}`,
    (one) => `image ${one.image}`,
  ];
  const changes = settings.filter((text) => text(revision) !== text(first)).map((text) => text(revision));
  changes.push(...variables(revision, first).map((name) => `a new ${name}`));
  return changes.length > 0 ? `${number}, with ${changes.join(", ")}` : `${number}`;
}

export function Revisions({ job }: { job: Job }) {
  const { revisions } = job;
  if (revisions.length === 0) return null;
  const changed = (one: Revision) => variables(one, findRevision(job, one.number - 1) ?? one).join(", ");
  return (
    <Card title="Revisions" note="new attempts run the newest" flush>
      <Table
        label="Revisions"
        rows={revisions.toReversed()}
        id={({ number }) => `${number}`}
        columns={[
          { title: "Revision", cell: ({ number }) => number || "0, as submitted" },
          { title: "Created", cell: (one) => <When time={one.createTime} /> },
          { title: "Resources", cell: (one) => resources(one.resources) },
          { title: "Time limit", cell: timeLimit },
          revisions.some(project) && { title: "Project", cell: (one) => <code>{project(one) || DASH}</code> },
          revisions.some(commit) && { title: "Commit", cell: (one) => <code>{commit(one) || DASH}</code> },
          revisions.some((one) => one.image) && { title: "Image", cell: (one) => one.image || DASH },
          revisions.some(changed) && { title: "Changed variables", cell: (one) => changed(one) || DASH },
        ]}
      />
    </Card>
  );
}
