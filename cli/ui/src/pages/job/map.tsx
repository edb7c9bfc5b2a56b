// A map of all tasks, which zooms in to a single one. The URL's `first` and `count` hold the visible part.

import { InsightService, type TaskMap } from "@proto/insights_pb";
import type { Job } from "@proto/jobs_pb";
import { useState } from "preact/hooks";
import { count, counted } from "../../format";
import { useQuery } from "../../grid/query";
import { useCanvas, useWidth } from "../../parts/canvas";
import { Icon } from "../../parts/icon";
import { Card } from "../../parts/layout";
import { Loaded } from "../../parts/placeholders";
import { Tooltip } from "../../parts/tooltip";
import { hrefWith, navigate, parameter, taskHref } from "../../route";
import { cellAt, cellBox, cellCounts, drawMap, layOut } from "./map-picture";

const CELLS = 2500;
/** A zoom shows at least this many tasks, so that the chosen ones have some context. */
const MIN_ZOOMED_TASKS = 500;

function ordinal(name: string, below: bigint): number {
  const value = Math.trunc(Number(parameter(name)));
  return value > 0 && value < below ? value : 0;
}

/** A link to `size` tasks around the ordinal `middle`. */
function zoomHref(map: TaskMap, middle: number, size: number): string {
  if (size >= map.taskCount) return hrefWith({ first: undefined, count: undefined });
  const first = Math.min(Math.max(Math.ceil(middle - size / 2), 0), map.taskCount - size);
  return hrefWith({ first, count: size });
}

export function TaskMapCard({ job }: { job: Job }) {
  const part = { first: ordinal("first", job.taskCount), count: ordinal("count", job.taskCount) };
  const answer = useQuery(InsightService.method.getTaskMap, { jobId: job.id, ...part, cells: CELLS }, { keep: true });
  const map = answer.data;
  const zoomed = map && map.count < map.taskCount;
  const note = map && [
    zoomed && `tasks ${map.firstIndexes[0] ?? ""} to ${map.lastIndexes.at(-1) ?? ""}`,
    map.tasksPerCell > 1 ? `${count(map.tasksPerCell)} tasks per cell; click to zoom in` : "click a task to open it",
  ];
  const controls = zoomed && (
    <a class="button" href={zoomHref(map, map.first + map.count / 2, map.count * CELLS)}>
      <Icon name="minus" />
      Zoom out
    </a>
  );
  return (
    <Card title="Task map" note={note?.filter(Boolean).join(" · ")} controls={controls}>
      <Loaded answer={answer}>{(map) => <Picture jobId={job.id} map={map} />}</Loaded>
    </Card>
  );
}

function Picture({ jobId, map }: { jobId: bigint; map: TaskMap }) {
  const [frame, width] = useWidth();
  const layout = layOut(map.cells, width);
  const canvas = useCanvas(width, layout.height, map, (context) => drawMap(context, map, layout));
  const [pointed, setPointed] = useState<number>();
  const cell = pointed !== undefined && pointed < map.cells ? pointed : undefined;

  const open = (cell: number) => {
    const index = map.firstIndexes[cell];
    if (index === undefined) return;
    const middle = map.first + (cell + 0.5) * map.tasksPerCell;
    if (map.tasksPerCell === 1) navigate(taskHref(jobId, index));
    else navigate(zoomHref(map, middle, Math.max(map.tasksPerCell, MIN_ZOOMED_TASKS)));
  };
  const pressed = (event: KeyboardEvent) => {
    const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -layout.columns, ArrowDown: layout.columns }[event.key];
    if (step !== undefined) setPointed(cell === undefined ? 0 : Math.min(Math.max(cell + step, 0), map.cells - 1));
    else if (event.key === "Enter" && cell !== undefined) open(cell);
    else return;
    event.preventDefault();
  };
  const box = cell === undefined ? undefined : cellBox(layout, cell);
  return (
    <div ref={frame} class="picture">
      <canvas
        ref={canvas}
        role="application"
        aria-label={`Map of ${counted(map.count, "task")}. The arrow keys choose a cell, and Enter opens it.`}
        tabIndex={0}
        onMouseMove={({ offsetX, offsetY }) => setPointed(cellAt(layout, offsetX, offsetY))}
        onMouseLeave={() => setPointed(undefined)}
        onBlur={() => setPointed(undefined)}
        onClick={({ offsetX, offsetY }) => open(cellAt(layout, offsetX, offsetY))}
        onKeyDown={pressed}
      />
      {box && (
        <div
          class="cursor"
          style={{ left: `${box.x}px`, top: `${box.y}px`, width: `${box.width}px`, height: `${box.height}px` }}
        />
      )}
      <Tooltip at={box && { x: box.x + box.width / 2, y: box.y + box.height, width }}>
        {cell !== undefined && <CellDetails jobId={jobId} map={map} cell={cell} />}
      </Tooltip>
    </div>
  );
}

function CellDetails({ jobId, map, cell }: { jobId: bigint; map: TaskMap; cell: number }) {
  const [first = 0n, last = 0n] = [map.firstIndexes[cell], map.lastIndexes[cell]];
  return (
    <>
      <strong>{first === last ? `Task ${jobId}.${first}` : `Tasks ${first} to ${last}`}</strong>
      {cellCounts(map, cell).map(([state, tasks]) => (
        <div key={state}>
          <span class={`swatch fill tone-${state}`} /> {first !== last && count(tasks)} {state}
        </div>
      ))}
    </>
  );
}
