//! The whole product, from outside: one file per subject, each test a sentence.
#![allow(clippy::unwrap_used)]

mod access;
mod accounting;
mod arrays;
mod aws;
mod aws_habits;
mod aws_services;
mod backups;
mod bad_input;
mod budgets;
mod caches;
mod cancelling;
mod certificates;
mod changing;
mod checkpoints;
mod cluster;
mod configuration;
mod containers;
mod conventions;
mod dashboard;
mod dependencies;
mod dev;
mod disasters;
mod disks;
mod doctor;
mod each_file;
mod environments;
mod event_bridge;
mod examples;
mod exec;
mod exit_codes;
mod explaining;
mod fetching;
mod folders;
mod foreign_files;
mod forwarding;
mod garbage;
mod gpus;
mod grammar;
mod health;
mod history;
mod hung_disk;
mod identity;
mod images;
mod input;
mod inside;
mod interrupted_submits;
mod json;
mod launchers;
mod leaders;
mod limits;
mod live_views;
mod local_directories;
mod locality;
mod logs;
mod machines;
mod maintenance;
mod members;
mod needs;
mod nodes;
mod operations;
mod outages;
mod unhealthy;
// Only programs with debug assertions have the planted panics.
#[path = "../edited_projects/mod.rs"]
mod edited_projects;
#[cfg(debug_assertions)]
mod panics;
mod partitions;
mod pauses;
mod pools;
mod preemption;
mod prefetch;
mod project_copies;
mod provenance;
mod queues;
mod quotas_and_pools;
#[path = "../random_results/mod.rs"]
mod random_results;
mod readme;
mod reclaims;
mod releases;
mod requests;
mod reruns;
mod result_store;
mod results;
mod retries;
mod reuse;
mod rights;
mod s3_line;
mod sandbox;
mod schedules;
mod screens;
mod scripts;
mod shared_environments;
mod shared_grid;
mod sharing;
mod shipping;
mod silent_s3;
mod slow_jobs;
mod slow_line;
mod slurm;
mod slurm_jobs;
mod srun_signals;
mod staging;
mod stalls;
#[path = "../store_suite/mod.rs"]
mod store_suite;
mod stored;
mod stores;
mod stuck_calls;
mod submitting;
mod sweeps;
mod task_tables;
mod tenants;
mod text;
mod transfers;
mod usage;
mod webhooks;
mod workers;

use std::time::Duration;

/// The timeout for conditions that should hold at once, with room for a busy machine.
const SHORT_TIMEOUT: Duration = Duration::from_secs(90);

/// The timeout for a session to expire: 35 s, and up to 60 s from a change of leader.
const EXPIRY: Duration = Duration::from_secs(110);
