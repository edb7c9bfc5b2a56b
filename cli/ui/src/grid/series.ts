// Time series of the grid, its queues and its pools.

import { InsightService, type SeriesMetric, type SeriesScope, type SeriesSet } from "@proto/insights_pb";
import { useQuery } from "./query";

export const HOUR = 3600;

export function useSeries(scope: SeriesScope, name = "", windowSeconds = HOUR, maxPoints = 360) {
  const request = { scope, name, window: { seconds: BigInt(windowSeconds) }, maxPoints };
  return useQuery(InsightService.method.getSeries, request, { every: 5 });
}

export function findSeries(set: SeriesSet | undefined, metric: SeriesMetric, name = "") {
  return set?.series.find((series) => series.metric === metric && series.name === name);
}

/** The position of the first sample, so that a young grid's history fills its chart. */
export function firstSample(values: number[]): number {
  return Math.max(
    values.findIndex((value) => !Number.isNaN(value)),
    0,
  );
}
