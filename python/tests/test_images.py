"""The options of an image reach the grid."""

from __future__ import annotations

from typing import Any

import pytest

import millgrid


def test_a_job_with_an_image_needs_no_command(client: millgrid.DevClient) -> None:
    job = client.submit([], image="oci:/none:v1", image_user="7:7", entrypoint="", hold=True)
    assert job.state == "queued"
    job.cancel()


@pytest.mark.parametrize(
    "options",
    [
        {"image": "Debian"},
        {"image": ""},
        {"image": 12},
        {"entrypoint": "sh"},
        {"image_user": "a b", "image": "oci:/none"},
        {"image_secret": "file:lab", "image": "oci:/none"},
    ],
)
def test_wrong_options_name_their_field(client: millgrid.DevClient, options: Any) -> None:
    with pytest.raises(millgrid.InvalidArgument) as refused:
        client.submit(["true"], **options)
    assert refused.value.field == next(iter(options))
