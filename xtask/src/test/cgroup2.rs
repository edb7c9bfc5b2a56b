//! The keeper's tests on cgroups of version 2, which test machines seldom offer: Debian's kernel and systemd under qemu, with
//! software emulation, without a disk or a network.

use std::{
    env, fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Context;

use super::{StepContext, Tally, libtest};
use crate::{process, python::on_path, tools};

const QEMU: &str = "qemu-system-x86_64";
/// The Debian packages that the step needs.
pub const PACKAGES: &[(&str, &str)] = &[(QEMU, "qemu-system-x86"), ("systemd-run", "systemd")];
const SYSTEMD: &str = "/lib/systemd/systemd";

/// Unpacks Debian's kernel and busybox, after [`tools::UPDATE_LISTS`].
const DEBIAN: &str = "\
kernel=$(apt-cache $lists depends linux-image-cloud-amd64 | sed -n 's/.*Depends: linux-image/linux-image/p')
apt-get -qq $lists download $kernel busybox
for package in *.deb; do dpkg-deb --extract $package all; done
mv all/boot/vmlinuz-* vmlinuz
mv $(find all -type f -path '*bin/busybox') busybox
rm -r lists all *.deb";

/// The tests that need no programs but those of busybox, and are quick under emulation.
const TESTS: &str = "[Unit]
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate
[Service]
Delegate=yes
OOMPolicy=continue
TasksMax=infinity
Environment=MILLGRID_TEST_GUEST=1
ExecStart=/bin/keeper-tests --color never --show-output --test-threads 1 --skip fork_server --skip their_daemons limits:: guests:: upgrades:: systemd::
";
/// A stub in place of the units that need EC2.
const NOTHING: &str = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true\n";
const WORKER: &str = "endpoints = ['https://127.0.0.1:7070']
ca = '/etc/millgrid/ca.pem'
cert = '/etc/millgrid/guest.pem'
key = '/etc/millgrid/guest.key'
state_dir = '/var/lib/millgrid'
memory = '256M'
sandbox_network = 'none'
";
const FILES: [(&str, &str); 8] = [
    ("etc/systemd/system/tests.service", TESTS),
    ("etc/systemd/system/millgrid-prepare.service", NOTHING),
    ("etc/systemd/system/millgrid-metadata.service", NOTHING),
    ("etc/systemd/system/sysinit.target", "[Unit]\n"),
    (
        "etc/systemd/system/service.d/console.conf",
        "[Service]\nStandardOutput=append:/dev/console\n",
    ),
    ("etc/millgrid/worker.toml", WORKER),
    ("etc/passwd", "root:x:0:0::/:/bin/sh\n"),
    ("etc/machine-id", "00000000000000000000000000000001\n"),
];

/// Boots the machine, and counts the tests that it prints.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    if env::consts::ARCH != "x86_64" {
        return Ok(context.skip_even_in_ci("the virtual machine needs an x86-64 host"));
    }
    if let Err(error) = tools::apt(PACKAGES, context.interrupt) {
        return Ok(context.skip(error));
    }
    if on_path("apt-get").is_none() || !Path::new(SYSTEMD).exists() {
        return Ok(context.skip(format!(
            "the virtual machine is built from Debian's packages and {SYSTEMD}"
        )));
    }
    let unpack = format!("{}\n{DEBIAN}", tools::UPDATE_LISTS);
    let debian = tools::cached(context.workspace.cache("cgroup2"), &unpack, |directory| {
        tools::script(directory, &unpack, &[], context.interrupt)
    })?;
    let folder = tempfile::Builder::new()
        .prefix("millgrid-cgroup2-")
        .tempdir()?;
    let root = folder.path().join("root");
    fill(context, &root, &debian.join("busybox"))?;
    let pack = "chmod -R a+rX .; chmod 1777 tmp; find . | bin/busybox cpio -o -H newc -R 0:0 > ../initramfs";
    process::output(
        Command::new("sh").args(["-ec", pack]).current_dir(&root),
        context.interrupt,
    )?;

    // The step runs at a low priority, so CPU time tells better than a timeout whether the machine hangs.
    let mut qemu = Command::new("sh");
    qemu.args(["-ec", "ulimit -t 600; exec \"$@\"", "sh", QEMU]);
    qemu.args("-accel tcg -m 1G -nodefaults -display none -serial stdio -no-reboot".split(' '));
    // The guest's clock counts instructions, so a busy host makes no test miss its time limit.
    qemu.args(["-icount", "shift=1,sleep=off"]);
    qemu.arg("-kernel")
        .arg(debian.join("vmlinuz"))
        .arg("-initrd")
        .arg(folder.path().join("initramfs"));
    // The kernel's check of its timer fails when the host is busy.
    let options = "console=ttyS0 quiet loglevel=1 panic=-1 no_timer_check mitigations=off systemd.log_target=console";
    qemu.arg("-append").arg(format!(
        "{options} rdinit={SYSTEMD} systemd.log_level=warning systemd.unit=tests.service"
    ));
    context.tests("cgroup2", &mut qemu, libtest::read)
}

/// Makes the machine's files.
fn fill(context: &StepContext, root: &Path, busybox: &Path) -> anyhow::Result<()> {
    let workspace = context.workspace;
    let interrupt = context.interrupt;
    let place = |path: &str| crate::package::place(root, path.trim_start_matches('/'));
    let copy = |from: &Path, to: &str| {
        fs::copy(from, place(to)?).with_context(|| format!("can't copy {}", from.display()))
    };
    let mut programs = vec![
        (busybox.to_owned(), "/bin/busybox"),
        (
            context
                .build()?
                .test("worker/keeper", "keeper")?
                .path
                .clone(),
            "/bin/keeper-tests",
        ),
        (
            workspace.program("millgrid-worker"),
            "/usr/local/bin/millgrid-worker",
        ),
    ];
    // The last program came with systemd 255.
    let of_host = [
        SYSTEMD,
        "/bin/sh",
        "/bin/systemctl",
        "/bin/systemd-run",
        "/usr/lib/systemd/systemd-executor",
    ];
    programs.extend(
        of_host
            .map(|path| (PathBuf::from(path), path))
            .into_iter()
            .filter(|(path, _)| path.exists()),
    );
    for (program, path) in programs {
        copy(&program, path)?;
        let libraries = process::output(Command::new("ldd").arg(program), interrupt)?;
        for library in libraries
            .split_whitespace()
            .filter(|word| word.starts_with('/'))
        {
            copy(library.as_ref(), library)?;
        }
    }
    // The files live in the guest's memory, and the symbols of unoptimised programs are large.
    let mut strip = Command::new("strip");
    process::output(
        strip
            .args(["bin/keeper-tests", "usr/local/bin/millgrid-worker"])
            .current_dir(root),
        interrupt,
    )?;
    for name in process::output(Command::new(busybox).arg("--list"), interrupt)?.lines() {
        if !["busybox", "sh"].contains(&name) {
            symlink("busybox", root.join("bin").join(name))?;
        }
    }
    symlink("../bin", place("usr/bin")?)?;
    ["dev", "proc", "run", "sys", "tmp"]
        .iter()
        .try_for_each(|name| fs::create_dir(root.join(name)))?;
    for (path, text) in FILES {
        fs::write(place(path)?, text)?;
    }
    let unit = "etc/systemd/system/millgrid-worker.service";
    copy(&workspace.root.join("packer/files").join(unit), unit)?;
    for words in [
        "cluster init-ca --out .",
        "cluster issue-cert --ca . --role worker --name guest --out .",
    ] {
        let mut millgrid = Command::new(workspace.program("millgrid"));
        process::output(
            millgrid
                .args(words.split(' '))
                .current_dir(root.join("etc/millgrid")),
            interrupt,
        )?;
    }
    Ok(())
}
