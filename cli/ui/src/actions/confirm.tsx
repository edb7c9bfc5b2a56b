// The dialog that shows a change as a command, and makes it.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { GridError } from "../grid/errors";
import { refresh } from "../grid/query";
import { Command } from "../parts/command";
import { Dialog } from "../parts/dialog";
import { Sentence } from "../parts/placeholders";

/** One call of a change. */
export interface Step {
  name: string;
  run: () => Promise<unknown>;
}

interface Props {
  title: string;
  /** The text of the button that makes the change. */
  verb: string;
  dangerous?: boolean;
  /** The equivalent command, without `millgrid`. */
  words: string[];
  steps: Step[];
  onClose: (done: boolean) => void;
  children: ComponentChildren;
}

export function Confirm({ title, verb, dangerous, words, steps, onClose, children }: Props) {
  const [busy, setBusy] = useState(false);
  const [failures, setFailures] = useState<{ name: string; error: GridError }[]>([]);

  async function run(): Promise<void> {
    setBusy(true);
    const failed = [];
    for (const { name, run } of steps) {
      try {
        await run();
      } catch (error) {
        failed.push({ name, error: GridError.from(error) });
      }
    }
    refresh();
    setBusy(false);
    setFailures(failed);
    if (failed.length === 0) onClose(true);
  }

  return (
    <Dialog title={title} onClose={() => onClose(false)}>
      <form
        class="stack"
        onSubmit={(event) => {
          event.preventDefault();
          void run();
        }}
      >
        {children}
        <div>
          <p class="muted">The same on the command line:</p>
          <Command words={words} />
        </div>
        {failures.length > 0 && (
          <div class="notice tone-failed" role="alert">
            {failures.map(({ name, error }) => (
              <p key={name}>
                <strong>{name}:</strong> <Sentence text={[error.message, error.hint].filter(Boolean).join("; ")} />
                {error.transient && ". The change may have been made."}
              </p>
            ))}
            {failures.length < steps.length && <p>The others were changed.</p>}
          </div>
        )}
        <div class="controls">
          <button type="button" onClick={() => onClose(false)}>
            {failures.length > 0 ? "Close" : "Go back"}
          </button>
          {failures.length === 0 && (
            <button type="submit" class={dangerous ? "danger" : "primary"} disabled={busy || steps.length === 0}>
              {verb}
            </button>
          )}
        </div>
      </form>
    </Dialog>
  );
}
