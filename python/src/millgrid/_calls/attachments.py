"""The user's files of a job of calls: its inputs, its project, and what its environment is built from."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from .._base._wire import jobs
from .._ship import deferred
from .._ship._files import add_inputs
from .._ship.archives import Record
from .._ship.environments import env_files
from .._ship.environments.project import Project
from .._transfer.pipeline import pipelined
from . import payload
from .call_setup import CallSetup
from .local_files import to_send
from .payload import CallOptions

if TYPE_CHECKING:
    from .._api._client import Client

#: The resolved options of a setup, and the spec and the project that they decide.
Checked = tuple[CallOptions, jobs.JobSpec, Project]


def checked(client: Client, setup: CallSetup) -> Checked:
    """Raises `InvalidArgument` if an option isn't valid."""
    options = setup.resolved_options()
    return options, payload.check(client, options, setup.directory), Project.of(options, setup.directory)


class Attachments:
    """One version of these files, which is uploaded. Any number of jobs can use it, whatever becomes of the files."""

    @pipelined()
    def __init__(self, client: Client, setup: CallSetup, known: Checked, record: Record | None = None) -> None:
        """Reads and uploads the files.

        Args:
            known: The result of `checked`.
            record: Gets the files that are read, even if this fails.
        """
        options, spec, project = known
        self._options = options
        self._spec = spec
        self._project = project
        self._client = client
        self._record = record or Record()
        self._chunks: list[bytes] = []
        self._record.given.update({Path(root.path): Path(root.given) for root in setup.roots})
        archives = client._archives.recording(self._record)
        read = {path: to_send(one) for path, one in setup.inputs if not isinstance(one, str)}

        # The project's warnings depend on these fields, which jobs have already.
        self._part = part = jobs.JobSpec(resources=spec.resources, env=spec.env, reuse=spec.reuse)
        keep_links = options.get("keep_links", False)
        with deferred.side_by_side():
            add_inputs(part, options.get("inputs", {}), self._store, archives, keep_links=keep_links, read=read)
            project.add_to(part, archives, self._store, same_python=True)
            #: The option `env`, with the copies in place of its local paths.
            self.env = project.env and env_files.send(part, project.env, archives, project.start)
        part.ClearField("resources")
        part.ClearField("env")

        #: The modules of `ship`, as a zip.
        self.modules = project.zipped_modules()
        archives.note_read(file for file in (project.requirements, project.conda) if file)
        for module in project.modules:
            files = module.files().values()
            # A deletion shows only in the time of its folder.
            folders = [module.path, *_folders_below(module.path)] if module.path.is_dir() else []
            archives.note_read([*files, *folders])

    def checked(self) -> Checked:
        """The options for another job. Checking them again would read files that may have changed."""
        spec = jobs.JobSpec()
        spec.CopyFrom(self._spec)
        return self._options, spec, self._project

    def add_to(self, spec: jobs.JobSpec) -> None:
        """Gives a job these files."""
        spec.MergeFrom(self._part)

    def renew(self) -> None:
        """Makes sure that the grid still has the files, which it drops after an hour without a job.

        Raises:
            InvalidArgument: It has dropped one that has changed since.
        """
        for chunk in self._chunks:
            self._client._blobs.store(chunk)
        with deferred.side_by_side():
            for digest, upload in self._record.uploads.items():
                deferred.add(digest, upload)

    def _store(self, chunk: bytes) -> bytes:
        self._chunks.append(chunk)
        return self._client._blobs.store(chunk)


def _folders_below(package: Path) -> list[Path]:
    """The folders of a package whose files are shipped."""
    found = []
    for parent, names, _ in os.walk(package):
        names[:] = [name for name in names if name != "__pycache__" and not name.startswith(".")]
        found += [Path(parent, name) for name in names]
    return found
