// The geometry and the drawing of a task map.

import type { TaskMap } from "@proto/insights_pb";
import { type State, STATES } from "../../states";
import { colour } from "../../theme";

export interface Layout {
  columns: number;
  /** The distance from one cell to the next, in pixels. */
  pitch: number;
  height: number;
}

const MAX_PITCH = 28;
const MIN_PITCH = 6;
const TARGET_HEIGHT = 400;
/** The least part of a cell that a failed or running task takes, so that one in thousands is seen. */
const MIN_SHARE = 0.34;

/** The largest cells that fit. Rows of a round length make positions easy to count. */
export function layOut(cells: number, width: number): Layout {
  for (let pitch = MAX_PITCH; ; pitch--) {
    const fitting = Math.max(Math.floor(width / pitch), 1);
    const columns = fitting > 10 ? fitting - (fitting % 5) : fitting;
    const exact = cells > columns ? width / columns : pitch;
    const height = Math.ceil(cells / columns) * Math.floor(exact);
    if (height <= TARGET_HEIGHT || pitch === MIN_PITCH) return { columns, pitch: exact, height };
  }
}

/** A cell's rectangle in whole pixels, without the gap to its neighbours. */
export function cellBox({ columns, pitch }: Layout, cell: number) {
  const gap = pitch > 14 ? 2 : 1;
  const x = Math.round((cell % columns) * pitch);
  const width = Math.round(((cell % columns) + 1) * pitch) - x - gap;
  return { x, y: Math.floor(cell / columns) * Math.floor(pitch), width, height: Math.floor(pitch) - gap };
}

export function cellAt({ columns, pitch }: Layout, x: number, y: number): number {
  return Math.floor(y / Math.floor(pitch)) * columns + Math.min(Math.floor(x / pitch), columns - 1);
}

/** The states that occur in a cell, with their counts. */
export function cellCounts(map: TaskMap, cell: number): [State, number][] {
  return STATES.map((state): [State, number] => [state, map[state][cell] ?? 0]).filter(([, tasks]) => tasks > 0);
}

/** Each cell is a small stacked bar. */
export function drawMap(context: CanvasRenderingContext2D, map: TaskMap, layout: Layout): void {
  const colours = new Map(STATES.map((state) => [state, colour(state)]));
  context.strokeStyle = colour("surface");
  context.lineWidth = 1.5;
  for (let cell = 0; cell < map.cells; cell++) {
    const { x, y, width, height } = cellBox(layout, cell);
    const counts = cellCounts(map, cell);
    const tasks = counts.reduce((sum, [, count]) => sum + count, 0);
    const weight = ([state, count]: [State, number]) =>
      state === "failed" || state === "running" ? Math.max(count, tasks * MIN_SHARE) : count;
    const whole = counts.reduce((sum, entry) => sum + weight(entry), 0);
    let filled = 0;
    for (const entry of counts) {
      const top = Math.round((filled / whole) * height);
      filled += weight(entry);
      context.fillStyle = colours.get(entry[0]) ?? "";
      context.fillRect(x, y + top, width, Math.round((filled / whole) * height) - top);
    }
    if (map.failed[cell] === tasks && width >= 9) cross(context, x + width / 2, y + height / 2, width / 5);
  }
}

function cross(context: CanvasRenderingContext2D, x: number, y: number, radius: number): void {
  context.beginPath();
  for (const direction of [radius, -radius]) {
    context.moveTo(x - radius, y - direction);
    context.lineTo(x + radius, y + direction);
  }
  context.stroke();
}
