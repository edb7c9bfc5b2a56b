// Turns the bytes of logs into lines of plain text, with bounded memory.

export interface Line {
  /** Lines are numbered from 1, in the order in which they begin. */
  number: number;
  /** The task's index. */
  index: bigint;
  kind: "stdout" | "stderr" | "note";
  text: string;
}

export const MAX_LINES = 100_000;
const MAX_CHARACTERS = 32_000_000;
/** A longer line continues on the next. */
const MAX_LINE_LENGTH = 4000;

/* eslint-disable no-control-regex -- these patterns are about control characters */
const ESCAPE_SEQUENCE = /\x1b(?:\[[0-?]*[ -/]*[@-~]?|\][^\x07\x1b]*(?:\x07|\x1b\\)?|[ -/]*[0-~]?)/g;
const CONTROL = /[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g;
/* eslint-enable no-control-regex */

/** The newest lines of one or more logs. */
export class Lines {
  all: Line[] = [];
  /** The number of older lines that were dropped. */
  dropped = 0;
  private characters = 0;

  add(index: bigint, kind: Line["kind"], text = ""): Line {
    const line = { number: this.dropped + this.all.length + 1, index, kind, text: "" };
    this.all.push(line);
    this.set(line, text);
    return line;
  }

  set(line: Line, text: string): void {
    if (line.number > this.dropped) this.characters += text.length - line.text.length;
    line.text = text;
  }

  /** Drops a tenth of the lines if there are too many, so that this happens seldom. */
  trim(): void {
    while (this.all.length > MAX_LINES || this.characters > MAX_CHARACTERS) {
      const gone = this.all.splice(0, Math.ceil(this.all.length / 10));
      this.dropped += gone.length;
      this.characters -= gone.reduce((sum, line) => sum + line.text.length, 0);
    }
  }
}

/** Writes one stream into `Lines`. An unfinished line is shown at once, and completed in its place. */
export class LineWriter {
  private readonly decoder = new TextDecoder();
  private open?: Line;
  private raw = "";

  constructor(
    private readonly lines: Lines,
    private readonly index: bigint,
    private readonly kind: Line["kind"],
  ) {}

  write(bytes: Uint8Array): void {
    const parts = this.decoder.decode(bytes, { stream: true }).split("\n");
    parts.forEach((part, position) => {
      const complete = position < parts.length - 1;
      if (complete || part) this.append(part);
      if (complete) this.endLine();
    });
    this.lines.trim();
  }

  /** Adds a line that is not part of the output. */
  note(text: string): void {
    this.endLine();
    this.lines.add(this.index, "note", text);
  }

  private append(text: string): void {
    // As in a terminal, text after a carriage return replaces the line: a progress bar takes one line.
    let raw = (this.raw + text).replace(/\r+/g, "\r");
    raw = raw.slice(raw.lastIndexOf("\r", raw.length - 2) + 1);
    for (; raw.length > MAX_LINE_LENGTH; raw = raw.slice(MAX_LINE_LENGTH)) {
      this.show(raw.slice(0, MAX_LINE_LENGTH));
      this.endLine();
    }
    this.show(raw);
  }

  private show(raw: string): void {
    this.raw = raw;
    if (!this.open || this.open.number <= this.lines.dropped) this.open = this.lines.add(this.index, this.kind);
    this.lines.set(this.open, raw.replace(ESCAPE_SEQUENCE, "").replace(CONTROL, ""));
  }

  private endLine(): void {
    this.open = undefined;
    this.raw = "";
  }
}
