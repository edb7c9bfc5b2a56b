// Charts of time series, drawn by uPlot.

import type { SeriesMetric, SeriesSet } from "@proto/insights_pb";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { clock, DASH, dateTime, day, milliseconds, seconds } from "../format";
import type { Answer } from "../grid/query";
import { findSeries, firstSample, HOUR } from "../grid/series";
import { hrefWith, parameter } from "../route";
import { colour, theme } from "../theme";
import { useWidth } from "./canvas";
import { Card, Choices } from "./layout";
import { Empty, Loaded } from "./placeholders";

export interface Line {
  metric: SeriesMetric;
  label: string;
  tone: string;
  /** A target or a capacity, which is drawn dashed and without an area. */
  reference?: boolean;
}

interface Props {
  title: string;
  answer: Answer<SeriesSet>;
  /** The queue or pool. */
  name?: string;
  lines: Line[];
  format: (value: number) => string;
  /** The distances between ticks to choose from, if not 1, 2, 5, 10 and so on. */
  steps?: number[];
  /** Shown if the grid has none of the series. */
  missing?: string;
}

const HEIGHT = 170;
const MIN_POINTS = 7;
export const WHOLE_STEPS = Array.from({ length: 10 }, (_, power) => [1, 2, 5].map((step) => step * 10 ** power)).flat();
export const TIME_STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800].concat(
  [1, 2, 3, 6, 12, 24, 48, 168, 720, 8760].map((hours) => hours * HOUR),
);

export function TimeChart(props: Props) {
  const { title, answer, name, lines, format, missing } = props;
  const [cursor, setCursor] = useState<number>();
  const set = answer.data;
  const series = lines.map((line) => findSeries(set, line.metric, name));
  const legend = lines.map((line, position) => {
    const value = cursor === undefined ? series[position]?.current : series[position]?.values[cursor];
    return (
      <li key={line.label}>
        <span class={`swatch tone-${line.tone} ${line.reference ? "dashed" : "fill"}`} />
        {line.label} <strong>{value === undefined || Number.isNaN(value) ? DASH : format(value)}</strong>
      </li>
    );
  });
  return (
    <Card
      title={title}
      note={
        set && cursor !== undefined && <time title={dateTime(timeOf(set, cursor))}>{clock(timeOf(set, cursor))}</time>
      }
      controls={<ul class="legend">{legend}</ul>}
    >
      <Loaded answer={answer}>
        {(set) =>
          series.some(Boolean) ? (
            <Plot {...props} set={set} onCursor={setCursor} />
          ) : (
            <Empty title={missing ?? "No samples yet"} />
          )
        }
      </Loaded>
    </Card>
  );
}

const timeOf = (set: SeriesSet, point: number) => (milliseconds(set.startTime) ?? 0) + point * seconds(set.step) * 1000;

function Plot(props: Props & { set: SeriesSet; onCursor: (point: number | undefined) => void }) {
  const { set, name, lines } = props;
  const [element, width] = useWidth();
  const plot = useRef<uPlot | undefined>(undefined);
  const skipped = useRef(0);

  const values = lines.map((line) => findSeries(set, line.metric, name)?.values ?? []);
  const firsts = values.filter((line) => line.length > 0).map(firstSample);
  skipped.current = Math.max(Math.min(...firsts, set.points - MIN_POINTS), 0);
  const points = Array.from({ length: set.points - skipped.current }, (_, point) => point + skipped.current);
  const known = (value: number | undefined) => (value === undefined || Number.isNaN(value) ? null : value);
  const data: uPlot.AlignedData = [
    points.map((point) => timeOf(set, point) / 1000),
    ...values.map((line) => points.map((point) => known(line[point]))),
  ];

  useLayoutEffect(() => {
    if (!element.current || width === 0) return undefined;
    const moved = ({ cursor: { idx } }: uPlot) =>
      props.onCursor(typeof idx === "number" ? idx + skipped.current : undefined);
    const chart = new uPlot({ ...options(props), width, hooks: { setCursor: [moved] } }, data, element.current);
    plot.current = chart;
    return () => chart.destroy();
  }, [width, theme.value]);
  useLayoutEffect(() => plot.current?.setData(data), [set, name]);
  return <div ref={element} class="plot" role="img" aria-label={`${props.title} over time`} />;
}

function options({ lines, format, steps }: Props): Omit<uPlot.Options, "width"> {
  const axis: uPlot.Axis = {
    stroke: colour("muted"),
    font: `11px ${getComputedStyle(document.body).fontFamily}`,
    ticks: { show: false },
  };
  const timeLabel = (time: number, step: number) => {
    const text = clock(time * 1000);
    if (step < 60) return text;
    return text === "00:00:00" ? day(time * 1000) : text.slice(0, 5);
  };
  return {
    height: HEIGHT,
    padding: [8, 20, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "time" } },
    scales: { y: { range: (_plot, _min, max) => [0, max > 0 ? max * 1.1 : 1] } },
    axes: [
      {
        ...axis,
        size: 24,
        space: 64,
        grid: { show: false },
        values: (_plot, times, _axis, _space, step) => times.map((time) => timeLabel(time, step)),
      },
      {
        ...axis,
        size: (_plot, labels: string[] | null) => 12 + 7 * Math.max(...(labels ?? []).map((label) => label.length), 1),
        incrs: steps,
        grid: { stroke: colour("line"), width: 1 },
        values: (_plot, ticks) => ticks.map(format),
      },
    ],
    series: [
      {},
      ...lines.map(({ tone, reference }) => ({
        stroke: colour(tone),
        width: 1.75,
        points: { show: false },
        ...(reference ? { dash: [5, 4] } : { fill: `${colour(tone)}26` }),
      })),
    ],
  };
}

const WINDOWS = new Map([
  ["1h", HOUR],
  ["6h", 6 * HOUR],
  ["24h", 24 * HOUR],
  ["7d", 168 * HOUR],
]);

/** How far the charts look back, in seconds. */
export const chosenWindow = () => WINDOWS.get(parameter("window")) ?? HOUR;

export function WindowSwitch() {
  const choices = [...WINDOWS].map(([name, length]) => ({
    href: hrefWith({ window: length === HOUR ? undefined : name }),
    current: length === chosenWindow(),
    content: name,
  }));
  return <Choices label="Time range" kind="switch" choices={choices} />;
}
