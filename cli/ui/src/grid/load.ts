// What running tasks use, and how many tasks can't start yet.

import { CountJobsRequest_GroupBy as GroupBy, InsightService } from "@proto/insights_pb";
import { JobService, JobState } from "@proto/jobs_pb";
import { useQuery } from "./query";

/** The progress and usage of a job's running tasks, or of one of them. */
export function useProgress(running: boolean, jobId: bigint, index?: bigint) {
  const request = running ? { jobIds: [jobId], index, usage: true } : undefined;
  return useQuery(JobService.method.listProgress, request, { every: 5 }).data?.progress[0];
}

/**
 * Queues and series count a task that waits for its start time or for another job as queued. The returned function
 * splits such a count: the grid's, a queue's by its name, or within `queue` an owner's.
 */
export function useBacklog(queue?: string) {
  const filter = { all: true, queue, states: [JobState.WAITING, JobState.QUEUED, JobState.RUNNING] };
  const counts = useQuery(InsightService.method.countJobs, {
    filter,
    groupBy: queue ? GroupBy.OWNER : GroupBy.QUEUE,
  }).data;
  return (backlog: number | bigint, key?: string) => {
    const group = key === undefined ? counts?.total : counts?.groups.find((group) => group.key === key);
    const waiting = Math.min(Number(group?.tasks?.waiting ?? 0), Number(backlog));
    return { queued: Number(backlog) - waiting, waiting };
  };
}
