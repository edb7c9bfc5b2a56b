import { type Schedule, ScheduleService } from "@proto/schedules_pb";
import { useState } from "preact/hooks";
import { call } from "../grid/calls";
import { useCaller } from "../grid/caller";
import { Icon } from "../parts/icon";
import { Confirm } from "./confirm";

const { pauseSchedule, resumeSchedule, runSchedule } = ScheduleService.method;

const ACTIONS = {
  Run: {
    icon: "running",
    effect: "An extra run starts now.",
    run: ({ name }: Schedule) => call(runSchedule, { name }),
  },
  Pause: {
    icon: "pause",
    effect: "No more runs start until the owner resumes the schedule. Its submitted jobs continue.",
    run: ({ name, owner }: Schedule) => call(pauseSchedule, { name, owner }),
  },
  Resume: {
    icon: "play",
    effect: "The schedule runs again from its next slot on.",
    run: ({ name }: Schedule) => call(resumeSchedule, { name }),
  },
} as const;
type Verb = keyof typeof ACTIONS;

/** An operator may pause anyone's schedule. Only its owner may run or resume it. */
export function ScheduleActions({ schedule }: { schedule: Schedule }) {
  const { info, mayChange } = useCaller();
  const [open, setOpen] = useState<Verb>();
  const { name, owner, paused } = schedule;
  if (!schedule.queues.every((queue) => mayChange({ owner, queue }))) return null;
  const own = owner === info?.name;
  const verbs = (["Run", paused ? "Resume" : "Pause"] as const).filter((verb) => own || verb === "Pause");
  return (
    <>
      {verbs.map((verb) => (
        <button key={verb} type="button" onClick={() => setOpen(verb)}>
          <Icon name={ACTIONS[verb].icon} />
          {verb}
        </button>
      ))}
      {open && (
        <Confirm
          title={`${open} the schedule ${name}?`}
          verb={`${open} the schedule`}
          words={["schedule", open.toLowerCase(), name, ...(own ? [] : [`--owner=${owner}`])]}
          steps={[{ name, run: () => ACTIONS[open].run(schedule) }]}
          onClose={() => setOpen(undefined)}
        >
          <p>{ACTIONS[open].effect}</p>
        </Confirm>
      )}
    </>
  );
}
