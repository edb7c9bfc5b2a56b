// The logs of several tasks or nodes, interleaved.

import type { Job } from "@proto/jobs_pb";
import { useTasks } from "../../grid/lists";
import { calledFunction } from "../../logs/call-frames";
import { LogViewer } from "../../logs/viewer";
import { Omission, Problem } from "../../parts/placeholders";
import { parameter, replaceParameters } from "../../route";
import { AttemptSelect, chosenAttempt } from "../task/attempt-select";
import { BadIndexes, parseIndexes } from "./indexes";

/** Each task takes a stream, and a socket has 64. */
const MAX_TASKS = 16;

export function JobLogs({ job }: { job: Job }) {
  const ranges = parseIndexes(parameter("tasks"));
  const answer = useTasks({ jobId: job.id, ranges, pageSize: MAX_TASKS }, { keep: true });
  const tasks = ranges && answer.data?.items;
  const latest = Math.max(...(tasks ?? []).map((task) => task.attempt), 0);
  const chosen = chosenAttempt(latest);
  const sources = tasks
    ?.filter((task) => task.attempt >= (chosen ?? 1))
    .map(({ index, attempt }) => ({ jobId: job.id, index, attempt: chosen ?? attempt, called: calledFunction(job) }));
  const noun = job.nodes ? "Nodes" : "Tasks";
  const obstacle = !ranges ? <BadIndexes /> : answer.error && <Problem error={answer.error} />;
  return (
    <>
      <LogViewer sources={sources} obstacle={obstacle}>
        {job.taskCount > 1n && (
          <input
            type="text"
            class="short"
            aria-label={`${noun} to show`}
            placeholder={`${noun}, e.g. 0-3`}
            key={parameter("tasks")}
            defaultValue={parameter("tasks")}
            onChange={({ currentTarget }) => replaceParameters({ tasks: currentTarget.value })}
          />
        )}
        <AttemptSelect latest={latest} />
      </LogViewer>
      {tasks?.length === MAX_TASKS && answer.data?.next && (
        <Omission>
          This view shows the first {MAX_TASKS} {noun.toLowerCase()}. To see others, enter their indexes above.
        </Omission>
      )}
    </>
  );
}
