"""An executor's calls on their way back from the grid."""

from __future__ import annotations

import time
from concurrent.futures import CancelledError
from dataclasses import replace
from typing import TYPE_CHECKING

from ..._base._wire import RETRY_JOB, jobs, request_id
from ..._calls.answers import results
from ..._calls.call_setup import CallSetup
from ..._errors import ResultLost
from ..._following import _watch
from ..._records._states import task_ended
from ..._transfer.patience import patiently
from .calls import Call, Job, Line, Task, set_running, settle_quietly
from .canceller import Canceller

if TYPE_CHECKING:
    pass


class Receiver(Canceller):
    """Reads the answers of ended tasks, and settles their calls or queues them again."""

    def _news(self, job: Job, change: _watch.Change) -> None:
        """Deals with news of a job. All other news wait for this thread: what takes long is done on another."""
        if change.error is not None:
            self._fail([call for task in job.tasks for call in task.calls], change.error)
            return
        for news in change.tasks:
            task = job.tasks[news.index]
            if job.line.seconds is None:
                self._note_start(task, news.state == jobs.TASK_STATE_RUNNING)
            if news.state in (jobs.TASK_STATE_LEASED, jobs.TASK_STATE_RUNNING):
                self._began(task)
            elif task_ended(news):
                with self._changed:
                    if task.ended or (task.attempt and task.attempt >= news.attempt):
                        continue
                    task.attempt, task.ended = news.attempt, True
                if news.state == jobs.TASK_STATE_FAILED:
                    self._count_failure()
                plain = None if _streams_output(task) else results.plain_answers(self._client, news, job.line.name)
                if plain is not None:
                    self._read(task, news, plain)
                    continue
                self._elsewhere(self._downloads.run, self._read, task, news)

    def _note_start(self, probe: Task, is_running: bool) -> None:
        """Only the time for which a probe's process has run tells anything about its call."""
        with self._changed:
            probe.started_at = (probe.started_at or time.monotonic()) if is_running else None
            self._notify()

    def _began(self, task: Task) -> None:
        with self._changed:
            if task.running:
                return
            task.running = True
            calls = list(task.calls)
        if _streams_output(task):
            self._streams.began(task.job.job_id, task.index, task.job.line.name)
        for call in calls:
            set_running(call.future)

    def _read(self, task: Task, news: jobs.Task, plain: results.Answers | None = None) -> None:
        """Reads what a task has answered, unless that was read already (`plain`), and settles its calls."""
        try:
            if _streams_output(task) and news.attempt:
                self._streams.ended(news.job_id, news.index, task.job.line.name)
            self._answered(task, news, plain)
        except BaseException as error:
            self._fail(task.calls, error)

    def _answered(self, task: Task, news: jobs.Task, plain: results.Answers | None) -> None:
        line = task.job.line
        name = line.name
        if self._broken is not None:
            return self._finish(task, [(call, results.Outcome(error=self._broken)) for call in task.calls], [])
        if news.state in (jobs.TASK_STATE_CANCELLED, jobs.TASK_STATE_SKIPPED) and not news.attempt:
            error = CancelledError(f"{name}: job {news.job_id} was cancelled")
            again = self._left_by_recall(task, task.calls) if task.recalled else []
            ended = [(call, results.Outcome(error=error)) for call in task.calls if call not in again]
            for call, _ in ended:
                call.future._cancel_here()
            return self._finish(task, ended, again, task.job.line.chunk)
        if plain is not None:
            found = plain
        else:
            found = results.answers(self._client, news, name) if news.attempt else results.Answers()
        if found.count is None and found.lost and news.state == jobs.TASK_STATE_SUCCEEDED:
            return self._lost(task, news)
        if found.load_seconds is not None or found.warm_up_seconds is not None:
            self._specs.has_state = True
        if found.load_error is not None and not self._specs.has_state:
            self._break(found.load_error)
        if found.count:
            self._note_duration(task, found, found.count)
        if found.refused is not None:
            return self._finish(task, [(call, found.refused) for call in task.calls], [])
        ended, again = [], []
        for number, call in enumerate(task.calls):
            outcome = found.outcomes.get(number)
            if outcome is None and news.cause == jobs.CAUSE_CANCELLED and task.recalled and not _runs_once(task):
                # The task began just before it was cancelled to take some of its calls back.
                again += self._left_by_recall(task, task.calls[number:])
                break
            if outcome is None:
                # The first call without an answer ended the interpreter; those behind it did not begin.
                outcome = results.Outcome(error=results.died(news, name, number if len(task.calls) > 1 else 0))
                again = task.calls[number + 1 :] if news.cause != jobs.CAUSE_CANCELLED else []
                ended += [(call, outcome)] + [(one, outcome) for one in task.calls[number + 1 :] if one not in again]
                break
            if isinstance(outcome.error, ResultLost) and call.lost < results.LOST_RETRIES and not _runs_once(task):
                call.lost += 1
                again.append(call)
                continue
            ended.append((call, outcome))
        if news.state == jobs.TASK_STATE_SUCCEEDED and any(outcome.error is not None for _, outcome in ended):
            self._count_failure()
        self._finish(task, ended, again, quickly=plain is not None)

    def _note_duration(self, task: Task, found: results.Answers, count: int) -> None:
        """Learns how long a call takes, apart from loading its state."""
        line = task.job.line
        seconds = found.seconds
        with self._changed:
            lost_seconds = (found.load_seconds or 0.0) if found.is_reloaded else 0.0
            line.reload_seconds = (line.reload_seconds + lost_seconds) / 2 if line.seconds else lost_seconds

            if found.warm_up_seconds is not None and count > 1:
                seconds -= found.warm_up_seconds
                count -= 1
            elif found.warm_up_seconds is not None:
                awaits_probe = any(call.task is None or not call.task.ended for call in line.probes)
                if awaits_probe or line.seconds is not None or not line.calls:
                    return

            each = seconds / count
            line.seconds = each if line.seconds is None else (line.seconds + each) / 2
            self._seconds[line.timing_key] = line.seconds
            if line.probes:
                line.probes.clear()
                self._notify()

    def _left_by_recall(self, task: Task, calls: list[Call]) -> list[Call]:
        """The calls of a recalled task that were not cancelled themselves."""
        return [call for call in calls if not (call.dropped and call.future._cancel_here())]

    @patiently()
    def _lost(self, task: Task, news: jobs.Task) -> None:
        """The answers died with the worker, though the end was recorded: the task is run again."""
        task.calls[0].lost += 1
        if _runs_once(task) or task.calls[0].lost > results.LOST_RETRIES:
            name = task.job.line.name
            message = f"the result of `{name}` died with {news.worker} before it was stored"
            error = ResultLost(message, reason="RESULT_LOST", hint="the function ran; only its result was lost")
            return self._finish(task, [(call, results.Outcome(error=error)) for call in task.calls], [])
        request = jobs.RetryJobRequest(request_id=request_id(), job_id=news.job_id)
        request.ranges.add(first=news.index, last=news.index, step=1)
        with self._changed:
            task.ended = False
        self._client._grid.call(RETRY_JOB, request)

    def _finish(
        self,
        task: Task,
        ended: list[tuple[Call, results.Outcome]],
        again: list[Call],
        chunk: int = 1,
        *,
        quickly: bool = False,
    ) -> None:
        with self._changed:
            for call in again:
                call.task, call.dropped = None, False
            if again:
                line = task.job.line
                self._line(line.function, line.setup, chunk, line.name, line.attachments).calls.extendleft(
                    reversed(again)
                )
            self._open_tasks.discard(task)
            if self._max_running:
                # A callback may wait for the call that gets this task's place.
                self._has_work.notify()
            task.job.open -= 1
            if task.job.open == 0 and task.job.subscription is not None:
                task.job.subscription.close()
            if task.job.open == 0:
                # Futures keep their job alive, which has no more use for the pickles and the files.
                line = task.job.line
                setup = CallSetup(line.setup.options, None, "", ())
                task.job.line = Line(replace(line.function, code=b"", stored=""), setup, chunk, line.name)
        if quickly:
            done = [(call, outcome) for call, outcome in ended if settle_quietly(call.future, outcome)]
            self._forget(call for call, _ in done)
            if len(done) < len(ended):
                self._settle_elsewhere([one for one in ended if one not in done])
        else:
            self._settle(ended)


def _runs_once(task: Task) -> bool:
    return bool(task.job.line.setup.options.given.get("at_most_once"))


def _streams_output(task: Task) -> bool:
    return bool(task.job.line.setup.options.given.get("stream_output"))
