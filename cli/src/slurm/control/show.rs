//! `scontrol show`.

mod cluster;
mod job;

use cli_base::{
    connection::{context::Context, worker_names},
    failure::Failure,
    grammar::slurm,
    terminal::{one_line, tell},
    view::output,
};
use jiff::Timestamp;
use proto::v1::ListLicensesRequest;

use super::super::{
    columns::{CLUSTER, ColumnStyle, Presenter, hosts},
    layout,
    listing::{self, Filter},
    nodes, queue,
    state::States,
};

/// The Slurm release that is imitated.
const RELEASE: &str = "22.05.8";

/// The entities, each with the length of its shortest abbreviation.
const ENTITIES: [(&str, usize); 16] = [
    ("bbstat", 2),
    ("burstbuffer", 2),
    ("config", 1),
    ("dwstat", 2),
    ("federation", 3),
    ("frontendname", 1),
    ("hostlist", 5),
    ("hostlistsorted", 9),
    ("hostnames", 5),
    ("jobid", 1),
    ("jobs", 1),
    ("licenses", 1),
    ("nodes", 1),
    ("partitions", 2),
    ("reservations", 1),
    ("topology", 1),
];

/// Runs `scontrol show`.
pub async fn run(words: &[String], is_oneliner: bool, context: &Context) -> Result<u8, Failure> {
    let (word, name) = match words {
        [] => return Err(Failure::usage("", "too few arguments for keyword:show")),
        [word] => word
            .split_once('=')
            .map_or((word.as_str(), None), |(word, name)| (word, Some(name))),
        [word, name] => (word.as_str(), Some(name.as_str())),
        _ => {
            return Err(Failure::usage("", "too many arguments for keyword:show")
                .hint("separate jobs and hosts by commas"));
        }
    };
    let query = Query {
        name,
        is_oneliner,
        context,
    };

    match entity(word)? {
        "config" => config(),
        "frontendname" => answer("No nodes in the system", 0),
        "hostlist" => answer(&hosts::join(&expand(name.unwrap_or_default())?), 0),
        "hostlistsorted" => sorted_hostlist(name.unwrap_or_default()),
        "hostnames" => hostnames(name),
        "jobid" | "jobs" => query.jobs().await,
        "licenses" => query.licenses().await,
        "nodes" => query.nodes().await,
        "partitions" => query.partitions().await,
        "reservations" => match name {
            Some(name) => answer(&format!("Reservation {name} not found"), 1),
            None => answer(nodes::NO_RESERVATIONS, 0),
        },
        "topology" => {
            tell!("scontrol: error: No topology information available");
            Ok(0)
        }
        // Without burst buffers or a federation, Slurm prints nothing about them.
        _ => Ok(0),
    }
}

fn entity(word: &str) -> Result<&'static str, Failure> {
    let lower = word.to_ascii_lowercase();
    let abbreviation = match lower.as_str() {
        "nodename" | "partitionname" | "reservationname" => lower.trim_end_matches("name"),
        other => other,
    };

    let fits = |(name, shortest): &(&str, usize)| {
        abbreviation.len() >= *shortest && name.starts_with(abbreviation)
    };
    let (name, _) = ENTITIES.into_iter().find(fits).ok_or_else(|| {
        Failure::usage("", format!("invalid entity:{word} for keyword:show"))
            .hint("expected one of: job, node, partition, licenses, config, hostnames, hostlist")
    })?;
    Ok(name)
}

/// Prints one line on stdout, where Slurm also says that something wasn't found.
fn answer(line: &str, exit_code: u8) -> Result<u8, Failure> {
    output::line(line)?;
    Ok(exit_code)
}

/// A user's text as a value. Without `=`, it can't pass for another key.
fn text(value: &str) -> String {
    layout::without_delimiter(&one_line(value), "=")
}

fn config() -> Result<u8, Failure> {
    let now = Presenter::new(ColumnStyle::Record).time(Some(Timestamp::now()));
    output::line(&format!("Configuration data as of {now}"))?;

    for (key, value) in [
        ("ClusterName", CLUSTER.to_owned()),
        ("MaxArraySize", proto::ranges::MAX_ARRAY_TASKS.to_string()),
        (
            "MinJobAge",
            format!("{} sec", queue::ENDED_JOB_WINDOW.as_secs()),
        ),
        ("SLURM_VERSION", RELEASE.to_owned()),
    ] {
        output::line(&format!("{key:23} = {value}"))?;
    }
    Ok(0)
}

fn expand(list: &str) -> Result<Vec<String>, Failure> {
    slurm::hosts(list).ok_or_else(|| Failure::usage("", format!("Invalid hostlist: {list}")))
}

fn sorted_hostlist(list: &str) -> Result<u8, Failure> {
    let mut names = expand(list)?;
    names.sort_by_cached_key(|name| hosts::sort_key(name));
    answer(&hosts::join(&names), 0)
}

/// Prints the names in a list, or else those of the nodes of the job that asks.
fn hostnames(list: Option<&str>) -> Result<u8, Failure> {
    let own = || {
        ["SLURM_JOB_NODELIST", "MILLGRID_NODE_ADDRESSES"]
            .into_iter()
            .find_map(|name| std::env::var(name).ok())
    };

    match list.map(str::to_owned).or_else(own) {
        Some(list) => output::lines(expand(&list)?)?,
        None => tell!("scontrol: error: host list is empty"),
    }
    Ok(0)
}

/// A request for records that the grid has.
struct Query<'a> {
    /// `None`: all records.
    name: Option<&'a str>,
    is_oneliner: bool,
    context: &'a Context,
}

impl Query<'_> {
    async fn jobs(&self) -> Result<u8, Failure> {
        let filter = Filter {
            selectors: listing::selectors(self.name.into_iter().flat_map(listing::split_ids))?,
            states: States::ALL,
            users: Vec::new(),
            names: Vec::new(),
            partitions: Vec::new(),
            accounts: Vec::new(),
            nodes: Vec::new(),
            ended_since: queue::window_start(),
            spread: false,
            reasons: true,
        };
        let grid = self.context.grid()?;
        let lines = listing::lines(&grid, &filter).await?;

        if lines.is_empty() {
            let job_exists = !listing::named_jobs(&grid, &filter.selectors)
                .await?
                .is_empty();
            return match self.name {
                None => answer("No jobs in the system", 0),
                Some(element) if job_exists => answer(&format!("Job {element} not found"), 1),
                Some(_) => Ok(queue::report_unknown_job()),
            };
        }

        let mut presenter = Presenter::new(ColumnStyle::Record);
        presenter.ended_dependencies = listing::ended_dependencies(&grid, &lines).await?;
        for line in &lines {
            self.print(&job::record(line, &presenter))?;
        }
        Ok(0)
    }

    async fn partitions(&self) -> Result<u8, Failure> {
        let (mut queues, workers) = nodes::read(&self.context.grid()?).await?;
        queues.retain(|queue| self.name.is_none_or(|name| name == queue.name));

        if let (Some(name), []) = (self.name, queues.as_slice()) {
            return answer(&format!("Partition {name} not found"), 1);
        }
        for queue in &queues {
            self.print(&cluster::partition(queue, &workers))?;
        }
        Ok(0)
    }

    async fn nodes(&self) -> Result<u8, Failure> {
        let (queues, workers) = nodes::read(&self.context.grid()?).await?;
        let names = match self.name {
            Some(list) => expand(list)?,
            None => workers.iter().map(|worker| worker.name.clone()).collect(),
        };
        if names.is_empty() {
            return answer("No nodes in the system", 0);
        }

        let presenter = Presenter::new(ColumnStyle::Record);
        let mut exit_code = 0;
        for name in names {
            let name = worker_names::full_name(&workers, &name)?;
            match workers.iter().find(|worker| worker.name == name) {
                Some(worker) => self.print(&cluster::node(worker, &queues, &presenter))?,
                None => exit_code = answer(&format!("Node {name} not found"), 1)?,
            }
        }
        Ok(exit_code)
    }

    async fn licenses(&self) -> Result<u8, Failure> {
        let grid = self.context.grid()?;
        let licenses = grid
            .queues()
            .licenses(ListLicensesRequest {})
            .await?
            .licenses;
        if licenses.is_empty() {
            return answer("No licenses configured in Slurm.", 0);
        }

        // Unlike other records, these have a deeper indent and no empty line behind them.
        let joint = if self.is_oneliner { " " } else { "\n    " };
        for license in licenses
            .iter()
            .filter(|license| self.name.is_none_or(|name| name == license.name))
        {
            output::lines(cluster::license(license).join(joint).lines())?;
        }
        Ok(0)
    }

    /// Prints a record, whose values hold no newline.
    fn print(&self, lines: &[String]) -> Result<(), Failure> {
        if self.is_oneliner {
            return output::line(&lines.join(" "));
        }
        output::lines(lines.join("\n   ").split('\n').chain([""]))
    }
}
