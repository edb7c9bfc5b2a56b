//! The life cycle hooks of the machine's Auto Scaling group: the machine itself says when it may go on
//! (docs.aws.amazon.com/autoscaling/ec2/userguide/lifecycle-hooks-overview.html).

use std::{convert::Infallible, time::Duration};

use aws_sdk_autoscaling::{
    Client,
    config::{Builder, retry::RetryConfig},
};
use tokio::time::{Instant, sleep};

use crate::{
    aws::{self, AwsError},
    metadata::Metadata,
};

/// The metadata item that tells where the group is taking the machine.
pub const TARGET_STATE: &str = "autoscaling/target-lifecycle-state";
/// The target state of a machine that its group is terminating.
pub const TERMINATED: &str = "Terminated";

const CONTINUE: &str = "CONTINUE";
/// The number of heartbeats per heartbeat timeout.
const SHARE: u32 = 3;
/// The heartbeat timeout of a hook that specifies none.
const DEFAULT_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3600);

/// The pause between tries to leave the group. All workers of a grid try at about the same time.
const LEAVE_INTERVAL: Duration = Duration::from_secs(60);

/// A life cycle transition at which a hook can hold a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transition {
    /// Launching: before the machine is in service.
    In,
    /// Terminating: before the machine is terminated.
    Out,
}

/// A machine's position relative to a transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LifeCycle {
    /// The machine has not reached the hook.
    Before,
    /// A hook holds the machine.
    Held,
    /// The machine is past the hook, or in no group.
    Behind,
}

/// The hooks of one machine's group.
#[derive(Debug)]
pub struct Hooks {
    client: Client,
    instance: String,
    /// The time when the next heartbeat is due.
    beat_at: Option<Instant>,
    /// The time of the last try to leave the group.
    leave_tried_at: Option<Instant>,
}

struct Hook {
    name: String,
    patience: Duration,
}

impl Transition {
    /// Reads a state of the life cycle, as `DescribeAutoScalingInstances` has it.
    fn place(self, state: &str) -> LifeCycle {
        match (self, state) {
            (Self::In, "Pending:Wait") | (Self::Out, "Terminating:Wait") => LifeCycle::Held,
            (Self::In, "Pending") => LifeCycle::Before,
            (Self::In, _) | (Self::Out, "Terminating:Proceed" | "Terminated") => LifeCycle::Behind,
            (Self::Out, _) => LifeCycle::Before,
        }
    }

    fn transition(self) -> &'static str {
        match self {
            Self::In => "autoscaling:EC2_INSTANCE_LAUNCHING",
            Self::Out => "autoscaling:EC2_INSTANCE_TERMINATING",
        }
    }
}

impl Hooks {
    /// A client for this instance's hooks; makes no call to Auto Scaling yet.
    pub async fn new(instance: String, region: &str) -> Self {
        Self {
            client: Client::new(&aws::config(region).await),
            instance,
            beat_at: None,
            leave_tried_at: None,
        }
    }

    /// Completes the life cycle actions if a hook holds the machine; returns where the machine was before.
    pub async fn release(&self, passage: Transition) -> Result<LifeCycle, AwsError> {
        let (group, place) = self.look(passage).await?;
        if place == LifeCycle::Held {
            for hook in self.of(&group, passage).await? {
                let call = self
                    .client
                    .complete_lifecycle_action()
                    .auto_scaling_group_name(&group);
                let call = call
                    .instance_id(&self.instance)
                    .lifecycle_hook_name(&hook.name);
                let done = call.lifecycle_action_result(CONTINUE).send().await;
                done.map_err(|error| AwsError::new("autoscaling:CompleteLifecycleAction", &error))?;
                tracing::info!("completed the lifecycle hook {} of {group}", hook.name);
            }
        }
        Ok(place)
    }

    /// Lets the machine go as soon as its group terminates it, for a machine that has nothing to hand over. Never returns.
    pub async fn release_when_terminated(&self, period: Duration) -> Infallible {
        let metadata = Metadata::new();
        loop {
            sleep(period).await;
            if metadata
                .find(TARGET_STATE)
                .await
                .is_ok_and(|target| target.as_deref() == Some(TERMINATED))
                && let Err(error) = self.release(Transition::Out).await
            {
                tracing::warn!("{error}");
            }
        }
    }

    /// Sends heartbeats while a hook holds the machine. May be called often: it sends only when one is due.
    pub async fn hold(&mut self, passage: Transition) -> Result<(), AwsError> {
        if self.beat_at.is_some_and(|at| Instant::now() < at) {
            return Ok(());
        }
        let (group, place) = self.look(passage).await?;
        if place != LifeCycle::Held {
            return Ok(());
        }
        let mut patience = DEFAULT_HEARTBEAT_TIMEOUT;
        for hook in self.of(&group, passage).await? {
            let call = self
                .client
                .record_lifecycle_action_heartbeat()
                .auto_scaling_group_name(&group);
            let call = call
                .instance_id(&self.instance)
                .lifecycle_hook_name(&hook.name);
            call.send().await.map_err(|error| {
                AwsError::new("autoscaling:RecordLifecycleActionHeartbeat", &error)
            })?;
            patience = patience.min(hook.patience);
        }
        self.beat_at = Some(Instant::now() + patience / SHARE);
        Ok(())
    }

    /// Terminates this machine and lowers its group's desired capacity; returns whether this call did. May be called often.
    pub async fn leave_group(&mut self) -> Result<bool, AwsError> {
        if self
            .leave_tried_at
            .is_some_and(|at| at.elapsed() < LEAVE_INTERVAL)
        {
            return Ok(false);
        }
        self.leave_tried_at = Some(Instant::now());
        if self.look(Transition::Out).await?.1 != LifeCycle::Before {
            return Ok(false);
        }
        // A repeat without a new look could lower the capacity twice.
        let once = Builder::default().retry_config(RetryConfig::disabled());
        let call = self
            .client
            .terminate_instance_in_auto_scaling_group()
            .instance_id(&self.instance);
        let answer = call
            .should_decrement_desired_capacity(true)
            .customize()
            .config_override(once)
            .send()
            .await;
        answer.map(|_| true).map_err(|error| {
            AwsError::new("autoscaling:TerminateInstanceInAutoScalingGroup", &error)
        })
    }

    /// The machine's group, and where it is. Outside of any group nothing holds it.
    async fn look(&self, passage: Transition) -> Result<(String, LifeCycle), AwsError> {
        let asked = self
            .client
            .describe_auto_scaling_instances()
            .instance_ids(&self.instance)
            .send()
            .await;
        let answer = asked
            .map_err(|error| AwsError::new("autoscaling:DescribeAutoScalingInstances", &error))?;
        let found = answer.auto_scaling_instances().first();
        Ok(found.map_or((String::new(), LifeCycle::Behind), |found| {
            let group = found
                .auto_scaling_group_name()
                .unwrap_or_default()
                .to_owned();
            (
                group,
                passage.place(found.lifecycle_state().unwrap_or_default()),
            )
        }))
    }

    async fn of(&self, group: &str, passage: Transition) -> Result<Vec<Hook>, AwsError> {
        let asked = self
            .client
            .describe_lifecycle_hooks()
            .auto_scaling_group_name(group)
            .send()
            .await;
        let answer =
            asked.map_err(|error| AwsError::new("autoscaling:DescribeLifecycleHooks", &error))?;
        let own = answer
            .lifecycle_hooks()
            .iter()
            .filter(|hook| hook.lifecycle_transition() == Some(passage.transition()));
        let read = own.filter_map(|hook| {
            let patience = hook
                .heartbeat_timeout()
                .and_then(|seconds| u64::try_from(seconds).ok());
            Some(Hook {
                name: hook.lifecycle_hook_name()?.to_owned(),
                patience: patience.map_or(DEFAULT_HEARTBEAT_TIMEOUT, Duration::from_secs),
            })
        });
        Ok(read.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_says_where_a_machine_is() {
        for (state, through_in, through_out) in [
            ("Pending", LifeCycle::Before, LifeCycle::Before),
            ("Pending:Wait", LifeCycle::Held, LifeCycle::Before),
            ("Pending:Proceed", LifeCycle::Behind, LifeCycle::Before),
            ("InService", LifeCycle::Behind, LifeCycle::Before),
            ("Terminating", LifeCycle::Behind, LifeCycle::Before),
            ("Terminating:Wait", LifeCycle::Behind, LifeCycle::Held),
            ("Terminating:Proceed", LifeCycle::Behind, LifeCycle::Behind),
            ("Terminated", LifeCycle::Behind, LifeCycle::Behind),
        ] {
            assert_eq!(
                (Transition::In.place(state), Transition::Out.place(state)),
                (through_in, through_out),
                "{state}"
            );
        }
    }
}
