#!/usr/bin/python3
"""Stands in for cloud-init: runs the user data as root if it is a script, and ignores anything else."""

import os
from pathlib import Path

import imds

data, script = imds.read("user-data"), Path("/var/lib/user-data")
if data.startswith(b"#!"):
    script.write_bytes(data)
    script.chmod(0o700)
    # Cloud-init sets no HOME either.
    os.execve(script, [str(script)], {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"})
