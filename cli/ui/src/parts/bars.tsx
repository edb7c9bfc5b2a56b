// Bars for progress and for the use of a capacity.

import type { TaskCounts } from "@proto/jobs_pb";
import type { ComponentChildren } from "preact";
import { count } from "../format";
import { STATES, total } from "../states";

export function describeCounts(counts: TaskCounts | undefined): string {
  return STATES.filter((state) => counts?.[state])
    .map((state) => `${count(total(counts, [state]))} ${state}`)
    .join(", ");
}

/** One segment for each state. Even one failed task in a million stays visible. */
export function StateBar({ counts }: { counts: TaskCounts | undefined }) {
  const description = describeCounts(counts) || "no tasks";
  return (
    <span class="bar" role="img" aria-label={description} title={description}>
      {STATES.filter((state) => counts?.[state]).map((state) => (
        <span key={state} class={`fill tone-${state}`} style={{ flexGrow: total(counts, [state]) }} />
      ))}
    </span>
  );
}

/** A bar that is filled to `fraction`, followed by the same in words. */
export function Meter({ fraction, children }: { fraction: number; children: ComponentChildren }) {
  return (
    <span class="meter">
      <span class="bar" aria-hidden="true">
        {fraction > 0 && <span class="fill tone-running" style={{ width: `${Math.min(fraction, 1) * 100}%` }} />}
      </span>
      <span>{children}</span>
    </span>
  );
}

/** The key to a picture's colours. */
export function Legend({ entries }: { entries: [tone: string, text: string][] }) {
  return (
    <ul class="legend">
      {entries.map(([tone, text]) => (
        <li key={tone}>
          <span class={`swatch fill tone-${tone}`} />
          {text}
        </li>
      ))}
    </ul>
  );
}
