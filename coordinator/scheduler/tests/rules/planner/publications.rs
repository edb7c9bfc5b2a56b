//! Bounds on publications, with numbers that are too large for a transcript.

use proto::{
    internal::{OrdinalRange, Request},
    v1::{Manifest, ManifestEntry, Published},
};

use super::*;

/// One worker with room for every task.
fn large_grid(rules: u32) -> Grid {
    let mut grid = Grid::new(1, 100_000);
    for version in 2..=rules {
        grid.apply(C::RaiseRules(RaiseRules {
            version,
            keeps_job_syntax: false,
        }));
    }
    grid
}

impl Grid {
    /// Submits an array with outputs; returns all that is granted then.
    fn start(&mut self, owner: &str, tasks: u64) -> Vec<AttemptKey> {
        let job = JobSubmission {
            has_outputs: true,
            ..array(tasks, 1000)
        };
        let request = Some(Request {
            owner: owner.to_owned(),
            ..Request::default()
        });
        self.apply(C::SubmitJobs(SubmitJobs {
            request,
            jobs: vec![job],
            ..SubmitJobs::default()
        }));
        let mut keys = Vec::new();
        loop {
            let runs = plan_all(&self.state).grants;
            if runs.is_empty() {
                return keys;
            }
            let granted = self.grant(runs);
            assert!(!granted.is_empty(), "the rules refuse what was planned");
            keys.extend(granted.into_iter().map(|(_, key)| key));
        }
    }
}

fn success(outputs: usize) -> Item {
    let manifest = Some(Manifest {
        entries: vec![ManifestEntry::default(); outputs],
        ..Manifest::default()
    });
    Item::Ended(Ended {
        cause: Cause::ExitCode as i32,
        manifest,
        ..Ended::default()
    })
}

#[test]
fn outputs_that_are_never_published_hold_up_their_owner_alone() {
    for (rules, of_another) in [(6, 0), (7, 1)] {
        let mut grid = large_grid(rules);
        let all = limits::UNPUBLISHED as u64;
        let stuck = grid.start("eve", all);
        grid.apply(report(1, 1, &stuck, &success(1)));
        assert!(grid.start("eve", 1).is_empty());
        let unplanned = GrantRun {
            session: 1,
            job_id: 2,
            tasks: Some(OrdinalRange::run(0, 1)),
            ..GrantRun::default()
        };
        assert!(grid.grant(vec![unplanned]).is_empty());
        let reasons = grid.state.explain(2, None, &[]).unwrap().reasons;
        assert!(
            reasons
                .iter()
                .any(|reason| reason.detail.starts_with("20000 ended tasks wait")),
            "{reasons:?}"
        );

        assert_eq!(grid.start("ann", 1).len(), of_another);
        grid.state.check().unwrap();
        grid.apply(report(
            1,
            all + 1,
            &stuck,
            &Item::Published(Published::default()),
        ));
        assert!(
            plan_all(&grid.state)
                .grants
                .iter()
                .any(|run| run.job_id == 2)
        );
    }
}

#[test]
fn a_publication_with_too_many_or_too_long_etags_fails() {
    for (rules, count, bytes, is_kept) in [
        (7, 256, 32, true),
        (7, 256, 33, false),
        (7, 257, 0, false),
        (7, 1, 900_000, false),
        (6, 257, 33, true),
    ] {
        let mut grid = large_grid(rules);
        let keys = grid.start("ann", 1);
        grid.apply(report(1, 1, &keys, &success(1)));
        grid.apply(report(
            1,
            2,
            &keys,
            &Item::Published(Published {
                etags: vec!["e".repeat(bytes); count],
            }),
        ));
        assert_eq!(
            grid.state.published(1, 0).is_some(),
            is_kept,
            "{count} of {bytes} bytes"
        );
        assert!(
            grid.state
                .owners()
                .all(|(_, holdings)| holdings.unpublished == 0)
        );
        grid.state.check().unwrap();
    }
}

#[test]
fn a_short_manifest_of_too_many_entries_is_refused() {
    for (rules, entries, is_accepted) in [(7, 256, true), (7, 257, false), (6, 257, true)] {
        let mut grid = large_grid(rules);
        let keys = grid.start("ann", 1);
        assert_eq!(
            grid.try_apply(report(1, 1, &keys, &success(entries)))
                .outcomes[0]
                .is_ok(),
            is_accepted
        );
    }
}

#[test]
fn outputs_that_tasks_overwrite_are_counted_from_rules_8_on() {
    let entry = |key: &str| ManifestEntry {
        key: key.to_owned(),
        ..ManifestEntry::default()
    };
    let inline = |keys: [&str; 2]| Manifest {
        entries: keys.map(entry).into(),
        ..Manifest::default()
    };
    let key_fingerprints = proto::outputs::sample_fingerprints(&[entry("d"), entry("b")]);
    let stored = Manifest {
        hash: vec![1; 32].into(),
        key_fingerprints,
        ..Manifest::default()
    };
    for (rules, expected) in [(7, (0, vec![])), (8, (2, vec![1, 3]))] {
        let mut grid = large_grid(rules);
        let keys = grid.start("ann", 4);
        let manifests = [
            inline(["all", "a"]),
            inline(["own", "b"]),
            inline(["all", "c"]),
            stored.clone(),
        ];
        for ((key, manifest), sequence) in keys.chunks(1).zip(manifests).zip((1..).step_by(2)) {
            let ended = Ended {
                cause: Cause::ExitCode as i32,
                manifest: Some(manifest),
                ..Ended::default()
            };
            grid.apply(report(1, sequence, key, &Item::Ended(ended)));
            grid.apply(report(
                1,
                sequence + 1,
                key,
                &Item::Published(Published::default()),
            ));
        }
        let job = grid.state.job(1).unwrap();
        assert_eq!((job.overwritten_outputs, job.overwriting_indexes), expected);
    }
}
