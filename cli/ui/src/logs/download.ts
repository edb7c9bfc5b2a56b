import { JobService } from "@proto/jobs_pb";
import { LogStream } from "@proto/streams_pb";
import { bytes } from "../format";
import { stream } from "../grid/calls";
import type { Source } from "./reader";

/** A download is held in memory until it is complete. */
const MAX_DOWNLOAD_BYTES = 256 * 2 ** 20;

/** Saves whole logs, byte for byte, as one file: for each task its standard output, then its standard error. */
export async function download(sources: Source[], which: LogStream): Promise<void> {
  const parts: BlobPart[] = [];
  const tooLarge = new AbortController();
  let size = 0;
  const receive = ({ data }: { data: Uint8Array }) => {
    parts.push(data.slice());
    size += data.length;
    if (size > MAX_DOWNLOAD_BYTES) tooLarge.abort();
  };
  try {
    for (const source of sources) {
      if (sources.length > 1) parts.push(`${size > 0 ? "\n" : ""}==> ${source.jobId}.${source.index} <==\n`);
      for (const each of which === LogStream.UNSPECIFIED ? [LogStream.STDOUT, LogStream.STDERR] : [which]) {
        await stream(JobService.method.readLogs, { ...source, stream: each, copies: true }, receive, tooLarge.signal);
      }
    }
  } catch (error) {
    if (!tooLarge.signal.aborted) throw error;
    throw new Error(`the log is larger than ${bytes(MAX_DOWNLOAD_BYTES)}; use \`millgrid logs\``, { cause: error });
  }
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  link.download = `job-${sources[0]?.jobId ?? ""}${sources.length === 1 ? `.${sources[0]?.index ?? ""}` : ""}.log`;
  link.click();
  URL.revokeObjectURL(link.href);
}
