//! Chooses the next step for a volume from its state in EC2.
//!
//! No plan is stored, so a crash can't leave one half finished.

use std::collections::BTreeMap;

use crate::ec2::{Instance, Volume, VolumeState};

/// The tag that is set before a volume is first attached. A volume without it is therefore known to be blank.
pub const USED: &str = "millgrid:used";

/// One step, after which the state is read again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeStep {
    /// The volume is attached to this instance and ready.
    Use(String),
    /// Wait, for this reason.
    Wait(String),
    /// Create a volume, since there is none.
    Create,
    /// Tag the volume as [`USED`].
    Mark(String),
    /// Detach the volume from a stopped instance, which can't write any more.
    Detach {
        /// The volume's id.
        volume: String,
        /// The stopped instance.
        instance: String,
    },
    /// Attach this free volume.
    Attach(String),
    /// Set `DeleteOnTermination` on the attached volume.
    EndWithMachine {
        /// The volume's id.
        volume: String,
        /// EC2's device name on this instance.
        device: String,
    },
    /// More than one volume may hold the data.
    Ambiguous(Vec<String>),
}

/// The next step for the volumes of one purpose. A volume is taken from no machine that could still write to it.
pub fn next(
    volumes: &[Volume],
    instances: &BTreeMap<String, Instance>,
    me: &str,
    ends_with_machine: bool,
) -> VolumeStep {
    let volume = match choose(volumes, me) {
        Ok(Some(volume)) => volume,
        Ok(None) => return VolumeStep::Create,
        Err(volumes) => return VolumeStep::Ambiguous(volumes),
    };
    let id = volume.id.clone();
    let Some(attachment) = &volume.attachment else {
        return match volume.state {
            VolumeState::Creating => VolumeStep::Wait(format!("{id} is being created")),
            VolumeState::InUse => VolumeStep::Wait(format!("{id} is being detached")),
            VolumeState::Available | VolumeState::Gone if volume.tags.contains_key(USED) => {
                VolumeStep::Attach(id)
            }
            VolumeState::Available | VolumeState::Gone => VolumeStep::Mark(id),
        };
    };
    let holder = &attachment.instance;
    if !attachment.settled {
        return VolumeStep::Wait(format!(
            "{id} is being attached to or detached from {holder}"
        ));
    }
    if holder == me {
        return match ends_with_machine && !attachment.ends_with_it {
            true => VolumeStep::EndWithMachine {
                volume: id,
                device: attachment.device.clone(),
            },
            false => VolumeStep::Use(id),
        };
    }
    match instances
        .get(holder)
        .map(|instance| instance.state.as_str())
    {
        Some("stopped") => VolumeStep::Detach {
            volume: id,
            instance: holder.clone(),
        },
        // EC2 detaches the volume once the instance is terminated.
        Some(state) => VolumeStep::Wait(format!(
            "{id} belongs to {holder}, which is {state}; stop or terminate that one"
        )),
        None => VolumeStep::Wait(format!("{id} belongs to {holder}, which EC2 doesn't list")),
    }
}

/// Chooses the volume that is attached here, else the one that was used before; fails if several were used.
fn choose<'a>(volumes: &'a [Volume], me: &str) -> Result<Option<&'a Volume>, Vec<String>> {
    let alive: Vec<&Volume> = volumes
        .iter()
        .filter(|volume| volume.state != VolumeState::Gone)
        .collect();
    let is_here = |volume: &&&Volume| {
        volume
            .attachment
            .as_ref()
            .is_some_and(|attachment| attachment.instance == me)
    };
    if let Some(here) = alive.iter().find(is_here) {
        return Ok(Some(here));
    }
    let used: Vec<&Volume> = alive
        .iter()
        .copied()
        .filter(|volume| volume.tags.contains_key(USED))
        .collect();
    match used.as_slice() {
        // All volumes are blank. Taking the lowest id makes concurrent machines agree.
        [] => Ok(alive.into_iter().min_by(|one, other| one.id.cmp(&other.id))),
        [one] => Ok(Some(one)),
        more => Err(more.iter().map(|volume| volume.id.clone()).collect()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ec2::Attachment;

    /// `vol-1 used in-use i-old attached`: a volume in words.
    fn volume(text: &str) -> Volume {
        let mut words = text.split(' ');
        let mut volume = Volume {
            id: words.next().unwrap().to_owned(),
            ..Volume::default()
        };
        for word in words {
            match word {
                "used" => drop(volume.tags.insert(USED.to_owned(), "true".to_owned())),
                "creating" => volume.state = VolumeState::Creating,
                "gone" => volume.state = VolumeState::Gone,
                "ends" => volume.attachment.as_mut().unwrap().ends_with_it = true,
                "moving" => volume.attachment.as_mut().unwrap().settled = false,
                instance => {
                    let instance = instance.to_owned();
                    let device = "/dev/sdf".to_owned();
                    volume.state = VolumeState::InUse;
                    volume.attachment = Some(Attachment {
                        instance,
                        device,
                        settled: true,
                        ends_with_it: false,
                    });
                }
            }
        }
        volume
    }

    fn check(volumes: &[&str], expected: &str) {
        let volumes: Vec<Volume> = volumes.iter().map(|text| volume(text)).collect();
        let states = [
            "running",
            "stopping",
            "stopped",
            "shutting-down",
            "terminated",
        ];
        let instance = |state: &str| Instance {
            state: state.to_owned(),
            devices: Vec::new(),
        };
        let instances = states
            .map(|state| (format!("i-{state}"), instance(state)))
            .into();
        let step = match next(&volumes, &instances, "me", false) {
            VolumeStep::Use(id) => format!("use {id}"),
            VolumeStep::Wait(_) => "wait".to_owned(),
            VolumeStep::Create => "create".to_owned(),
            VolumeStep::Mark(id) => format!("mark {id}"),
            VolumeStep::Detach { volume, instance } => format!("detach {volume} from {instance}"),
            VolumeStep::Attach(id) => format!("attach {id}"),
            VolumeStep::EndWithMachine { volume, .. } => format!("end {volume}"),
            VolumeStep::Ambiguous(ids) => format!("which of {}", ids.join(" ")),
        };
        assert_eq!(step, expected, "{volumes:?}");
    }

    #[test]
    fn a_volume_is_made_once_and_then_found() {
        check(&[], "create");
        check(&["v1 creating"], "wait");
        check(&["v1"], "mark v1");
        check(&["v1 used"], "attach v1");
        check(&["v1 used me moving"], "wait");
        check(&["v1 used me"], "use v1");
    }

    #[test]
    fn it_is_taken_from_no_machine_that_could_write_to_it() {
        for state in [
            "running",
            "stopping",
            "shutting-down",
            "terminated",
            "unknown",
        ] {
            check(&[&format!("v1 used i-{state}")], "wait");
        }
        check(&["v1 used i-stopped"], "detach v1 from i-stopped");
        check(&["v1 used i-stopped moving"], "wait");
    }

    #[test]
    fn one_that_failed_is_replaced_by_a_blank_one() {
        check(&["v1 used gone"], "create");
        check(&["v1 used gone", "v2"], "mark v2");
        check(&["v1 used i-running gone", "v2 used"], "attach v2");
    }

    #[test]
    fn of_two_the_one_that_was_in_use_is_right() {
        check(&["v1", "v2 used"], "attach v2");
        check(&["v2", "v1"], "mark v1");
        check(&["v1", "v2 used i-running"], "wait");
        check(&["v1 used", "v2 used"], "which of v1 v2");
        check(&["v1 used i-running", "v2 used"], "which of v1 v2");
        check(&["v1 used", "v2 used me"], "use v2");
    }

    #[test]
    fn a_workers_own_volume_is_gone_with_it() {
        let end = VolumeStep::EndWithMachine {
            volume: "v1".to_owned(),
            device: "/dev/sdf".to_owned(),
        };
        assert_eq!(
            next(&[volume("v1 used me")], &BTreeMap::new(), "me", true),
            end
        );
        assert_eq!(
            next(&[volume("v1 used me ends")], &BTreeMap::new(), "me", true),
            VolumeStep::Use("v1".to_owned())
        );
    }
}
