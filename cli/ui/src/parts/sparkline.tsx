import { firstSample } from "../grid/series";

const WIDTH = 100;
const HEIGHT = 30;

/** A small chart without axes, from 0 to `max` or the largest value. Gaps in the samples stay gaps. */
export function Sparkline({ values = [], tone, max }: { values?: number[]; tone: string; max?: number }) {
  const shown = values.slice(firstSample(values));
  const top = Math.max(max ?? 0, ...shown.filter(Number.isFinite)) || 1;
  const runs: [number, number][][] = [[]];
  shown.forEach((value, position) => {
    const x = (position / Math.max(shown.length - 1, 1)) * WIDTH;
    if (Number.isNaN(value)) runs.push([]);
    else runs.at(-1)?.push([x, HEIGHT - 1 - (value / top) * (HEIGHT - 2)]);
  });
  const lines = runs.filter((run) => run.length > 1);
  const line = (run: [number, number][]) => `M${run.join("L")}`;
  const area = (run: [number, number][]) => `${line(run)}V${HEIGHT}H${run[0]?.[0] ?? 0}Z`;
  return (
    <svg
      class={`sparkline tone-${tone}`}
      viewBox={`0 0 ${WIDTH} ${HEIGHT}`}
      preserveAspectRatio="none"
      aria-hidden="true"
    >
      <path class="area" d={lines.map(area).join("")} />
      <path class="line" d={lines.map(line).join("")} />
    </svg>
  );
}
