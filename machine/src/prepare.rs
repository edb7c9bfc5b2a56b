//! `millgrid-machine prepare`: sets a machine up from its user data, so that its worker or coordinator can start.
//!
//! Each step is idempotent, so that the command can run again after a reboot or a partial failure.

use std::{path::PathBuf, time::Duration};

use clap::Args;

use crate::{
    aws, config, disks,
    ec2::{self, Ec2, NewVolume},
    files::{self, Account, NotWritten, PUBLIC, SECRET},
    host::Host,
    metadata::{Facts, Metadata, NoMetadata},
    mounts::{self, Format, NotMounted},
    scratch,
    secrets::{self, NoSecret},
    user_data::{Role, UserData, Wrong, parameter},
    volumes::{self, NoVolume, Patience, Purpose, SCRATCH, SLOT},
};

/// The user that coordinators run as, if it exists.
const USER: &str = "millgrid";
const PERIOD_MS: u64 = 2_000;
/// A new id for each start of the system.
const BOOT: &str = "/proc/sys/kernel/random/boot_id";
const SCRATCH_KIND: &str = "gp3";

/// How it is called.
#[derive(Debug, Args)]
pub struct Options {
    /// Read this file instead of the instance's user data
    #[arg(long)]
    user_data: Option<PathBuf>,
    /// Resolve all paths under this directory
    #[arg(long, default_value = "/")]
    root: PathBuf,
    /// Seconds to wait for a volume that is still attached to a previous machine
    #[arg(long, default_value_t = 900)]
    patience: u64,
    /// Milliseconds between checks for the volume
    #[arg(long, default_value_t = PERIOD_MS)]
    period: u64,
}

/// The reason why the machine isn't ready.
#[derive(Debug, thiserror::Error)]
pub enum NotReady {
    /// The user data is invalid.
    #[error(transparent)]
    Wrong(#[from] Wrong),
    /// The file of `--user-data` can't be read.
    #[error("can't read {path}: {error}")]
    NoUserData {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// The instance metadata can't be read.
    #[error(transparent)]
    NoMetadata(#[from] NoMetadata),
    /// EC2 can't be asked.
    #[error(transparent)]
    Ec2(#[from] ec2::Failure),
    /// There is no volume.
    #[error(transparent)]
    NoVolume(#[from] NoVolume),
    /// The volume's device can't be found.
    #[error(transparent)]
    Trouble(#[from] disks::Trouble),
    /// A file system can't be mounted.
    #[error(transparent)]
    NotMounted(#[from] NotMounted),
    /// A secret can't be read.
    #[error(transparent)]
    NoSecret(#[from] NoSecret),
    /// A file can't be written.
    #[error(transparent)]
    NotWritten(#[from] NotWritten),
}

/// Makes the machine ready.
pub async fn run(options: Options) -> Result<(), NotReady> {
    let metadata = Metadata::new();
    let facts = metadata.facts().await?;
    let text = match options.user_data {
        Some(path) => std::fs::read_to_string(&path).map_err(|error| NotReady::NoUserData { path, error })?,
        None => metadata.user_data().await?,
    };
    let told = UserData::parse(&text)?;
    let patience =
        Patience { limit: Duration::from_secs(options.patience), pause: Duration::from_millis(options.period) };
    let machine = Preparation { host: Host::new(options.root), facts, told, patience };
    let own = machine.told.role.config_file();
    if let Err(error) = machine.mount().await {
        // Without its disk the program would start on an empty folder; removing its configuration prevents the start.
        files::remove(&machine.host, own)?;
        return Err(error);
    }
    machine.write().await?;
    tracing::info!("this machine is ready: {own}");
    Ok(())
}

struct Preparation {
    host: Host,
    facts: Facts,
    told: UserData,
    patience: Patience,
}

impl Preparation {
    async fn mount(&self) -> Result<(), NotReady> {
        if let Some(volume) = &self.told.volume {
            let purpose = Purpose { tag: SLOT, value: volume.slot.clone(), ends_with_machine: false };
            let new = NewVolume {
                size_gib: volume.size_gib,
                kind: volume.kind.clone(),
                iops: volume.iops,
                throughput: volume.throughput,
                kms_key: volume.kms_key.clone(),
                ..NewVolume::default()
            };
            let device = self.volume(&purpose, new).await?;
            mounts::device(&self.host, &device, Format::Ext4, &volume.mount).await?;
            if let Some(owner) = self.owner() {
                owner.take(&self.host.at(&volume.mount))?;
            }
        }
        if let Some(wanted) = &self.told.scratch {
            let device = match scratch::instance_store(&self.host).await? {
                Some(device) => Some(device),
                None if wanted.size_gib == 0 => None,
                None => {
                    let purpose = Purpose { tag: SCRATCH, value: self.facts.instance.clone(), ends_with_machine: true };
                    let kind = SCRATCH_KIND.to_owned();
                    Some(
                        self.volume(&purpose, NewVolume { size_gib: wanted.size_gib, kind, ..NewVolume::default() })
                            .await?,
                    )
                }
            };
            if let Some(device) = device {
                mounts::device(&self.host, &device, Format::Xfs, &wanted.mount).await?;
            }
        }
        for efs in &self.told.efs {
            mounts::efs(&self.host, efs, &self.facts.region).await?;
        }
        Ok(())
    }

    /// The device of a volume. A volume that was found before and is still attached is used without asking EC2, so that
    /// a machine can reboot while AWS's control plane is down.
    async fn volume(&self, purpose: &Purpose, new: NewVolume) -> Result<PathBuf, NotReady> {
        let note = format!("{}.volume", purpose.tag.replace(':', "-"));
        if let Some(text) = files::read(&self.host, &note)
            && let Some((value, volume)) = text.trim().split_once(' ')
            && value == purpose.value
            && let Some(disk) = disks::attached(&self.host, volume)?
        {
            return Ok(disk.path(&self.host));
        }
        let ec2 = Ec2::new(aws::config().await)?;
        // The token is fixed for one boot, so that a rerun creates no second volume.
        let boot = std::fs::read_to_string(BOOT).unwrap_or_default();
        let token = format!("{}-{}", self.facts.instance, boot.split('-').next().unwrap_or_default());
        let new = NewVolume { zone: self.facts.zone.clone(), token, ..new };
        let volume = volumes::settle(&ec2, &self.facts.instance, purpose, &new, self.patience).await?;
        if purpose.ends_with_machine {
            volumes::delete_orphans(&ec2, &new.zone).await;
        }
        let disk = disks::of_volume(&self.host, &volume).await?;
        files::put(&self.host, &note, &format!("{} {volume}\n", purpose.value), PUBLIC, None)?;
        Ok(disk.path(&self.host))
    }

    async fn write(&self) -> Result<(), NotReady> {
        let (host, told) = (&self.host, &self.told);
        for (name, content) in &told.files {
            files::put(host, name, content, PUBLIC, None)?;
        }
        for (name, source) in &told.secrets {
            let parameter = parameter(source).expect("it was checked when it was read");
            let value = secrets::read(&self.facts.region, parameter).await?;
            files::put(host, name, &value, SECRET, self.owner())?;
        }
        for role in Role::ALL.into_iter().filter(|role| *role != told.role) {
            files::remove(host, role.config_file())?;
        }
        // The configuration comes last, since its presence lets the program start.
        let config = config::complete(told, &self.facts);
        files::put(host, told.role.config_file(), &config.to_string(), PUBLIC, None)?;
        Ok(())
    }

    /// The owner of the program's files, if not root. Workers run as root, to give tasks users of their own.
    fn owner(&self) -> Option<Account> {
        match self.told.role {
            Role::Coordinator => Account::find(&self.host, USER),
            Role::Worker => None,
        }
    }
}
