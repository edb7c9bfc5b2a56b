//! The variables and host files by which PyTorch, Open MPI and MPICH find the nodes of a job.
//!
//! Nodes are named by their addresses, because host names may not resolve.

use std::path::Path;

use bytes::Bytes;

use super::{HOSTS, MPICH_HOSTS, Node, programs::RSH};
use crate::launch::Launch;

/// The variables of a node, except those that its job sets itself. `is_alias`: the task has an image's user.
pub fn variables(
    node: &Node<'_>,
    launch: &Launch,
    folder: &Path,
    bin: &Path,
    is_alias: bool,
) -> Vec<Bytes> {
    let spec = node.spec;
    let values = Values::new(node, launch, folder, bin);
    let mut all = values.common_variables();

    let has_one_process = proto::gang::procs_of(spec) == 1;
    if has_one_process {
        all.extend([
            ("RANK", values.rank.as_str()),
            ("WORLD_SIZE", values.nodes.as_str()),
            ("LOCAL_RANK", "0"),
        ]);
    }
    if launch.variable("SHELL").is_none() {
        // Open MPI warns if it finds no shell for its user, and a task's user has no entry in `/etc/passwd`.
        all.push(("SHELL", "/bin/sh"));
    }
    if is_alias {
        // The root of an image has no privileges.
        all.extend([
            ("OMPI_ALLOW_RUN_AS_ROOT", "1"),
            ("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1"),
        ]);
    }
    if spec.env.contains_key("SLURM_NNODES") {
        all.extend([
            ("SLURM_JOB_NODELIST", values.addresses.as_str()),
            ("SLURM_NODELIST", values.addresses.as_str()),
        ]);
    }

    let mut entries = Vec::new();
    for (name, value) in all {
        let is_set_by_job = spec.env.contains_key(name) || spec.secrets.contains_key(name);
        if !is_set_by_job {
            entries.push(Bytes::from(format!("{name}={value}")));
        }
    }
    entries.push(path_entry(launch, bin));
    entries
}

/// The facts about a node and its job, as the values of variables.
struct Values<'a> {
    nodes: String,
    rank: String,
    procs: String,
    threads: String,
    addresses: String,
    first_address: &'a str,
    port: String,
    interface: &'a str,
    hosts: String,
    mpich_hosts: String,
    rsh: String,
}

impl<'a> Values<'a> {
    fn new(node: &Node<'a>, launch: &Launch, folder: &Path, bin: &Path) -> Self {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let start = node.start;
        let place = node.place;

        let procs = proto::gang::procs_of(node.spec);
        let cpus = launch.resources.cpu_milli / 1000;
        let threads = (cpus / u64::from(procs)).max(1);

        Self {
            nodes: node.spec.nodes.to_string(),
            rank: node.rank.to_string(),
            procs: procs.to_string(),
            threads: threads.to_string(),
            addresses: start.addresses.join(","),
            first_address: start.addresses.first().map_or("", String::as_str),
            port: start.port.to_string(),
            interface: &place.interface,
            hosts: text(&folder.join(HOSTS)),
            mpich_hosts: text(&folder.join(MPICH_HOSTS)),
            rsh: text(&bin.join(RSH)),
        }
    }

    /// The variables that the nodes of every job get.
    fn common_variables(&self) -> Vec<(&str, &str)> {
        let variables: &[(&str, &str)] = &[
            ("MILLGRID_NODES", &self.nodes),
            ("MILLGRID_NODE_RANK", &self.rank),
            ("MILLGRID_NODE_ADDRESSES", &self.addresses),
            ("MILLGRID_PROCS", &self.procs),
            ("MILLGRID_INTERFACE", self.interface),
            ("MILLGRID_HOSTFILE", &self.hosts),
            ("MILLGRID_RSH", &self.rsh),
            ("NODE_RANK", &self.rank),
            ("MASTER_ADDR", self.first_address),
            ("MASTER_PORT", &self.port),
            ("OMP_NUM_THREADS", &self.threads),
            // PyTorch. Gloo would otherwise use the address of the host name, which is often a loopback address.
            ("PET_NNODES", &self.nodes),
            ("PET_NODE_RANK", &self.rank),
            ("PET_NPROC_PER_NODE", &self.procs),
            ("PET_MASTER_ADDR", self.first_address),
            ("PET_MASTER_PORT", &self.port),
            ("GLOO_SOCKET_IFNAME", self.interface),
            ("NCCL_SOCKET_IFNAME", self.interface),
            // Open MPI 4. It must ignore the variables of `sbatch`, and must not bind ranks to cores that other tasks use.
            ("OMPI_MCA_plm", "rsh"),
            ("OMPI_MCA_ras", "^slurm"),
            ("OMPI_MCA_plm_rsh_agent", &self.rsh),
            ("OMPI_MCA_plm_rsh_no_tree_spawn", "1"),
            ("OMPI_MCA_orte_default_hostfile", &self.hosts),
            ("OMPI_MCA_hwloc_base_binding_policy", "none"),
            // Open MPI 5.
            ("PRTE_MCA_plm", "ssh"),
            ("PRTE_MCA_ras", "^slurm"),
            ("PRTE_MCA_plm_ssh_agent", &self.rsh),
            ("PRTE_MCA_plm_ssh_no_tree_spawn", "1"),
            ("PRTE_MCA_prte_default_hostfile", &self.hosts),
            ("PRTE_MCA_hwloc_default_binding_policy", "none"),
            // MPICH. By default it would give every rank the token and `TMPDIR` of node 0.
            ("HYDRA_LAUNCHER", "rsh"),
            ("HYDRA_LAUNCHER_EXEC", &self.rsh),
            ("HYDRA_HOST_FILE", &self.mpich_hosts),
            ("HYDRA_ENV", "none"),
        ];
        variables.to_vec()
    }
}

/// The task's `PATH`, with `bin` at its end.
fn path_entry(launch: &Launch, bin: &Path) -> Bytes {
    let path = launch
        .variable("PATH")
        .filter(|path| !path.is_empty())
        .unwrap_or(b"/usr/bin:/bin");
    let bin = bin.to_string_lossy();

    let entry = [b"PATH=".as_slice(), path, b":", bin.as_bytes()].concat();
    entry.into()
}

/// A line for each address, with its number of processes. Workers may share an address, and Open MPI refuses one that is
/// listed twice.
pub fn host_file(addresses: &[String], procs: u32, separator: &str) -> String {
    let mut hosts: Vec<(&String, u32)> = Vec::new();
    for address in addresses {
        match hosts.iter_mut().find(|(known, _)| *known == address) {
            Some((_, slots)) => *slots += procs,
            None => hosts.push((address, procs)),
        }
    }
    hosts
        .into_iter()
        .map(|(address, slots)| format!("{address}{separator}{slots}\n"))
        .collect()
}

#[cfg(test)]
mod tests {
    use proto::v1::{JobSpec, Resources, StartNode};

    use super::*;
    use crate::node::Place;

    fn environment(spec: &JobSpec) -> Vec<String> {
        let start = StartNode {
            addresses: vec!["10.0.0.1".into(), "10.0.0.2".into()],
            port: 20_500,
            attempt: None,
        };
        let place = Place {
            address: [10, 0, 0, 2].into(),
            interface: "ens5".into(),
            port: 0,
        };
        let launch = Launch {
            argv: Vec::new(),
            env: vec!["PATH=/bin".into()],
            directory: String::new(),
            grace_ms: 0,
            resources: Resources {
                cpu_milli: 8_000,
                ..Resources::default()
            },
            fork_server: None,
        };
        let node = Node {
            spec,
            rank: 1,
            start: &start,
            place: &place,
            directory: Path::new("/t"),
        };
        let entries = variables(
            &node,
            &launch,
            Path::new("/t/node"),
            Path::new("/t/node/bin"),
            false,
        );
        entries
            .iter()
            .map(|entry| String::from_utf8_lossy(entry).into_owned())
            .collect()
    }

    #[test]
    fn a_node_learns_its_job_and_the_jobs_own_variables_win() {
        let env = [("NCCL_SOCKET_IFNAME".into(), "ib0".into())].into();
        let found = environment(&JobSpec {
            nodes: 2,
            procs: 4,
            env,
            ..JobSpec::default()
        });
        let expected = "MILLGRID_NODE_ADDRESSES=10.0.0.1,10.0.0.2 MASTER_ADDR=10.0.0.1 PET_MASTER_PORT=20500 PET_NODE_RANK=1 \
                        PET_NPROC_PER_NODE=4 OMP_NUM_THREADS=2 GLOO_SOCKET_IFNAME=ens5 PATH=/bin:/t/node/bin \
                        HYDRA_LAUNCHER_EXEC=/t/node/bin/millgrid-rsh";
        for entry in expected.split(' ') {
            assert!(found.contains(&entry.to_owned()), "{entry} in {found:?}");
        }
        assert!(
            !found
                .iter()
                .any(|entry| entry.starts_with("NCCL_") || entry.starts_with("RANK=")),
            "{found:?}"
        );
        assert!(
            environment(&JobSpec {
                nodes: 2,
                ..JobSpec::default()
            })
            .contains(&"RANK=1".to_owned())
        );
    }

    #[test]
    fn nodes_with_one_address_are_one_host() {
        let addresses = ["10.0.0.2", "10.0.0.1", "10.0.0.2"].map(String::from);
        assert_eq!(
            host_file(&addresses, 4, " slots="),
            "10.0.0.2 slots=8\n10.0.0.1 slots=4\n"
        );
    }
}
