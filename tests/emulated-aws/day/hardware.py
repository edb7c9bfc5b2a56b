"""Machines, disks and the network between them: namespaces, loop devices and a bridge."""

from __future__ import annotations

import ipaddress
import os
import shutil
import stat
import subprocess
from pathlib import Path

from shell import run

HERE = Path(__file__).parent
METADATA = "169.254.169.254"
# The default of `modules/grid`.
NETWORK = "10.20.0.0/16"
PROGRAMS = ["millgrid", "millgrid-coordinator", "millgrid-worker", "millgrid-machine"]
# Whatever size was asked for. The files are sparse.
DISK_BYTES = 8 << 30


class Hardware:
    """The network with its gateway, where AWS answers, and the image that machines boot."""

    def __init__(self, home: Path, cgroup: Path, logs: Path, baked: Path | None) -> None:
        """`baked` is a root that packer has made into the image; without one, machines are copies of this machine."""
        self.home, self.cgroup, self.logs, self._baked = home, cgroup, logs, baked
        self.network = ipaddress.ip_network(NETWORK)
        self.gateway = str(self.network[1])
        # Layers of an overlay can't lie below its lowest layer, which is the root file system.
        self.memory = home / "memory"
        self.memory.mkdir()
        for folder in [self.memory, "/run"]:
            run("mount", "-t", "tmpfs", "tmpfs", folder)
        run("ip", "link", "add", "vpc", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{self.gateway}/{self.network.prefixlen}", "dev", "vpc")
        run("ip", "address", "add", METADATA, "dev", "lo")
        self.image, self.efs = self.memory / "image", self.memory / "efs"
        self.layers = f"{self.image}:{baked or '/'}"
        self.efs.mkdir()
        self._hosts = home / "hosts"
        self._hosts.write_text("127.0.0.1 localhost\n")
        run("mount", "--bind", self._hosts, "/etc/hosts")
        self._disks: dict[str, int] = {}

    def add_address(self, subnet: str) -> str:
        """Gives this process an address in a subnet."""
        address = str(ipaddress.ip_network(subnet)[4])
        run("ip", "address", "add", address, "dev", "vpc")
        return address

    def resolve(self, names: dict[str, str]) -> None:
        """Gives names their addresses: here, and in an image that is baked later."""
        with open(self._hosts, "a") as hosts:
            hosts.writelines(f"{at} {name}\n" for name, at in names.items())

    def bake(self, programs: Path, authority: Path) -> None:
        """Makes the image's top layer, which trusts `authority` for AWS."""
        units = self.image / "etc/systemd/image"
        if self._baked:
            run("install", "-D", "-m", "644", "-t", units, *self._baked.glob("etc/systemd/system/millgrid-*.service"))
        else:
            shutil.copytree(HERE.parents[2] / "packer/files", self.image)
            (self.image / "etc/systemd/system").rename(units)
            (self.image / "etc/millgrid").mkdir()
            users = "root:x:0:0::/root:/bin/sh\nmillgrid:x:990:990::/var/lib/millgrid:/sbin/nologin\n"
            (self.image / "etc/passwd").write_text(users)
            (self.image / "etc/group").write_text("root:x:0:\nmillgrid:x:990:\n")
            run("install", "-D", "-t", self.image / "usr/local/bin", *(programs / name for name in PROGRAMS))
        run("install", "-D", HERE / "mount-efs.sh", self.image / "usr/sbin/mount.efs")
        # CloudWatch's agent is Amazon's program, and isn't here.
        wanted = [unit.name for unit in units.glob("*.service") if "cloudwatch" not in unit.name]
        files = {
            "etc/hosts": self._hosts.read_text(),
            "etc/resolv.conf": "",
            "etc/machine-id": "",
            "etc/ssl/certs/ca-certificates.crt": authority.read_text(),
            "etc/systemd/image/sysinit.target": "[Unit]\n",
            "etc/systemd/image/multi-user.target": f"[Unit]\nWants={' '.join(wanted)}\n",
            "etc/systemd/image/service.d/log.conf": "[Service]\nStandardOutput=append:/var/log/units.log\n",
        }
        for name, text in files.items():
            (self.image / name).parent.mkdir(parents=True, exist_ok=True)
            (self.image / name).write_text(text)

    def disk(self, volume: str) -> int:
        """The device number of a volume, which is blank at first."""
        if volume not in self._disks:
            run("truncate", "--size", DISK_BYTES, self.home / volume)
            device = run("losetup", "--find", "--show", self.home / volume).strip()
            # A loop device that is detached while it is open goes when this process ends, however that ends.
            self._disks[volume] = os.fstat(os.open(device, os.O_RDONLY)).st_rdev
            run("losetup", "--detach", device)
        return self._disks[volume]


class Machine:
    """A running machine, whose first process is systemd."""

    def __init__(self, hardware: Hardware, name: str, address: str) -> None:
        self._hardware, self._name, self._link = hardware, name, "v" + name[-12:]
        self._folder, cgroup, log = hardware.memory / name, hardware.cgroup / name, hardware.logs / f"{name}.log"
        for folder in [self._folder / "block", self._folder / "dev", cgroup]:
            folder.mkdir(parents=True)
        # The hardware address goes with the IP address, as that of a network interface of EC2 does.
        mac = "02:00:" + ipaddress.ip_address(address).packed.hex(":")
        run("ip", "netns", "add", name)
        peer = ["peer", "eth0", "address", mac, "netns", name]
        run("ip", "link", "add", self._link, "master", "vpc", "up", "type", "veth", *peer)
        own = f"address add {address}/{hardware.network.prefixlen} dev eth0"
        for command in [own, "link set lo up", "link set eth0 up", f"route add default via {hardware.gateway}"]:
            run("ip", "-n", name, *command.split())
        enter = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', cgroup, "nsenter", f"--net=/run/netns/{name}"]
        unshare = ["unshare", "--mount", "--pid", "--ipc", "--uts", "--cgroup", "--kill-child"]
        with open(log, "ab") as output:
            boot = ["bash", HERE / "boot.sh", self._folder, hardware.layers, log, hardware.efs]
            self._process = subprocess.Popen([*enter, *unshare, *boot], stdout=output, stderr=output)

    def attach(self, volume: str) -> None:
        """Shows a volume as the NVMe driver does."""
        name = f"nvme{len(list((self._folder / 'block').iterdir())) + 1}n1"
        os.mknod(self._folder / "dev" / name, stat.S_IFBLK | 0o600, self._hardware.disk(volume))
        facts = self._folder / "block" / name / "device"
        facts.mkdir(parents=True)
        (facts / "serial").write_text(volume.replace("-", ""))

    def connect(self, connected: bool) -> None:
        """Cuts its cable, or mends it. The machine sees only that its packets are lost."""
        run("ip", "link", "set", self._link, *(["master", "vpc"] if connected else ["nomaster"]))

    def run(self, command: str) -> str:
        """Runs a line of the shell on it, as root."""
        systemd = run("pgrep", "--parent", self._process.pid).strip()
        path = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin"
        return run("nsenter", "--all", "--target", systemd, "env", "-i", path, "sh", "-ec", command)

    def power_off(self) -> None:
        """Ends it at once. The cable goes first, so that no peer hears its connections close."""
        run("ip", "link", "delete", self._link)
        (self._hardware.cgroup / self._name / "cgroup.kill").write_text("1")
        self._process.wait()
        run("ip", "netns", "delete", self._name)
