//! An urgent job needs the whole shared limit, which endless tasks of a preemptible queue hold.

use proto::v1::JobSpec;
use scheduler::Feature;

use super::{
    ENDLESS_SECONDS, Grid, POOL, array,
    pools::{self, LIMIT_CPU_MILLI},
    task, work,
};
use crate::{features::make_gang, world::Stopped};

/// The time within which the job must end, with a failover and throttled launches.
const MAX_WAIT_SECONDS: u64 = 180;

impl Grid<'_> {
    /// R9: the job gets its machine, and no task is evicted twice for it.
    pub(super) fn urgent_behind_limit(&mut self) -> Result<(), Stopped> {
        if !self
            .world
            .oracle
            .promises("R9", Feature::SharedLimitPreemption)
        {
            return Ok(());
        }

        let tasks = self.world.random.between(1, 5);
        let victim = self.world.submit(JobSpec {
            array: array(tasks),
            constraints: vec![work::in_pool(POOL)],
            ..task("holds the limit", "low", 1_000, ENDLESS_SECONDS)
        })?;
        self.pass_until("a small machine is busy", |world| {
            pools::small_workers(world) > 0 && world.oracle.starts(victim, 0) > 0
        })?;

        let queue = ["high", "assured"][self.world.random.below(2) as usize];
        let mut spec = task("urgent and large", queue, LIMIT_CPU_MILLI, 2);
        if self.world.random.chance(300) {
            make_gang(&mut spec, 1);
        }
        let urgent = self.world.submit(spec)?;

        let failover_second = self.world.random.below(16);
        for second in 0..MAX_WAIT_SECONDS {
            if self.world.oracle.state.job_has_ended(urgent) {
                break;
            }
            if second == failover_second {
                self.world.kill_leader();
            }
            self.pass(1)?;
        }

        let oracle = &mut self.world.oracle;
        let evictions = oracle.state.job(victim).map_or(0, |job| job.evictions);
        if !oracle.state.job_has_ended(urgent) {
            let detail = oracle.why_not_ended(urgent);
            oracle.violated("R9", detail);
        } else if evictions > tasks {
            oracle.violated("R9", format!("{evictions} evictions of {tasks} tasks"));
        }
        self.cancel(victim)
    }
}
