//! The program itself, on a machine whose EC2 is on loopback and whose root is a folder. The tests that need Auto
//! Scaling, EFS or CloudWatch are in `tests/emulated-aws/offline/`.
#![allow(clippy::unwrap_used)]

mod fake;

use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Child, Command, Output},
    time::Duration,
};

use e2e::{bare, until};
use fake::Aws;
use test_needs::Need;

const TIMEOUT: Duration = Duration::from_secs(20);
/// XFS needs 300 MB. The file is sparse.
const DISK_BYTES: u64 = 320 << 20;
const WORKER: &str = r#"
role = "worker"
scratch = { mount = "/var/lib/millgrid-worker" }
files = { "ca.pem" = "-----BEGIN CERTIFICATE-----" }
[config]
endpoints = ["https://127.0.0.1:9"]
cert = "/nowhere/cert.pem"
key = "/nowhere/key.pem"
"#;
const COORDINATOR: &str = r#"
role = "coordinator"
volume = { slot = "lab/c1", mount = "/var/lib/millgrid", size_gib = 1 }
secrets = { "c1.key" = "ssm:/lab/c1/key" }
[[efs]]
file_system = "fs-0a1b"
mount = "/efs"
[config]
name = "c1"
ca = "/nowhere/cert.pem"
cert = "/nowhere/cert.pem"
key = "/etc/millgrid/c1.key"
"#;

/// A machine.
struct Machine {
    aws: Aws,
    folder: tempfile::TempDir,
    running: Option<Child>,
    device: Option<String>,
}

impl Machine {
    fn new(user_data: &str) -> Self {
        let machine = Self {
            aws: Aws::start(),
            folder: tempfile::tempdir().unwrap(),
            running: None,
            device: None,
        };
        machine
            .aws
            .state()
            .metadata
            .insert("user-data".to_owned(), user_data.to_owned());
        for folder in ["root", "bin"] {
            fs::create_dir(machine.folder.path().join(folder)).unwrap();
        }
        machine
    }

    /// A path below the machine's root.
    fn at(&self, path: &str) -> PathBuf {
        self.folder.path().join("root").join(path)
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.at(path)).unwrap()
    }

    fn command(&self, verb: &str) -> Command {
        let mut command = bare("millgrid-machine");
        command
            .arg(verb)
            .arg("--root")
            .arg(self.at(""))
            .envs(self.aws.variables());
        let path = format!(
            "{}:{}",
            self.folder.path().join("bin").display(),
            std::env::var("PATH").unwrap()
        );
        command.env("PATH", path).env("HOME", self.folder.path());
        command
    }

    /// Runs `prepare`; returns whether it succeeded, and its messages.
    fn prepare(&self) -> (bool, String) {
        let Output { status, stderr, .. } = self
            .command("prepare")
            .args(["--patience", "20", "--period", "20", "--retry-for", "0"])
            .output()
            .unwrap();
        (status.success(), String::from_utf8(stderr).unwrap())
    }

    #[track_caller]
    fn prepared(&self) {
        let (success, said) = self.prepare();
        assert!(success, "{said}");
    }

    /// A program in place of the system's.
    fn program(&self, name: &str, script: &str) {
        let path = self.folder.path().join("bin").join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Makes a volume's device appear.
    fn plug_in(&mut self, volume: &str) {
        let image = self.folder.path().join("image");
        fs::File::create(&image)
            .unwrap()
            .set_len(DISK_BYTES)
            .unwrap();
        let made = Command::new("/sbin/losetup")
            .args(["--find", "--show"])
            .arg(image)
            .output()
            .unwrap();
        assert!(made.status.success(), "{made:?}");
        let device = String::from_utf8(made.stdout).unwrap().trim().to_owned();
        for folder in ["sys/block/nvme1n1/device", "dev", "etc"] {
            fs::create_dir_all(self.at(folder)).unwrap();
        }
        fs::write(
            self.at("sys/block/nvme1n1/device/serial"),
            volume.replace('-', ""),
        )
        .unwrap();
        symlink(&device, self.at("dev/nvme1n1")).unwrap();
        self.device = Some(device);
    }

    /// Does to the device what the Deep Learning AMI and `packer/install.sh` do, without the kernel's device mapper.
    fn use_with_lvm(&self) {
        let script = r#"
            device=$1
            lvm() { /sbin/lvm "$@" --devices "$device" --driverloaded n --config 'backup { backup = 0 archive = 0 }'; }
            lvm vgcreate vg.01 "$device"
            lvm lvcreate --activate n --zero n --extents 100%FREE --name lv_ephemeral vg.01
            lvm vgremove --force vg.01"#;
        let used = Command::new("/bin/sh")
            .args(["-ec", script, "sh", self.device.as_deref().unwrap()])
            .env("LVM_SYSTEM_DIR", self.folder.path())
            .output()
            .unwrap();
        assert!(used.status.success(), "{used:?}");
    }

    fn unmount(&self) {
        for place in ["var/lib/millgrid", "var/lib/millgrid-worker", "efs"] {
            let _ = Command::new("/bin/umount").arg(self.at(place)).output();
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Some(mut running) = self.running.take() {
            let _ = running.kill();
            let _ = running.wait();
        }
        if let Some(device) = &self.device {
            self.unmount();
            let _ = Command::new("/sbin/losetup")
                .args(["--detach", device])
                .output();
        }
    }
}

/// Has a program read a configuration. It has to come as far as the certificate, which isn't there.
#[track_caller]
fn reads(program: &str, config: &Path, directory: [&str; 2]) {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join(directory[1]);
    let output = bare(program)
        .arg("--config")
        .arg(config)
        .arg(directory[0])
        .arg(own)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(said.contains("/nowhere/cert.pem"), "{said}");
}

#[test]
fn a_worker_starts_with_what_its_machine_wrote() {
    let machine = Machine::new(WORKER);
    machine.prepared();
    let config = machine.at("etc/millgrid/worker.toml");
    let text = machine.read("etc/millgrid/worker.toml");
    for line in [
        "state_dir = \"/var/lib/millgrid-worker\"",
        "lifecycle = \"spot\"",
        "zone = \"eu-central-1a\"",
    ] {
        assert!(text.contains(line), "{text}");
    }
    assert_eq!(
        machine.read("etc/millgrid/ca.pem"),
        "-----BEGIN CERTIFICATE-----"
    );
    reads("millgrid-worker", &config, ["--state-dir", "state"]);
    let written = fs::metadata(&config).unwrap().modified().unwrap();
    machine.prepared();
    assert_eq!(
        fs::metadata(&config).unwrap().modified().unwrap(),
        written,
        "it was right already"
    );
}

#[test]
fn a_file_of_user_data_overrides_the_instances_script() {
    let machine = Machine::new("#!/bin/bash\necho install");
    fs::create_dir_all(machine.at("etc/millgrid")).unwrap();
    fs::write(machine.at("etc/millgrid/user-data.toml"), WORKER).unwrap();
    machine.prepared();
    assert!(
        machine
            .read("etc/millgrid/worker.toml")
            .contains("127.0.0.1:9")
    );
}

#[test]
fn wrong_user_data_is_no_reason_to_try_again() {
    let machine = Machine::new("role = \"king\"");
    assert_eq!(
        machine.command("prepare").output().unwrap().status.code(),
        Some(2)
    );
    machine.aws.state().metadata.remove("meta-data/instance-id");
    assert_eq!(
        machine
            .command("prepare")
            .args(["--retry-for", "0"])
            .output()
            .unwrap()
            .status
            .code(),
        Some(1)
    );
}

#[test]
fn a_coordinators_volume_comes_back_with_what_was_on_it() {
    if !test_needs::are_met(&[
        Need::Mounts,
        Need::LoopDevices,
        Need::Program("/sbin/mkfs.ext4"),
    ]) {
        return;
    }

    let mut machine = Machine::new(COORDINATOR);
    machine.plug_in("vol-1");
    let shared = machine.folder.path().join("shared");
    fs::create_dir(&shared).unwrap();
    let log = machine.folder.path().join("mounts");
    let shared = shared.display();
    // This system may have no NFS: a folder stands in for what is elsewhere.
    let script = format!(
        "echo \"$@\" >> {}\nif [ \"$2\" = nfs4 ]; then exec /bin/mount --bind {shared} \"$6\"; fi\nexec /bin/mount \"$@\"",
        log.display()
    );
    machine.program("mount", &script);
    fs::write(
        machine.at("etc/passwd"),
        "millgrid:x:998:998::/:/bin/false\n",
    )
    .unwrap();
    let (success, said) = machine.prepare();
    assert!(!success, "{said}");
    assert!(said.contains("/lab/c1/key"), "{said}");
    assert!(said.contains("ParameterNotFound"), "{said}");
    assert!(
        !machine.at("etc/millgrid/coordinator.toml").exists(),
        "it would be started without its key"
    );
    machine
        .aws
        .state()
        .parameters
        .insert("/lab/c1/key".to_owned(), "secret".to_owned());
    machine.prepared();
    assert_eq!(
        machine.aws.state().calls,
        ["CreateVolume", "CreateTags", "AttachVolume"]
    );
    assert_eq!(machine.read("etc/millgrid/c1.key"), "secret");
    let mounts = fs::read_to_string(&log).unwrap();
    assert!(
        mounts.contains(" fs-0a1b.efs.eu-central-1.amazonaws.com:/ "),
        "{mounts}"
    );
    assert_eq!(mounts.lines().count(), 2, "{mounts}");
    reads(
        "millgrid-coordinator",
        &machine.at("etc/millgrid/coordinator.toml"),
        ["--data-dir", "data"],
    );

    fs::write(machine.at("var/lib/millgrid/log"), "entries").unwrap();
    machine.unmount();
    assert!(!machine.at("var/lib/millgrid/log").exists());
    // A reboot while neither EC2 nor Systems Manager can be asked.
    machine.aws.state().parameters.clear();
    machine.aws.state().calls_left = Some(0);
    machine.prepared();
    assert_eq!(machine.read("var/lib/millgrid/log"), "entries");

    // Another disk is in its place: the program isn't started with an empty folder.
    machine.unmount();
    fs::write(machine.at("sys/block/nvme1n1/device/serial"), "vol9").unwrap();
    let (success, said) = machine.prepare();
    assert!(!success, "{said}");
    assert!(said.contains("ec2:DescribeVolumes"), "{said}");
    assert!(!machine.at("etc/millgrid/coordinator.toml").exists());
}

#[test]
fn what_lvm_has_left_is_overwritten_on_an_instance_store_and_never_on_a_volume() {
    if !test_needs::are_met(&[
        Need::Mounts,
        Need::LoopDevices,
        Need::Program("/sbin/lvm"),
        Need::Program("/sbin/mkfs.xfs"),
    ]) {
        return;
    }

    let mut machine = Machine::new(&WORKER.replace("{ mount", "{ size_gib = 1, mount"));
    machine.plug_in("vol-1");
    machine.use_with_lvm();
    let (success, said) = machine.prepare();
    assert!(!success, "{said}");
    assert!(said.contains("LVM2_member; wipe it"), "{said}");

    let model = machine.at("sys/block/nvme1n1/device/model");
    fs::write(model, "Amazon EC2 NVMe Instance Storage\n").unwrap();
    machine.prepared();

    // The file is on the store, and a reboot keeps it.
    let log = "var/lib/millgrid-worker/log";
    fs::write(machine.at(log), "entries").unwrap();
    machine.unmount();
    assert!(!machine.at(log).exists());
    machine.prepared();
    assert_eq!(machine.read(log), "entries");
}

#[test]
fn each_warning_of_ec2_shortens_the_workers_notice() {
    use aws_smithy_types::{DateTime, date_time::Format};
    let mut machine = Machine::new(WORKER);
    machine.prepared();
    let state = machine.at("var/lib/millgrid-worker");
    fs::create_dir_all(&state).unwrap();
    let lock = fs::File::create(state.join("agent.lock")).unwrap();
    lock.lock().unwrap();
    machine.running = Some(
        machine
            .command("watch")
            .args(["--period", "20", "--rebalance-after", "0"])
            .spawn()
            .unwrap(),
    );
    let now = DateTime::from(std::time::SystemTime::now()).secs();
    let later = |seconds: i64, format| DateTime::from_secs(now + seconds).fmt(format).unwrap();
    let notice_seconds = || {
        let notice: serde_json::Value =
            serde_json::from_slice(&fs::read(state.join("spot-notice.json")).ok()?).ok()?;
        Some(
            DateTime::from_str(notice["time"].as_str()?, Format::DateTime)
                .ok()?
                .secs()
                - now,
        )
    };
    let event = format!(
        r#"[{{"NotBefore": "{}", "State": "active"}}]"#,
        &later(7_200, Format::HttpDate)[5..]
    );
    let action = format!(
        r#"{{"action": "terminate", "time": "{}"}}"#,
        later(120, Format::DateTime)
    );
    for (path, text, expected) in [
        (
            "events/recommendations/rebalance",
            r#"{"noticeTime": "2026-11-22T18:40:00Z"}"#,
            30_000_000..i64::MAX,
        ),
        ("events/maintenance/scheduled", &event, 7_200..7_201),
        (
            "autoscaling/target-lifecycle-state",
            "Terminated",
            3_600..3_900,
        ),
        ("spot/instance-action", &action, 120..121),
    ] {
        machine
            .aws
            .state()
            .metadata
            .insert(format!("meta-data/{path}"), text.to_owned());
        until(path, TIMEOUT, || {
            notice_seconds().is_some_and(|seconds| expected.contains(&seconds))
        });
    }
}
