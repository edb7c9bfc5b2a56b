// Cancel, hold, release and retry.

import { JobService } from "@proto/jobs_pb";
import { useState } from "preact/hooks";
import { call } from "../grid/calls";
import { useCaller } from "../grid/caller";
import { Icon, type IconName } from "../parts/icon";
import type { Selection } from "../parts/selection";
import { hasEnded, jobHasEnded, total } from "../states";
import { Confirm } from "./confirm";
import { Retry } from "./retry";
import { describe, type DialogProps, having, ranges, selector, steps, type Target } from "./targets";

const MAX_REASON_LENGTH = 256;

const unfinished = (targets: Target[]) => having(targets, (state) => !hasEnded(state));

/** Of a job that is still running, only failed and skipped tasks are worth a retry. */
const retriable = (targets: Target[]) =>
  having(targets, hasEnded).filter(
    ({ job, tasks }) => !job.retryObstacle && (tasks ?? (jobHasEnded(job) || total(job.tasks, ["failed", "skipped"]))),
  );

const ACTIONS = [
  { verb: "Retry", icon: "retry", Form: Retry, narrow: retriable },
  {
    verb: "Hold",
    icon: "pause",
    Form: Hold,
    narrow: (targets) => unfinished(targets).filter(({ job, tasks }) => !tasks && !job.held),
  },
  {
    verb: "Release",
    icon: "play",
    Form: Release,
    narrow: (targets) => unfinished(targets).filter(({ job, tasks }) => !tasks && job.held),
  },
  { verb: "Cancel", icon: "cancelled", Form: Cancel, narrow: unfinished },
] satisfies { verb: string; icon: IconName; Form: unknown; narrow: (targets: Target[]) => Target[] }[];

/** A button for each action that applies to at least one of the targets. */
export function JobActions({ targets, onDone }: { targets: Target[]; onDone?: () => void }) {
  const { mayChange } = useCaller();
  // The dialog keeps the targets that it was opened with, so that it does exactly what it shows.
  const [open, setOpen] = useState<{ Form: typeof Cancel; targets: Target[] }>();
  const allowed = targets.filter(({ job }) => mayChange(job));
  const close = (done: boolean) => {
    setOpen(undefined);
    if (done) onDone?.();
  };
  return (
    <>
      {ACTIONS.map(({ verb, icon, Form, narrow }) => {
        const targets = narrow(allowed);
        return (
          targets.length > 0 && (
            <button key={verb} type="button" onClick={() => setOpen({ Form, targets })}>
              <Icon name={icon} />
              {verb}
            </button>
          )
        );
      })}
      {open && <open.Form targets={open.targets} onClose={close} />}
    </>
  );
}

/** The actions for a table's selection, floating at the bottom of the window. */
export function SelectionBar<T>({ selection, targets }: { selection: Selection<T>; targets: Target[] }) {
  if (selection.rows.length === 0) return null;
  return (
    <div class="selection-bar" role="group" aria-label="Selection">
      <strong>{selection.rows.length} selected</strong>
      <JobActions targets={targets} onDone={selection.clear} />
      <button type="button" class="plain" aria-label="Clear the selection" onClick={selection.clear}>
        <Icon name="close" />
      </button>
    </div>
  );
}

function Cancel({ targets, onClose }: DialogProps) {
  const [reason, setReason] = useState("");
  // As a word of its own, a reason that starts with a dash would be taken for an option.
  const option = reason.startsWith("-") ? [`--reason=${reason}`] : ["--reason", reason];
  return (
    <Confirm
      title={`Cancel ${describe(targets)}?`}
      verb={`Cancel ${describe(targets)}`}
      dangerous
      words={["cancel", ...targets.map(selector), ...(reason ? option : [])]}
      steps={steps(targets, (jobId, target) =>
        call(JobService.method.cancelJob, { jobId, ranges: ranges(target), reason }),
      )}
      onClose={onClose}
    >
      <p>Running tasks get SIGTERM, and SIGKILL after their grace period. Queued tasks don't start.</p>
      <label class="field">
        Reason (optional)
        <input
          type="text"
          maxLength={MAX_REASON_LENGTH}
          value={reason}
          onInput={({ currentTarget }) => setReason(currentTarget.value)}
        />
      </label>
    </Confirm>
  );
}

function Hold({ targets, onClose }: DialogProps) {
  return (
    <Confirm
      title={`Hold ${describe(targets)}?`}
      verb={`Hold ${describe(targets)}`}
      words={["job", "hold", ...targets.map(selector)]}
      steps={steps(targets, (jobId) => call(JobService.method.holdJob, { jobId }))}
      onClose={onClose}
    >
      <p>No more tasks start until you release the job. Running tasks continue.</p>
    </Confirm>
  );
}

function Release({ targets, onClose }: DialogProps) {
  return (
    <Confirm
      title={`Release ${describe(targets)}?`}
      verb={`Release ${describe(targets)}`}
      words={["job", "release", ...targets.map(selector)]}
      steps={steps(targets, (jobId) => call(JobService.method.releaseJob, { jobId }))}
      onClose={onClose}
    >
      <p>Queued tasks can start again.</p>
    </Confirm>
  );
}
