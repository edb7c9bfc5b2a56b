//! Auto Scaling: one group, with one hook at each end of a machine's life.

use std::collections::BTreeMap;

use super::{Answer, ME, State};

const GROUP: &str = "cpu-pool";
const HOOKS: [(&str, &str, &str); 2] = [
    ("ready", "autoscaling:EC2_INSTANCE_LAUNCHING", "Pending"),
    ("drain", "autoscaling:EC2_INSTANCE_TERMINATING", "Terminating"),
];

pub fn answer(fields: &BTreeMap<String, String>, state: &mut State) -> Answer {
    let action = fields["Action"].as_str();
    let result = match action {
        "DescribeAutoScalingInstances" if state.lifecycle.is_empty() => "<AutoScalingInstances/>".to_owned(),
        "DescribeAutoScalingInstances" => format!(
            "<AutoScalingInstances><member><InstanceId>{ME}</InstanceId><AutoScalingGroupName>{GROUP}\
             </AutoScalingGroupName><LifecycleState>{}</LifecycleState></member></AutoScalingInstances>",
            state.lifecycle
        ),
        "DescribeLifecycleHooks" => {
            let hooks = HOOKS.map(|(name, transition, _)| {
                format!(
                    "<member><LifecycleHookName>{name}</LifecycleHookName><LifecycleTransition>{transition}\
                     </LifecycleTransition><HeartbeatTimeout>1</HeartbeatTimeout></member>"
                )
            });
            format!("<LifecycleHooks>{}</LifecycleHooks>", hooks.concat())
        }
        _ => {
            // Only the hook that holds this machine accepts calls.
            let hook = HOOKS.iter().find(|hook| hook.0 == fields["LifecycleHookName"]);
            let Some((name, _, place)) = hook.filter(|hook| state.lifecycle == format!("{}:Wait", hook.2)) else {
                let message = "No active Lifecycle Action found with instance ID";
                let error = format!("<Error><Code>ValidationError</Code><Message>{message}</Message></Error>");
                return (400, format!("<ErrorResponse>{error}</ErrorResponse>"));
            };
            assert_eq!((fields["AutoScalingGroupName"].as_str(), fields["InstanceId"].as_str()), (GROUP, ME));
            if action == "CompleteLifecycleAction" {
                assert_eq!(fields["LifecycleActionResult"], "CONTINUE");
                state.lifecycle = format!("{place}:Proceed");
            }
            state.calls.push(format!("{action} {name}"));
            String::new()
        }
    };
    (200, format!("<{action}Response><{action}Result>{result}</{action}Result></{action}Response>"))
}
