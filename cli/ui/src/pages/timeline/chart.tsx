// The timeline's picture, with its axes and what the pointer does on it.

import type { Timeline } from "@proto/insights_pb";
import { useMemo, useState } from "preact/hooks";
import { capitalized, clock, count, counted, day, measured } from "../../format";
import { useCanvas, useWidth } from "../../parts/canvas";
import { Tooltip } from "../../parts/tooltip";
import { hrefWith, navigate, taskHref } from "../../route";
import { outcome, taskState } from "../../states";
import { WorkerLink } from "../task/columns";
import { type Band, type Bar, drawTimeline, layOut, type Span, spanOf, ticksOf } from "./picture";

/** A shorter drag is a click. */
const MIN_DRAG_PIXELS = 5;
const MIN_SPAN_MS = 10;

export function zoomHref({ from, to }: Span): string {
  return hrefWith({ start: Math.floor(from), end: Math.ceil(Math.max(to, from + MIN_SPAN_MS)) });
}

export function Chart({ timeline }: { timeline: Timeline }) {
  const [frame, width] = useWidth();
  const bands = useMemo(() => layOut(timeline), [timeline]);
  const span = spanOf(timeline);
  const ticks = ticksOf(span, width);
  const height = bands.reduce((sum, band) => sum + band.height, 0);
  const canvas = useCanvas(width, height, bands, (context) => drawTimeline(context, bands, span, ticks, width));
  const [pointer, setPointer] = useState<{ x: number; y: number }>();
  const [dragStart, setDragStart] = useState<number>();

  const timeAt = (x: number) => span.from + (x / width) * (span.to - span.from);
  const bandAt = (y: number) => bands.find((band) => y >= band.y && y < band.y + band.height);
  const barAt = (x: number, y: number) =>
    bandAt(y)?.bars.find(
      (bar) => y >= bar.y && y < bar.y + bar.height && bar.from <= timeAt(x + 2) && bar.to >= timeAt(x - 1),
    );
  const released = ({ offsetX: x, offsetY: y }: PointerEvent) => {
    if (dragStart === undefined) return;
    setDragStart(undefined);
    const attempt = barAt(x, y)?.attempt;
    if (Math.abs(x - dragStart) >= MIN_DRAG_PIXELS) {
      navigate(zoomHref({ from: timeAt(Math.min(x, dragStart)), to: timeAt(Math.max(x, dragStart)) }));
    } else if (attempt) navigate(taskHref(attempt.jobId, attempt.index, { attempt: attempt.attempt }));
  };
  const band = pointer && dragStart === undefined ? bandAt(pointer.y) : undefined;
  const bar = pointer && band && barAt(pointer.x, pointer.y);
  const tickText = (tick: number) => (clock(tick) === "00:00:00" ? day(tick) : clock(tick));
  return (
    <div class="timeline">
      <div class="timeline-day muted">{day(span.from)}</div>
      <div class="timeline-axis muted">
        {ticks.map((tick) => (
          <span key={tick} style={{ left: `${((tick - span.from) / (span.to - span.from)) * 100}%` }}>
            {tickText(tick)}
          </span>
        ))}
      </div>
      <ul class="timeline-workers">
        {bands.map(({ worker, label, height }) => (
          <li key={label} style={{ height: `${height}px` }}>
            {worker ? <WorkerLink name={worker} /> : label}
          </li>
        ))}
      </ul>
      <div ref={frame} class="picture">
        <canvas
          ref={canvas}
          class={bar ? undefined : "zoomable"}
          role="img"
          aria-label={`${counted(timeline.attemptCount, "attempt")} from ${clock(span.from)} to ${clock(span.to)}`}
          onPointerDown={({ button, offsetX, pointerId, currentTarget }) => {
            if (button !== 0) return;
            currentTarget.setPointerCapture(pointerId);
            setDragStart(offsetX);
          }}
          onPointerMove={({ offsetX, offsetY }) => setPointer({ x: Math.min(Math.max(offsetX, 0), width), y: offsetY })}
          onPointerLeave={() => setPointer(undefined)}
          onPointerCancel={() => setDragStart(undefined)}
          onPointerUp={released}
        />
        {pointer && dragStart !== undefined && (
          <div
            class="brush"
            style={{ left: `${Math.min(dragStart, pointer.x)}px`, width: `${Math.abs(pointer.x - dragStart)}px` }}
          />
        )}
        <Tooltip at={pointer && (bar ?? band?.occupancy) && { ...pointer, width }}>
          {bar ? <AttemptDetails bar={bar} /> : pointer && band && <Occupancy band={band} at={pointer.x / width} />}
        </Tooltip>
      </div>
    </div>
  );
}

function AttemptDetails({ bar: { attempt, from, to } }: { bar: Bar }) {
  const start = attempt.startMs === undefined ? undefined : Number(attempt.startMs);
  const result = outcome({ ...attempt, signal: 0 });
  return (
    <>
      <strong>{`Task ${attempt.jobId}.${attempt.index}, attempt ${attempt.attempt}`}</strong>
      <div>{capitalized([taskState(attempt.state), result].filter(Boolean).join(": "))}</div>
      <div>
        Assigned at {clock(from)}
        {start !== undefined && `, started after ${measured((start - from) / 1000)}`}
      </div>
      {start !== undefined && <div>Ran for {measured(Math.max(to - start, 0) / 1000)}</div>}
    </>
  );
}

function Occupancy({ band: { label, occupancy }, at }: { band: Band; at: number }) {
  const interval = Math.floor(at * (occupancy?.running.length ?? 0));
  return (
    <>
      <strong>{label}</strong>
      <div>{count(occupancy?.running[interval] ?? 0)} running on average</div>
      <div>{count(occupancy?.failed[interval] ?? 0)} failed, evicted or lost</div>
    </>
  );
}
