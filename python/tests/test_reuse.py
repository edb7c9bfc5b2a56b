"""Tasks that get the outputs of earlier ones."""

from __future__ import annotations

import millgrid


def test_the_second_job_has_the_outputs_of_the_first(client: millgrid.DevClient) -> None:
    def run() -> millgrid.Job:
        outputs = {"out": "s3://dev/reused/{job}/"}
        return client.submit([], script="echo $MILLGRID_JOB_ID > out", outputs=outputs, reuse=True).wait(60)

    first, second = run(), run()
    assert (first.info().reused_tasks, first.info().reused_job_id) == (0, None)
    assert (second.info().reused_tasks, second.info().reused_job_id) == (1, first.id)
    assert second.outputs()[0].etag == first.outputs()[0].etag
