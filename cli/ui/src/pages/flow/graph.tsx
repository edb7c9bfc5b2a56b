// The jobs that a job is connected to by dependencies.

import { type Flow, InsightService } from "@proto/insights_pb";
import type { Job } from "@proto/jobs_pb";
import { useMemo } from "preact/hooks";
import { count, counted } from "../../format";
import { useQuery } from "../../grid/query";
import { StateBar } from "../../parts/bars";
import { useWidth } from "../../parts/canvas";
import { Toggle } from "../../parts/fields";
import { Icon } from "../../parts/icon";
import { Card } from "../../parts/layout";
import { Empty, Loaded, Omission } from "../../parts/placeholders";
import { href, jobHref, parameter, replaceParameters } from "../../route";
import { ended, total } from "../../states";
import { graphOf, MAX_NODES, type Node, NODE_HEIGHT, NODE_WIDTH, place, type Point } from "./model";

/** Below this scale the names can't be read, and the graph scrolls instead. */
const MIN_SCALE = 0.55;

export function FlowGraph({ job }: { job: Job }) {
  const answer = useQuery(InsightService.method.getFlow, { jobId: job.id }, { every: 5 });
  const flow = answer.data;
  const connected = flow && flow.jobs.length > 1;
  const fit = parameter("size") !== "full";
  const toggle = (
    <Toggle label="Fit to width" checked={fit} onChange={(on) => replaceParameters({ size: on ? "" : "full" })} />
  );
  return (
    <Card title="Flow" note={connected && counted(flow.jobs.length, "job")} controls={connected && toggle} flush>
      <Loaded answer={answer}>
        {(flow) =>
          connected ? (
            <Picture flow={flow} current={job.id} fit={fit} />
          ) : (
            <Empty title="This job has no dependencies">
              <p>
                Jobs that are connected by <code>--after</code> or in a job file appear here as a graph.
              </p>
            </Empty>
          )
        }
      </Loaded>
      {flow && flow.hiddenJobs > 0 && (
        <Omission>Not shown: {counted(flow.hiddenJobs, "job")} that you may not see, or that no longer exist.</Omission>
      )}
      {flow?.truncated && <Omission>The flow is larger. Only the jobs nearest to this one are shown.</Omission>}
    </Card>
  );
}

/** A smooth line that leaves and reaches each point horizontally. */
function curve(points: Point[]): string {
  return points
    .map(({ x, y }, position) => {
      const last = points[position - 1];
      return last ? `C${(last.x + x) / 2},${last.y} ${(last.x + x) / 2},${y} ${x},${y}` : `M${x},${y}`;
    })
    .join("");
}

function Picture({ flow, current, fit }: { flow: Flow; current: bigint; fit: boolean }) {
  const [frame, available] = useWidth();
  const graph = useMemo(() => graphOf(flow, current), [flow, current]);
  const shape = JSON.stringify([graph.nodes.map((node) => node.key), graph.edges]);
  const { width, height, nodes, edges } = useMemo(() => place(graph), [shape]);
  const scale = fit ? Math.max(Math.min(available / width, 1), MIN_SCALE) : 1;
  const side = (key: string, direction: number): Point => {
    const { x = 0, y = 0 } = nodes.get(key) ?? {};
    return { x: x + (direction * NODE_WIDTH) / 2, y };
  };
  return (
    <>
      <div ref={frame} class="flow">
        <div class="flow-sheet" style={{ width: `${width}px`, height: `${height}px`, zoom: scale }}>
          <svg width={width} height={height} aria-hidden="true">
            {graph.edges.map(({ from, to, label }, position) => {
              const end = side(to, -1);
              const points = [side(from, 1), ...(edges[position] ?? []), { ...end, x: end.x - 6 }];
              const bend = points.at(-2) ?? end;
              return (
                <g key={position} class={label ? "conditional" : undefined}>
                  <path class="edge" d={curve(points)} />
                  <path class="arrow" d={`M${end.x},${end.y}l-7,-4v8z`} />
                  {label && (
                    <text x={(bend.x + end.x) / 2 - 3} y={(bend.y + end.y) / 2 + 4}>
                      {label}
                    </text>
                  )}
                </g>
              );
            })}
          </svg>
          {graph.nodes.map((node) => (
            <NodeBox key={node.key} node={node} at={side(node.key, -1)} current={current} />
          ))}
        </div>
      </div>
      {graph.folded && <Omission>The flow is large, so jobs whose names differ only in digits share a box.</Omission>}
      {graph.cut && <Omission>Only {MAX_NODES} boxes and some of their dependencies are shown.</Omission>}
    </>
  );
}

function NodeBox({ node: { name, jobs, state, tasks }, at, current }: { node: Node; at: Point; current: bigint }) {
  const only = jobs.length === 1 ? jobs[0] : undefined;
  const commonPart = name.split("*").reduce((longest, part) => (part.length > longest.length ? part : longest));
  return (
    <a
      class={`flow-node tone-${state}`}
      href={only ? jobHref(only.id) : href(["jobs"], { name: commonPart })}
      title={name}
      aria-current={jobs.some((job) => job.id === current) ? "true" : undefined}
      style={{
        left: `${at.x}px`,
        top: `${at.y - NODE_HEIGHT / 2}px`,
        width: `${NODE_WIDTH}px`,
        height: `${NODE_HEIGHT}px`,
      }}
    >
      <span class="flow-name">
        <span class="ink">
          <Icon name={state} />
        </span>
        {/* The jobs of a job file are named FILE/JOB. */}
        <strong class="cut">{name.slice(name.indexOf("/") + 1) || "Unnamed"}</strong>
        <span class="muted">{only ? `${only.id}` : `× ${count(jobs.length)}`}</span>
      </span>
      <StateBar counts={tasks} />
      <span class="flow-name muted">
        <span class="cut">{only?.held ? `${state}, held` : state}</span>
        {total(tasks) > 1 && `${count(ended(tasks))} / ${count(total(tasks))}`}
      </span>
    </a>
  );
}
