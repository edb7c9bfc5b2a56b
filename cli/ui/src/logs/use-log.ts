// Follows logs while the tab is visible and connected.

import { LogStream } from "@proto/streams_pb";
import { useEffect, useMemo, useState } from "preact/hooks";
import { GridError } from "../grid/errors";
import { active } from "../grid/socket";
import { Lines } from "./lines";
import { LogReader, type Source } from "./reader";

const RETRY_MS = 1000;
/** A fast log redraws the page at most this often. */
const REDRAW_MS = 60;

export interface Log {
  lines: Lines;
  readers: LogReader[];
  phase: "loading" | "following" | "ended";
  error?: GridError;
}

export function useLog(sources: Source[], which: LogStream, tailBytes: number): Log & { version: number } {
  const key = sources.map(({ jobId, index, attempt }) => `${jobId}.${index}.${attempt}`).join();
  const log = useMemo((): Log => {
    const lines = new Lines();
    return { lines, readers: sources.map((source) => new LogReader(source, lines, tailBytes)), phase: "loading" };
  }, [key, which, tailBytes]);
  const [version, setVersion] = useState(0);

  useEffect(() => {
    if (!active.value || log.phase === "ended") return undefined;
    const controller = new AbortController();
    let timer: number | undefined;
    const changed = () => {
      timer ??= window.setTimeout(() => {
        timer = undefined;
        setVersion((version) => version + 1);
      }, REDRAW_MS);
    };
    void follow(log, which, controller.signal, changed);
    return () => controller.abort();
  }, [log, active.value]);
  return { ...log, version };
}

async function follow(log: Log, which: LogStream, signal: AbortSignal, changed: () => void): Promise<void> {
  async function read(reader: LogReader, stream: LogStream, follow: boolean): Promise<void> {
    for (;;) {
      try {
        await reader.read(stream, follow, signal, changed);
        return;
      } catch (thrown) {
        if (signal.aborted) return;
        const error = GridError.from(thrown);
        // One unreadable log doesn't stop the others.
        if (!error.transient) {
          log.error = error;
          return;
        }
        await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
      }
    }
  }
  const readAll = (stream: LogStream, follow: boolean) =>
    Promise.all(log.readers.map((reader) => read(reader, stream, follow)));
  const enter = (phase: Log["phase"]) => {
    if (!signal.aborted) log.phase = phase;
    changed();
  };

  if (log.phase === "loading" && which === LogStream.UNSPECIFIED) {
    // The streams are stored apart, without a common order. Errors come last, where a reader looks first.
    await readAll(LogStream.STDOUT, false);
    await readAll(LogStream.STDERR, false);
  } else if (log.phase === "loading") {
    await readAll(which, false);
  }
  enter("following");
  await readAll(which, true);
  enter("ended");
}
