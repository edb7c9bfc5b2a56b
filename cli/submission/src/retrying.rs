//! Options for retry rules, backoff and memory growth.

use cli_base::{
    failure::Failure,
    grammar::{
        duration::proto_duration,
        retrying::{self, MemoryGrowth, RetryOn},
    },
};
use proto::v1::{Cause, JobSpec, RetryPolicy, RetryRule};

use super::options::RetryOptions;

impl RetryOptions {
    /// The policy of a job that asks for `memory_mib`, if it does.
    pub fn policy(self, memory_mib: Option<u64>) -> Result<RetryPolicy, Failure> {
        let mut rules: Vec<RetryRule> = self
            .retry_on
            .into_iter()
            .flat_map(|RetryOn(rules)| rules)
            .collect();
        if let Some(growth) = self.mem_growth {
            if rules.is_empty() {
                rules = retrying::default_rules();
            }
            if !rules.iter().any(|rule| rule.cause() == Cause::OutOfMemory) {
                rules.push(RetryRule {
                    cause: Cause::OutOfMemory.into(),
                    ..RetryRule::default()
                });
            }
            for rule in rules
                .iter_mut()
                .filter(|rule| rule.cause() == Cause::OutOfMemory)
            {
                (rule.memory_factor_milli, rule.max_memory_mib) =
                    (growth.factor_milli, growth.max_mib);
            }
        }
        for rule in rules.iter().filter(|rule| rule.memory_factor_milli > 0) {
            let growth = MemoryGrowth {
                factor_milli: rule.memory_factor_milli,
                max_mib: rule.max_memory_mib,
            };
            check_growth(growth, memory_mib)?;
        }
        Ok(RetryPolicy {
            retries: self.retries.unwrap_or_default(),
            min_backoff: self.backoff.map(|backoff| proto_duration(backoff.min)),
            max_backoff: self.backoff.map(|backoff| proto_duration(backoff.max)),
            rules,
        })
    }
}

/// The warning for memory growth in a job that is never retried.
pub fn growth_warning(spec: &JobSpec) -> Option<String> {
    let policy = spec.retry.as_ref()?;
    let has_growth = policy.rules.iter().any(|rule| rule.memory_factor_milli > 0);

    (has_growth && policy.retries == 0).then(|| {
        "warning: `--mem-growth` has no effect without `--retries`, because only a retry gets more memory; add \
         `--retries 3`, for example"
            .to_owned()
    })
}

fn check_growth(growth: MemoryGrowth, memory_mib: Option<u64>) -> Result<(), Failure> {
    let Some(memory_mib) = memory_mib else {
        return Err(Failure::usage("mem-growth", "it needs `--mem`")
            .hint("set the first attempt's memory with `--mem`"));
    };
    if growth.max_mib > 0 && growth.max_mib < memory_mib {
        return Err(
            Failure::usage("mem-growth", "its maximum is less than `--mem`")
                .hint("raise the maximum, or lower `--mem`"),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(retry_on: &[&str], growth: Option<&str>, expected: &[(Cause, u32)]) {
        let retry_on = retry_on
            .iter()
            .map(|text| retrying::retry_on(text).unwrap())
            .collect();
        let mem_growth = growth.map(|text| retrying::growth(text).unwrap());
        let policy = RetryOptions {
            retry_on,
            mem_growth,
            ..RetryOptions::default()
        }
        .policy(Some(100))
        .unwrap();
        let found: Vec<_> = policy
            .rules
            .iter()
            .map(|rule| (rule.cause(), rule.memory_factor_milli))
            .collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn growth_of_memory_brings_the_rule_that_it_needs() {
        check(&[], None, &[]);
        check(&["signal"], None, &[(Cause::Signal, 0)]);
        check(
            &["signal"],
            Some("2"),
            &[(Cause::Signal, 0), (Cause::OutOfMemory, 2000)],
        );
        check(
            &["out_of_memory,signal"],
            Some("2"),
            &[(Cause::OutOfMemory, 2000), (Cause::Signal, 0)],
        );
        let all = [
            (Cause::ExitCode, 0),
            (Cause::Signal, 0),
            (Cause::OutOfMemory, 1500),
            (Cause::TimeLimit, 0),
        ];
        check(&[], Some("1.5..1G"), &all);
    }
}
