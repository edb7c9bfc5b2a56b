//! The entries of the machine's `/dev` that a sandbox has too, with the permissions that they have there.

use std::{fs, path::Path};

const BASIC: [&str; 6] = ["null", "zero", "full", "random", "urandom", "tty"];
/// The beginnings of the names of accelerators and RDMA devices, which the grid doesn't count.
const UNCOUNTED: [&str; 3] = ["accel", "neuron", "infiniband"];
/// The beginnings of the names that all tasks with a GPU share.
const SHARED_GPU_PREFIXES: [&str; 5] = ["nvidia", "gdrdrv", "dri", "kfd", "dxg"];

/// The names that a sandbox with these GPUs gets. A GPU is a position among the nodes `nvidiaN`, whose numbers have gaps in a
/// container. Positions wrap around, so that a worker which offers more GPUs than it has shares them evenly.
pub(super) fn shown<'a>(names: &'a [String], gpus: &[u32]) -> Vec<&'a str> {
    let mut cards: Vec<u32> = names.iter().map(String::as_str).filter_map(card).collect();
    cards.sort_unstable();
    let is_shown = |name: &&str| {
        let begins = |starts: &[&str]| starts.iter().any(|start| name.starts_with(start));
        match card(name) {
            Some(number) => gpus
                .iter()
                .any(|gpu| cards[*gpu as usize % cards.len()] == number),
            None => {
                BASIC.contains(name)
                    || begins(&UNCOUNTED)
                    || (!gpus.is_empty() && begins(&SHARED_GPU_PREFIXES))
            }
        }
    };
    names.iter().map(String::as_str).filter(is_shown).collect()
}

/// The minor numbers of the GPUs that have a node `nvidiaN` in this folder of devices, in the order of their positions.
pub fn gpu_nodes(devices: &Path) -> Vec<u32> {
    let entries = fs::read_dir(devices).into_iter().flatten().flatten();
    let mut minors: Vec<u32> = entries
        .filter_map(|entry| card(entry.file_name().to_str()?))
        .collect();

    minors.sort_unstable();
    minors
}

fn card(name: &str) -> Option<u32> {
    name.strip_prefix("nvidia")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_of_cards_count_as_gpus() -> std::io::Result<()> {
        let devices = tempfile::tempdir()?;
        for name in ["null", "nvidiactl", "nvidia-uvm", "nvidia0", "nvidia3"] {
            fs::write(devices.path().join(name), "")?;
        }
        assert_eq!(gpu_nodes(devices.path()), [0, 3]);
        Ok(())
    }

    #[test]
    fn a_sandbox_has_the_nodes_of_its_own_gpus() {
        let names = [
            "null",
            "sda",
            "infiniband",
            "kfd",
            "nvidiactl",
            "nvidia10",
            "nvidia2",
        ]
        .map(String::from);
        let check =
            |gpus: &[u32], expected: &str| assert_eq!(shown(&names, gpus).join(" "), expected);
        check(&[], "null infiniband");
        check(&[0], "null infiniband kfd nvidiactl nvidia2");
        check(&[0, 1], "null infiniband kfd nvidiactl nvidia10 nvidia2");
        check(&[3], "null infiniband kfd nvidiactl nvidia10");
    }
}
