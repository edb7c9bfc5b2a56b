import { LogStream } from "@proto/streams_pb";
import { useLoad } from "../grid/query";
import { Lines } from "./lines";
import { LogReader, type Source } from "./reader";

const TAIL_BYTES = 4096;
const SHOWN_LINES = 5;

/** The last lines of a finished attempt: of its standard error, or else of its standard output. */
export function LogExcerpt({ source }: { source: Source }) {
  const load = async (signal: AbortSignal) => {
    const lines = new Lines();
    const reader = new LogReader(source, lines, TAIL_BYTES);
    await reader.read(LogStream.STDERR, false, signal);
    if (lines.all.length === 0) await reader.read(LogStream.STDOUT, false, signal);
    return lines.all.slice(-SHOWN_LINES).map((line) => line.text);
  };
  const { data } = useLoad(`excerpt ${source.jobId}.${source.index}.${source.attempt}`, load, { every: 600 });
  return data?.length ? <pre class="excerpt">{data.join("\n")}</pre> : null;
}
