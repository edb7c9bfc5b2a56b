//! A check's claim, and what a run has found out about it.

use serde::Serialize;

use super::{
    evidence::Evidence,
    verdict::{Problem, Verdict},
};

/// One claim about a grid on AWS.
#[derive(Clone, Copy)]
pub struct Check {
    name: &'static str,
    claim: &'static str,
    weight: Weight,
}

/// What it means if a claim doesn't hold.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Weight {
    /// Jobs fail, or money is lost.
    Vital,
    /// The same, and a machine's launch or boot is the likely cause.
    Boot,
    /// Jobs run all the same, and the user may have chosen so.
    Optional,
}

/// The result of one check.
#[derive(Serialize)]
pub struct Finding {
    name: &'static str,
    pool: Option<String>,
    claim: &'static str,
    /// Whether the claim holds.
    pub outcome: Outcome,
    /// Why it hasn't passed.
    detail: Option<String>,
    /// The last decisions of the pool, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub decisions: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    evidence: Vec<Evidence>,
    #[serde(skip)]
    weight: Weight,
}

/// How a check has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The claim holds.
    Passed,
    /// A claim on which jobs depend doesn't hold.
    Failed,
    /// Another claim doesn't hold.
    Warning,
    /// The check doesn't apply.
    Skipped,
}

impl Check {
    /// A claim on which jobs depend.
    pub fn vital(name: &'static str, claim: &'static str) -> Self {
        Self {
            name,
            claim,
            weight: Weight::Vital,
        }
    }

    /// A claim that a machine has come up.
    pub fn boot(name: &'static str, claim: &'static str) -> Self {
        Self {
            weight: Weight::Boot,
            ..Self::vital(name, claim)
        }
    }

    /// A claim whose failure is only a warning.
    /// This is for things that jobs don't need: an image may lack a Python version or the CloudWatch agent on purpose.
    pub fn optional(name: &'static str, claim: &'static str) -> Self {
        Self {
            weight: Weight::Optional,
            ..Self::vital(name, claim)
        }
    }
}

impl Finding {
    /// The finding of a check of this pool, or of the whole grid.
    pub fn new<T>(check: Check, pool: Option<&str>, verdict: &Verdict<T>) -> Self {
        let (outcome, detail) = match verdict {
            Ok(_) => (Outcome::Passed, None),
            Err(Problem::Skipped(reason)) => (Outcome::Skipped, Some(reason.clone())),
            Err(Problem::Failed(reason)) if check.weight == Weight::Optional => {
                (Outcome::Warning, Some(reason.clone()))
            }
            Err(Problem::Failed(reason)) => (Outcome::Failed, Some(reason.clone())),
        };
        Self {
            name: check.name,
            pool: pool.map(str::to_owned),
            claim: check.claim,
            outcome,
            detail,
            decisions: Vec::new(),
            evidence: Vec::new(),
            weight: check.weight,
        }
    }

    /// Whether the claim doesn't hold.
    pub fn is_trouble(&self) -> bool {
        matches!(self.outcome, Outcome::Failed | Outcome::Warning)
    }

    /// Keeps the evidence. If a machine didn't come up, the detail gains the clue of the last group that has one.
    pub fn attach(&mut self, evidence: Vec<Evidence>) {
        if self.weight == Weight::Boot
            && let Some(clue) = evidence.iter().rev().find_map(Evidence::clue)
            && let Some(detail) = &mut self.detail
            && !detail.contains(&clue)
        {
            detail.push_str("; ");
            detail.push_str(&clue);
        }
        self.evidence = evidence;
    }

    /// The finding for people.
    pub fn lines(&self) -> Vec<String> {
        let word = match self.outcome {
            Outcome::Passed => "ok",
            Outcome::Failed => "FAILED",
            Outcome::Warning => "warning",
            Outcome::Skipped => "skipped",
        };
        let pool = self.pool.as_ref().map(|pool| format!(" ({pool})"));
        let pool = pool.unwrap_or_default();

        let mut lines = vec![format!("{word:<8}{}{pool}: {}", self.name, self.claim)];
        lines.extend(self.detail.iter().map(|detail| format!("        {detail}")));
        lines
    }
}
