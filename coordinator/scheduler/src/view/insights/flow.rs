//! The jobs that dependencies connect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proto::v1::{self, Flow, FlowEdge};

use crate::{State, Visibility, limits, view::timestamp};

impl State {
    /// Up to `max_jobs` jobs around `root`, breadth first. `home` is the state that holds `root`: this one, or the one
    /// that was brought from the history.
    pub fn flow(
        &self,
        root: u64,
        home: &Self,
        sight: Option<&Visibility>,
        max_jobs: u32,
        now_ms: i64,
    ) -> Option<Flow> {
        let state_with = |id: u64| if id == root { home } else { self };
        let mut jobs = BTreeMap::from([(root, home.flow_job(root, sight)?)]);
        let mut next = VecDeque::from([root]);
        let mut hidden = BTreeSet::new();
        let mut looks = 0;
        let mut truncated = false;
        'search: while let Some(id) = next.pop_front() {
            let Some(job) = state_with(id).jobs.get(id) else {
                continue;
            };
            let dependents = self
                .indexes
                .dependents
                .range((id, 0)..=(id, u64::MAX))
                .map(|(_, dependent)| *dependent);
            for other in job.after().iter().map(|edge| edge.job).chain(dependents) {
                looks += 1;
                let is_new = !jobs.contains_key(&other);
                if looks > limits::INSIGHT_SCAN || (is_new && jobs.len() >= max_jobs as usize) {
                    truncated = true;
                    break 'search;
                }
                if !is_new {
                    continue;
                }
                if let Some(view) = self.flow_job(other, sight) {
                    jobs.insert(other, view);
                    next.push_back(other);
                } else {
                    hidden.insert(other);
                }
            }
        }
        let edges = jobs.keys().flat_map(|&to| {
            let after = state_with(to)
                .jobs
                .get(to)
                .into_iter()
                .flat_map(|job| job.after());
            after
                .filter(|edge| jobs.contains_key(&edge.job))
                .map(move |edge| FlowEdge {
                    from: edge.job,
                    to,
                    condition: edge.condition as i32,
                    exit_codes: edge.exit_codes.to_vec(),
                })
        });
        let mut edges: Vec<FlowEdge> = edges.take(limits::FLOW_EDGES + 1).collect();
        truncated |= edges.len() > limits::FLOW_EDGES;
        edges.truncate(limits::FLOW_EDGES);
        Some(Flow {
            time: Some(timestamp(now_ms)),
            archived_job_ids: jobs
                .keys()
                .copied()
                .filter(|id| self.jobs.gone(*id).is_some())
                .collect(),
            jobs: jobs.into_values().collect(),
            edges,
            hidden_jobs: hidden.len() as u32,
            truncated,
        })
    }

    /// A job as a flow shows it; `None` if it was removed or is out of sight.
    fn flow_job(&self, id: u64, sight: Option<&Visibility>) -> Option<v1::Job> {
        let Some(job) = self.jobs.get(id) else {
            let gone = self.jobs.gone(id)?;
            // The state has forgotten whose job it was, so only those who see all jobs learn how it ended.
            let (state, exit_code) = if sight.is_none() {
                (gone.state as i32, gone.end_code())
            } else {
                (0, None)
            };
            return Some(v1::Job {
                id,
                state,
                exit_code,
                ..v1::Job::default()
            });
        };
        if sight.is_some_and(|sight| !sight.includes(&job.settings.owner, &job.settings.queue)) {
            return None;
        }
        Some(v1::Job {
            labels: BTreeMap::new(),
            failures: Vec::new(),
            reason: String::new(),
            ..self.job(id)?
        })
    }
}
