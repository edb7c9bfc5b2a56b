"""The machine that becomes the image: a root made by debootstrap, whose SSH server runs in namespaces of its own."""

from __future__ import annotations

import contextlib
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

from emulator.hardware import add_stand_ins

UNSHARE = ["unshare", "--mount", "--pid", "--net", "--ipc", "--uts", "--kill-child"]
# The server gets its connection as from inetd, so it needs no network. No mount of the testing machine stays in sight.
ENTER = """
mount --bind "$0" "$0" && mount -o remount,bind,suid,exec "$0" && cd "$0"
mount -t proc -o ro proc proc
for folder in dev run; do mount -t tmpfs -o mode=755 tmpfs $folder; done
(cd /dev && cp -a null zero random urandom fd stdin stdout stderr "$0/dev")
mkdir run/sshd
pivot_root . mnt && hash -r && umount --lazy /mnt
hostname localhost
exec /usr/sbin/sshd -i -e
"""
# Debian's packer is old: it knows no newer keys than these.
SSHD = """
AuthorizedKeysFile /etc/ssh/user_key.pub
PubkeyAcceptedAlgorithms +ssh-rsa
HostKeyAlgorithms +ssh-rsa
PasswordAuthentication no
StrictModes no
"""
KEY = "etc/ssh/user_key"


@contextlib.contextmanager
def running(builder: Path, root: Path) -> Iterator[int]:
    """Copies the root that `builder.sh` made to `root`, and yields the loopback port of its SSH server."""
    subprocess.run(["cp", "--archive", "--reflink=auto", builder, root], check=True)
    add_stand_ins(root)
    keygen = ["/usr/bin/ssh-keygen", "-q", "-t", "rsa", "-b", "2048", "-m", "PEM", "-N", "", "-f", KEY]
    subprocess.run(["chroot", root, *keygen], check=True)
    (root / "etc/ssh/sshd_config").write_text(SSHD)
    sessions: list[subprocess.Popen[bytes]] = []

    class Session(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            command, path = [*UNSHARE, "sh", "-euc", ENTER, str(root)], {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
            session = subprocess.Popen(command, stdin=self.request, stdout=self.request, env=path)
            sessions.append(session)
            session.wait()

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Session) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
            for session in sessions:
                session.kill()
