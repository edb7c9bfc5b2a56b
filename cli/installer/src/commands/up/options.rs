//! The options of `up`, and the settings that follow from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use cli_base::{
    default_pools::{DEFAULT_MAX_CPUS, DEFAULT_POOLS},
    failure::Failure,
};

use super::{
    account_options::AccountOptions, all_pools::AllPools, boot_options::BootOptions,
    data::DataOptions, lifetimes::Lifetimes,
};
use crate::{
    account::Account,
    addons::Addon,
    architecture::Architecture,
    commands::{change, invocation::Invocation},
    console::Console,
    embedded,
    pools::{self, MAX_SHARED_CPUS, Pool, PoolChoice},
    programs::{self, Programs},
    quotas, restrictions,
    settings::{MAX_EMAILS, MAX_NETWORKS, Settings, Size, Software},
    state::GridRecord,
    state_copy,
    syntax::{self, Allow},
    terraform::Terraform,
};

/// A network with a shorter prefix than this is as good as the whole internet.
const SHORTEST_USUAL_PREFIX: u8 = 8;

/// Arguments of up.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(before_help = "Examples:
  millgrid aws up lab                             # in the region of your AWS profile
  millgrid aws up lab --size small                # one coordinator; fits a quota of 5 vCPUs
  millgrid aws up lab --architecture arm64        # Graviton machines
  millgrid aws up lab --plan                      # only check the account and show the cost
  millgrid aws up lab --allow 203.0.113.0/24      # connect directly from your office
  millgrid aws up lab --on-demand-fallback        # don't wait for Spot capacity
  millgrid aws up lab --subnets subnet-0a1b2c3d,subnet-4e5f6a7b --tag CostCenter=1234
  millgrid aws up lab --idle 10m                  # keep idle machines for the next job
  millgrid aws up lab --boot-script mount.sh --outbound-port 2049 --sandbox-writable /mnt/shared
  millgrid aws up lab --ecr 'ml/*' --secret 'ssm:/ml/*'
  millgrid aws up lab --with events,accounting    # job events, and a database of finished jobs
  millgrid aws up lab --pool default --pool gpu=g5.xlarge:0..2")]
pub struct Args {
    /// Name of the grid and of its context: 2 to 16 lower-case letters, digits and `-`
    #[arg(value_parser = syntax::name)]
    pub name: String,
    /// AWS region [default: that of AWS_REGION or your profile]
    #[arg(long, value_parser = syntax::region)]
    pub region: Option<String>,
    /// Let this IPv4 network connect through a public load balancer; repeat it for up to 50; `none` removes the balancer
    #[arg(long, value_name = "CIDR", value_parser = syntax::allow)]
    allow: Vec<Allow>,
    /// Size of the grid; a small grid can grow later, but a standard one can't shrink [default: standard]
    #[arg(long)]
    pub size: Option<Size>,
    /// Architecture of the coordinators and the default pools [default: that of --coordinator-type or of the programs]
    #[arg(long, visible_alias = "arch", conflicts_with = "image")]
    architecture: Option<Architecture>,
    /// Instance type of the coordinators [default: t3.medium, or t4g.medium on arm64]
    #[arg(long, value_name = "TYPE", value_parser = syntax::instance_type)]
    pub coordinator_type: Option<String>,
    /// A pool of workers, with the options `spot`, `on_demand`, `packages=NAME,...`, `multi_node` (for multi-node jobs),
    /// `all_zones`, `placement_group`, `efa` and `zone=ZONE`; repeat it to list all pools; `default[:OPTION]` stands for Spot
    /// pools with 2 to 96 vCPUs, and GPUs if your quota allows them; a TYPE such as `fargate-4cpu-16G` runs on Fargate, and takes
    /// `image=IMAGE` as its last option [default: default]
    #[arg(long, value_name = "NAME=TYPE:MIN..MAX[:OPTION]", value_parser = pools::parse)]
    pool: Vec<PoolChoice>,
    /// Limit on the total vCPUs of the default pools, from 2 to 20000 [default: 512]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..=i64::from(MAX_SHARED_CPUS)))]
    max_cpus: Option<u32>,
    /// The options for all pools.
    #[command(flatten)]
    pub all_pools: AllPools,
    /// The options for the users' own buckets.
    #[command(flatten)]
    pub data: DataOptions,
    /// The options for the workers' boot.
    #[command(flatten)]
    pub boot: BootOptions,
    /// The options for idle machines and old logs.
    #[command(flatten)]
    pub lifetimes: Lifetimes,
    /// Fetch the workers' prices from AWS, as new grids do; prices decide which pool grows
    #[arg(long, conflicts_with = "no_auto_prices")]
    auto_prices: bool,
    /// Don't fetch the workers' prices
    #[arg(long)]
    no_auto_prices: bool,
    /// Do without EC2 Fleet, as `up` does by itself where AWS refuses that; each pool is then On-Demand, with one type
    #[arg(long, conflicts_with = "no_plain_groups")]
    plain_groups: bool,
    /// Use EC2 Fleet, even if the account seems to refuse it
    #[arg(long)]
    no_plain_groups: bool,
    /// Send alarms to this address, including one about a grid that sits idle; repeat it for up to 10; `none` removes all
    #[arg(long, value_name = "ADDRESS", value_parser = syntax::email)]
    email: Vec<String>,
    /// Turn on these optional services; the grid keeps those that it has
    #[arg(long, value_name = "SERVICE,...", value_delimiter = ',')]
    with: Vec<Addon>,
    /// Turn off these services of --with, and delete their resources
    #[arg(
        long,
        value_name = "SERVICE,...",
        value_delimiter = ',',
        hide_possible_values = true
    )]
    without: Vec<Addon>,
    /// The Linux programs for the machines: a directory, a tarball, a wheel or a release's URL; repeat it for a second
    /// architecture [default: those of this version]
    #[arg(long, value_name = "PATH|URL", conflicts_with = "image")]
    pub programs: Vec<PathBuf>,
    /// Boot from this image, built with Packer, instead of installing the programs on Amazon Linux
    #[arg(long, value_name = "AMI", value_parser = syntax::image)]
    image: Option<String>,
    /// The options for the rules of a company's account.
    #[command(flatten)]
    pub account_options: AccountOptions,
    /// Print the IAM policy that `up`, `upgrade` and `down` need with these options, and change nothing
    #[arg(long, conflicts_with_all = ["plan", "test"])]
    pub print_policy: bool,
    /// Run the checks and show the plan, but change nothing
    #[arg(long)]
    pub plan: bool,
    /// End with a test job without asking, and exit with 1 unless it succeeds
    #[arg(long, conflicts_with_all = ["no_test", "plan"])]
    pub test: bool,
    /// Don't offer a test job
    #[arg(long)]
    pub no_test: bool,
    /// Answer all questions with yes
    #[arg(short, long)]
    pub yes: bool,
    /// Whether the grid is that of `aws check --new`, which has its own pools, prints no result and never becomes current.
    #[arg(skip)]
    pub is_temporary: bool,
}

impl Args {
    /// The options for the grid of `aws check --new`. Its test job lets `up` find a way around EC2 Fleet or Spot.
    pub fn temporary(name: &str, region: &str, programs: &[PathBuf]) -> Self {
        Self {
            name: name.to_owned(),
            region: Some(region.to_owned()),
            size: Some(Size::Small),
            programs: programs.to_vec(),
            test: true,
            yes: true,
            is_temporary: true,
            ..Self::default()
        }
    }

    /// Fails if options contradict each other.
    pub fn check(&self) -> Result<(), Failure> {
        let mut names = BTreeSet::new();
        if let Some(repeated) = self.pool.iter().find(|choice| !names.insert(choice.name())) {
            return Err(Failure::usage("pool", format!("`{}` is given twice", repeated.name()))
                .hint("list several instance types with commas, as in `cpu=m7i.xlarge,m6i.xlarge:0..10`"));
        }
        if self.email.len() > MAX_EMAILS
            || (self.email.len() > 1 && self.email.iter().any(|email| email == "none"))
        {
            return Err(Failure::usage(
                "email",
                format!("give up to {MAX_EMAILS} addresses, or only `none`"),
            ));
        }
        if let Some((name, architecture)) = self.coordinator_type.as_ref().zip(self.architecture)
            && Architecture::of_type(name) != architecture
        {
            return Err(Failure::usage(
                "coordinator-type",
                format!("`{name}` is not an {architecture} type"),
            )
            .hint("choose another type, or leave out one of the two options"));
        }
        match self.without.iter().find(|addon| self.with.contains(addon)) {
            Some(addon) => Err(Failure::usage(
                "without",
                format!("`{addon}` is in `--with` too"),
            )),
            None => Ok(()),
        }
    }

    /// Whether the user wants plain groups; `None` leaves that to the account.
    pub fn plain_groups(&self) -> Option<bool> {
        (self.plain_groups || self.no_plain_groups).then_some(self.plain_groups)
    }

    /// The names of the user's own pools that have the option `spot`.
    pub fn spot_pools(&self) -> Vec<&str> {
        let is_spot =
            |choice: &&PoolChoice| matches!(choice, PoolChoice::Named(_, pool) if pool.spot);
        self.pool
            .iter()
            .filter(is_spot)
            .map(PoolChoice::name)
            .collect()
    }

    /// The optional services that the grid is to have.
    pub fn addons(&self, old: Option<&GridRecord>) -> BTreeSet<Addon> {
        let known = old.into_iter().flat_map(|old| &old.settings.with);
        known
            .chain(&self.with)
            .filter(|addon| !self.without.contains(addon))
            .copied()
            .collect()
    }

    /// The architecture that the options ask for. The coordinators' type decides only for a new grid.
    pub fn architecture(&self, old: Option<&GridRecord>) -> Option<Architecture> {
        self.architecture.or(self
            .coordinator_type
            .as_deref()
            .filter(|_| old.is_none())
            .map(Architecture::of_type))
    }

    /// The programs to pack. A stored release is kept unless it was packed with other scripts than this program's.
    pub async fn programs(
        &self,
        old: Option<&GridRecord>,
        console: Console,
    ) -> Result<Option<Programs>, Failure> {
        let asked = self.architecture(old);
        let is_stale = |old: &GridRecord| {
            asked == Some(old.settings.architecture.other())
                || (matches!(old.settings.software, Software::Release(_))
                    && old.modules != embedded::digest())
        };
        if self.programs.is_empty() && (self.image.is_some() || !old.is_none_or(is_stale)) {
            return Ok(None);
        }
        let preferred = asked
            .or(old.map(|old| old.settings.architecture))
            .unwrap_or(Architecture::Amd64);
        let other = preferred.other();
        let is_single = self.programs.len() == 1;
        let is_live = old.is_some_and(|old| old.phase.is_live());
        let is_other = |choice: &PoolChoice| matches!(choice, PoolChoice::Named(_, pool) if pool.architecture() == Some(other));
        // Programs of the other architecture are for a pool if the grid is running, and otherwise for the whole grid.
        let takes_other = if is_live {
            is_single
        } else {
            asked.is_none() && (old.is_none() || is_single)
        };
        let wanted = if takes_other {
            vec![preferred, other]
        } else {
            vec![preferred]
        };
        let programs = Box::pin(programs::search::find(&self.programs, &wanted, console)).await?;
        let is_for_pool =
            is_live && programs.architecture == other && self.pool.iter().any(is_other);
        Ok((!is_for_pool).then_some(programs))
    }

    /// The grid's stored settings, or those of a new grid, with the software that its machines are to run.
    pub(super) async fn base_settings(
        &self,
        old: Option<&GridRecord>,
        programs: Option<Programs>,
        terraform: &Terraform,
        region: &str,
        invocation: &Invocation,
    ) -> Result<Settings, Failure> {
        let (architecture, software) = match (programs, &self.image) {
            (Some(programs), _) => (
                programs.architecture,
                Software::Release(change::pack(programs, invocation).await?),
            ),
            (None, Some(id)) => (
                image_architecture(terraform, region, id).await?,
                Software::Image(id.clone()),
            ),
            (None, None) => return Ok(old.expect("a new grid has programs").settings.clone()),
        };
        let Some(old) = old else {
            return Ok(Settings::new(region.to_owned(), architecture, software));
        };
        if old.phase.is_live() && old.settings.software != software {
            return Err(
                Failure::conflict(format!("the grid doesn't run {software}")).hint(format!(
                    "pass `--programs` or `--image` to `millgrid aws upgrade {}` instead",
                    self.name
                )),
            );
        }
        let mut settings = Settings {
            architecture,
            software,
            ..old.settings.clone()
        };
        if architecture != old.settings.architecture {
            (settings.pools, settings.coordinator_type) = (BTreeMap::new(), None);
        }
        Ok(settings)
    }

    /// Changes the settings that the options name, and gives a grid without pools the default ones.
    pub async fn apply_to(
        &self,
        settings: &mut Settings,
        account: &Account,
    ) -> Result<(), Failure> {
        self.all_pools.apply_to(settings)?;
        let bucket = state_copy::bucket(account, &self.name, &settings.region);
        self.data.apply_to(settings, &bucket)?;
        settings.size = self.size.unwrap_or(settings.size);
        settings.plain_groups = self.plain_groups().unwrap_or(settings.plain_groups);
        settings.had_accelerator |= settings.with.contains(&Addon::Accelerator);
        if settings.with.contains(&Addon::StepFunctions)
            && matches!(settings.software, Software::Image(_))
        {
            return Err(Failure::usage(
                "with",
                "`step-functions` needs the programs, and this grid boots from an image",
            )
            .hint("leave it out, or use `--programs` instead of `--image`"));
        }
        settings.coordinator_type = self
            .coordinator_type
            .clone()
            .or(settings.coordinator_type.take());
        if !self.email.is_empty() {
            settings.emails = self
                .email
                .iter()
                .filter(|email| *email != "none")
                .cloned()
                .collect();
        }
        if self.is_temporary {
            choose_temporary_machines(settings, account).await;
        } else if !self.pool.is_empty() {
            settings.pools = self.pools(settings, account).await;
        } else if settings.pools.is_empty() {
            settings.pools = default_pools(&Pool::default_options(), settings, account).await;
        }
        if matches!(settings.software, Software::Image(_))
            && settings
                .pools
                .values()
                .any(|pool| !pool.packages.is_empty())
        {
            return Err(Failure::usage(
                "pool",
                "machines that boot from an image install no packages",
            )
            .hint("build them into the image, and list the pools without `packages`"));
        }
        let has_defaults = settings
            .pools
            .values()
            .any(|pool| pool.shared_limit.is_some());
        if self.max_cpus.is_some() && !has_defaults {
            return Err(Failure::usage(
                "max-cpus",
                "it limits the default pools, and this grid has none",
            )
            .hint("add `--pool default` to your list of pools, or change each pool's MAX"));
        }
        // The grid chooses among the default pools by their prices.
        let gains_defaults = has_defaults && settings.max_cpus.is_none();
        settings.auto_prices =
            (settings.auto_prices || self.auto_prices || gains_defaults) && !self.no_auto_prices;
        let max_cpus = self
            .max_cpus
            .or(settings.max_cpus)
            .unwrap_or(DEFAULT_MAX_CPUS);
        pools::limit_defaults(&mut settings.pools, max_cpus);
        settings.max_cpus = has_defaults.then_some(max_cpus);
        Ok(())
    }

    /// The pools on the command line. A named one replaces the default pool of that name.
    async fn pools(&self, settings: &Settings, account: &Account) -> BTreeMap<String, Pool> {
        let mut defaults = BTreeMap::new();
        let mut named = Vec::new();
        for choice in &self.pool {
            match choice {
                PoolChoice::Defaults(options) => {
                    defaults = default_pools(options, settings, account).await
                }
                PoolChoice::Named(name, pool) => named.push((name.clone(), pool.clone())),
            }
        }
        defaults.extend(named);
        defaults
    }
}

/// Gives a temporary grid a Spot pool and an On-Demand one, with machines of 2 vCPUs that its account's plan allows, and
/// a GPU pool if it can launch one.
async fn choose_temporary_machines(settings: &mut Settings, account: &Account) {
    let smallest = DEFAULT_POOLS.iter().min_by_key(|shape| shape.cpus);
    let smallest = smallest.expect("there are default pools");
    let mut steady = Pool {
        max_size: 2,
        if_offered: true,
        ..Pool::default().with_shape(smallest, settings.architecture)
    };

    let has_free_plan = restrictions::has_free_plan(account).await;
    if has_free_plan {
        let (coordinator_type, worker_type) = match settings.architecture {
            Architecture::Amd64 => ("t3.small", "m7i-flex.large"),
            Architecture::Arm64 => ("t4g.small", "t4g.small"),
        };
        settings.coordinator_type = Some(coordinator_type.to_owned());
        steady.instance_types = vec![worker_type.to_owned()];
    }

    let cpu = Pool {
        spot: true,
        ..steady.clone()
    };
    settings.on_demand_fallback = true;
    settings.pools = BTreeMap::from([("cpu".to_owned(), cpu), ("steady".to_owned(), steady)]);

    // The default GPU types are x86-64.
    if settings.architecture == Architecture::Amd64
        && !has_free_plan
        && let Some(pool) = temporary_gpu_pool(account).await
    {
        settings.pools.insert("gpu".to_owned(), pool);
    }
}

/// One machine of the smallest default GPU pool, if a quota has room. On-Demand comes first, since Spot often lacks GPUs.
async fn temporary_gpu_pool(account: &Account) -> Option<Pool> {
    let with_gpus = DEFAULT_POOLS.iter().filter(|shape| shape.gpus > 0);
    let shape = with_gpus.min_by_key(|shape| shape.cpus)?;

    for spot in [false, true] {
        if quotas::has_room(account, shape.instance_types[0], spot, shape.cpus).await {
            return Some(Pool {
                spot,
                max_size: 1,
                if_offered: true,
                ..Pool::default().with_shape(shape, Architecture::Amd64)
            });
        }
    }
    None
}

async fn default_pools(
    options: &Pool,
    settings: &Settings,
    account: &Account,
) -> BTreeMap<String, Pool> {
    let mut defaults = pools::cpu_defaults(options, settings.architecture);
    if settings.diverse_types && options.spot && settings.architecture == Architecture::Amd64 {
        defaults.values_mut().for_each(Pool::diversify);
    }

    // The default GPU types are x86-64, and an image built with Packer has no GPU driver.
    let supports_gpus = settings.architecture == Architecture::Amd64
        && matches!(settings.software, Software::Release(_));
    for shape in DEFAULT_POOLS
        .iter()
        .filter(|shape| shape.gpus > 0 && supports_gpus)
    {
        // A pool that exists stays even if its quota can't be read.
        let stored = settings
            .pools
            .get(shape.name)
            .filter(|pool| pool.shared_limit.is_some());
        let mut market = stored.map(|pool| pool.spot && options.spot);
        // Each market has its own quota, and many accounts have raised only the On-Demand one.
        for spot in [true, false]
            .into_iter()
            .filter(|spot| !spot || (options.spot && !settings.plain_groups))
        {
            if quotas::allows(account, shape.instance_types[0], spot, shape.cpus).await {
                market = Some(spot);
                break;
            }
        }
        let pool = options.with_shape(shape, settings.architecture);
        defaults.extend(market.map(|spot| (shape.name.to_owned(), Pool { spot, ..pool })));
    }
    defaults
}

/// The networks that may connect, after a question if they are most of the internet.
pub async fn networks(
    args: &Args,
    old: Option<&GridRecord>,
    invocation: &Invocation,
) -> Result<Vec<String>, Failure> {
    let known = old
        .map(|old| old.settings.allow.clone())
        .unwrap_or_default();
    match args.allow[..] {
        [] => return Ok(known),
        [Allow::None] => return Ok(Vec::new()),
        _ => {}
    }
    let mut networks = Vec::new();
    for allow in &args.allow {
        let Allow::Network(network) = allow else {
            return Err(Failure::usage(
                "allow",
                "`none` can't be combined with networks",
            ));
        };
        networks.push(*network);
    }
    networks.sort_unstable();
    networks.dedup();
    if networks.len() > MAX_NETWORKS {
        return Err(Failure::usage(
            "allow",
            format!("at most {MAX_NETWORKS} networks can be allowed"),
        ));
    }
    let console = invocation.console;
    for network in networks
        .iter()
        .filter(|network| !known.contains(&network.to_string()))
    {
        if network.prefix_len() < SHORTEST_USUAL_PREFIX {
            let warning = format!(
                "warning: {network} lets strangers on the internet reach the grid's client port"
            );
            console.explain(&[
                warning,
                "They need a certificate to use the grid, but they can send it traffic.".to_owned(),
            ]);
            if !args.plan {
                console.confirm(&format!("Allow {network}?")).await?;
            }
        } else if network.addr().is_private() || network.addr().is_loopback() {
            console.warn(&format!(
                "{network} is a private network, but the load balancer sees your public address"
            ));
        }
    }
    Ok(networks.iter().map(ToString::to_string).collect())
}

async fn image_architecture(
    terraform: &Terraform,
    region: &str,
    id: &str,
) -> Result<Architecture, Failure> {
    terraform.init().await?;
    Ok(
        if terraform.image_architecture(region, id).await? == "arm64" {
            Architecture::Arm64
        } else {
            Architecture::Amd64
        },
    )
}
