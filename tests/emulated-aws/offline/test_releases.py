"""Where `millgrid aws up` finds the machines' programs. Terraform is a stand-in that fails after they are packed."""

from __future__ import annotations

import functools
import os
import re
import shutil
import subprocess
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from emulator import REGION
from programs import PROGRAMS, TIMEOUT_SECONDS, environment, needs_programs
from releases import record_install, tarball, version, wheel

pytestmark = needs_programs
BOTH = ["--pool=x86=m7i.large:0..1", "--pool=arm=m7g.large:0..1"]


@pytest.fixture
def up(aws, tmp_path):
    """Runs a `millgrid` that has no other program beside it, as on macOS, and returns its stderr."""
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/terraform").write_text("""#!/bin/sh\n[ $1 = version ] && echo '{"terraform_version":"1.9.0"}'""")
    (tmp_path / "bin/terraform").chmod(0o755)
    client = tmp_path / "bin/millgrid"
    try:
        os.link(f"{PROGRAMS}/millgrid", client)
    except OSError:
        shutil.copy(f"{PROGRAMS}/millgrid", client)

    def run(*options):
        command = [client, "aws", "up", "lab", "--plan", "--allow=203.0.113.7", "--region", REGION, *options]
        env = environment(tmp_path, aws.variables())
        return subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS).stderr

    yield run
    client.unlink()


class ReleaseHandler(SimpleHTTPRequestHandler):
    """Redirects each download, as GitHub does."""

    def do_GET(self):
        if not self.path.startswith("/download/"):
            return super().do_GET()
        self.send_response(302)
        self.send_header("Location", self.path.removeprefix("/download"))
        return self.end_headers()


@pytest.fixture
def url(aws, tmp_path):
    with ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(ReleaseHandler, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/download/dist"
        server.shutdown()


def packed(stderr):
    print(stderr)
    return re.findall(r"Packing the \S+ programs in .*/(\S+)", stderr)


def test_a_client_finds_both_architectures_beside_its_wheel(up, tmp_path):
    assert "can't find the Linux programs for x86-64 or arm64" in up()
    dist = tmp_path / "my dist"
    x86, arm = wheel(dist, "amd64"), tarball(dist, "arm64")
    record_install(tmp_path, dist)
    assert packed(up(*BOTH)) == [x86.name, arm.name]

    tarball(dist, "arm64", release="0.2.0 (1d01e218)")
    assert f"is not version {version()}" in up("--architecture=arm64")
    rollback = up("--programs", arm)
    assert packed(rollback) == [arm.name] and "is not of this release" in rollback


def test_a_download_needs_the_right_architecture_and_checksum(up, url, tmp_path):
    x86, arm = tarball(tmp_path / "dist", "amd64"), wheel(tmp_path / "dist", "arm64")
    assert packed(up("--programs", url, "--coordinator-type=t4g.small", *BOTH)) == [arm.name, x86.name]
    assert "are for x86-64" in up("--programs", f"{url}/{x86.name}", "--architecture=arm64")
    x86.write_bytes(x86.read_bytes()[:-4])
    assert "doesn't match its checksum" in up("--programs", url)
    x86.with_name("SHA256SUMS").unlink()
    assert "is not listed in a `SHA256SUMS`" in up("--programs", f"{url}/{arm.name}")
    assert "is not a valid tarball" in up("--programs", x86)
    assert not (tmp_path / ".local/state/millgrid/aws/lab").exists()
