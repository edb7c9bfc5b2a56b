//! The grid that is checked, with the clients that reach it and its account.

use std::time::Duration;

use proto::v1::{GetPoolRequest, Pool, Worker};

use super::{ec2::Ec2, scaling::Scaling, verdict::Verdict};
use crate::{account::Account, connection::Connection, console::Console};

/// The grid that is checked.
pub struct Subject {
    /// Its name in Terraform.
    pub name: String,
    /// Its account, with the user's credentials.
    pub account: Account,
    /// The user's connection to it.
    pub connection: Connection,
    /// Its Auto Scaling groups.
    pub scaling: Scaling,
    /// Its instances and volumes.
    pub ec2: Ec2,
    /// The URL of its public load balancer, if that is known.
    pub public_endpoint: Option<String>,
    /// Progress.
    pub console: Console,
    /// The limit of each wait for a machine.
    pub timeout: Duration,
    /// The name of this run's jobs, which no other job has.
    pub job_name: String,
}

impl Subject {
    /// Makes no call yet.
    pub fn new(
        name: &str,
        account: Account,
        connection: Connection,
        console: Console,
        timeout: Duration,
    ) -> Self {
        Self {
            name: name.to_owned(),
            scaling: Scaling::new(&account),
            ec2: Ec2::new(&account),
            public_endpoint: None,
            account,
            connection,
            console,
            timeout,
            job_name: format!("aws-check-{}", random_hex(4)),
        }
    }

    /// The grid's client.
    pub async fn grid(&self) -> Verdict<&client::Grid> {
        Ok(self.connection.grid().await?)
    }

    /// A pool as the leader shows it.
    pub async fn pool(&self, name: &str) -> Verdict<Pool> {
        let name = name.to_owned();
        let grid = self.grid().await?;
        Ok(grid.workers().pool(GetPoolRequest { name }).await?)
    }

    /// The workers of a pool.
    pub async fn workers(&self, pool: &str) -> Verdict<Vec<Worker>> {
        let mut workers = self.grid().await?.workers().all().await?;
        workers.retain(|worker| worker.pool == pool);
        Ok(workers)
    }

    /// The name of a coordinator's Auto Scaling group.
    pub fn group_of(&self, coordinator: &str) -> String {
        format!("{}-{coordinator}", self.name)
    }
}

/// Twice as many hexadecimal digits as `bytes`.
pub fn random_hex(bytes: usize) -> String {
    let mut random = vec![0; bytes];
    getrandom::fill(&mut random).expect("the operating system has randomness once it has booted");
    hex::encode(random)
}
