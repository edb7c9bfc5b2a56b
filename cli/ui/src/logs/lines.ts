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
/** The most unfinished lines of a stream, and so the deepest nesting of progress bars. */
const MAX_OPEN_LINES = 32;

/* eslint-disable no-control-regex -- these patterns are about control characters */
const ESCAPE_SEQUENCE = /\x1b(?:\[[0-?]*[ -/]*[@-~]?|\][^\x07\x1b]*(?:\x07|\x1b\\)?|[ -/]*[0-~]?)/g;
const REDRAW = /([\n\r\x08]|\x1b\[[0-9;:?]{0,62}[AKm]|\x1b\[\?25[hl])/;
const CUT_SEQUENCE = /\x1b(?:\[[0-9;:?]{0,62})?$/;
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

/** A line that may still change. */
interface OpenLine {
  raw: string;
  /** Whether the text was written after a carriage return, as that of a progress bar is. */
  isRedrawn: boolean;
  shown?: Line;
}

/**
 * Writes one stream into `Lines`. An unfinished line is shown at once, and changed in its place.
 * `cli/base/src/terminal/lines.rs` describes the rule for redraws, and the tests of both read the same cases.
 */
export class LineWriter {
  private readonly decoder = new TextDecoder();
  /** The start of an escape sequence that the next bytes complete. */
  private sequence = "";
  private open: OpenLine[] = [];
  private cursor = 0;
  private hasFinishedAny = false;
  /** Whether the cursor's line got text since the cursor came there, and a carriage return after that. */
  private hasWritten = false;
  private hasReturned = false;

  constructor(
    private readonly lines: Lines,
    private readonly index: bigint,
    private readonly kind: Line["kind"],
  ) {}

  write(bytes: Uint8Array): void {
    const text = this.sequence + this.decoder.decode(bytes, { stream: true });
    this.sequence = CUT_SEQUENCE.exec(text)?.[0] ?? "";

    const tokens = text.slice(0, text.length - this.sequence.length).split(REDRAW);
    tokens.forEach((token, position) => {
      if (position % 2) this.control(token);
      else if (token) this.print(token);
    });

    this.showOpenLines();
    this.lines.trim();
  }

  /** Adds a line that is not part of the output. */
  note(text: string): void {
    this.open = [];
    this.moveTo(0);
    this.lines.add(this.index, "note", text);
  }

  private control(token: string): void {
    const parameter = token.slice(2, -1);
    if (token === "\n") this.newline();
    else if (token === "\r") this.hasReturned = true;
    else if (token === "\b" && this.isAppending()) this.current().raw = this.current().raw.replace(/.$/su, "");
    else if (token.endsWith("A")) this.moveUp(Number(parameter) || 1);
    else if (token.endsWith("K") && (parameter === "2" || this.hasReturned)) this.clear();
  }

  private current(): OpenLine {
    return (this.open[this.cursor] ??= { raw: "", isRedrawn: false });
  }

  private isAppending(): boolean {
    return this.hasWritten && !this.hasReturned;
  }

  private print(text: string): void {
    if (!this.isAppending()) this.clear();

    let raw = this.current().raw + text;
    for (; raw.length > MAX_LINE_LENGTH; raw = raw.slice(MAX_LINE_LENGTH)) {
      this.current().raw = raw.slice(0, MAX_LINE_LENGTH);
      this.newline();
      this.clear();
    }
    this.current().raw = raw;
  }

  private clear(): void {
    const line = this.current();
    line.raw = "";
    line.isRedrawn = this.hasReturned || this.hasWritten;

    this.hasWritten = true;
    this.hasReturned = false;
  }

  private newline(): void {
    const { isRedrawn } = this.current();
    const next = this.cursor + 1;
    const afterText = isRedrawn ? this.cursor : next;
    const finishedCount = this.hasWritten ? afterText : Math.max(0, next + 1 - MAX_OPEN_LINES);

    for (const line of this.open.splice(0, finishedCount)) this.show(line);
    this.hasFinishedAny ||= finishedCount > 0;
    this.moveTo(next - finishedCount);
  }

  private moveUp(count: number): void {
    if (this.cursor > 0) {
      this.moveTo(Math.max(0, this.cursor - count));
    } else if (!this.hasFinishedAny) {
      // The tail of a log may begin in the middle of an inner bar.
      this.current().raw = "";
      this.moveTo(0);
    }
  }

  private moveTo(cursor: number): void {
    this.cursor = cursor;
    this.hasWritten = false;
    this.hasReturned = false;
  }

  /** An empty line from the cursor on is left out, unless it is in the list already. */
  private showOpenLines(): void {
    const last = this.open.findLastIndex((line) => line.shown !== undefined || textOf(line) !== "");
    for (const line of this.open.slice(0, Math.max(last + 1, this.cursor))) this.show(line);
  }

  private show(line: OpenLine): void {
    if (!line.shown || line.shown.number <= this.lines.dropped) line.shown = this.lines.add(this.index, this.kind);
    this.lines.set(line.shown, textOf(line));
  }
}

function textOf({ raw, isRedrawn }: OpenLine): string {
  return (isRedrawn ? raw.trimEnd() : raw).replace(ESCAPE_SEQUENCE, "").replace(CONTROL, "");
}
