// The use of a task's GPUs, with the advice that `millgrid show` gives.

import type { Task } from "@proto/jobs_pb";

const IDLE_PERCENT = 10;
const MIN_ADVISED_SECONDS = 300;
const SATURATED_SHARE = 0.9;

export function gpuUse(percent: number): string {
  return `${percent}% busy`;
}

/** What to do about the GPUs of a task that asked for these CPUs, if they were idle. */
export function gpuAdvice({ gpuUsage, cpuSeconds, seconds }: Task, cpuMilli: number): string | undefined {
  if (gpuUsage?.utilizationPercent === undefined) return undefined;
  if (gpuUsage.utilizationPercent >= IDLE_PERCENT || gpuUsage.measuredSeconds < MIN_ADVISED_SECONDS) return undefined;

  const isSaturated = cpuSeconds >= ((seconds * cpuMilli) / 1000) * SATURATED_SHARE;
  if (isSaturated) return `the CPUs were saturated, so try \`--cpus ${Math.ceil((cpuMilli * 2) / 1000)}\``;
  return "check that the program uses CUDA";
}
