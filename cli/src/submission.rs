//! From a command line and a script to a job: options, the script's own lines, rows, files, checks.

pub mod archive;
pub mod build;
pub mod chunks;
pub mod directives;
pub mod image;
pub mod job_file;
pub mod missing;
pub mod needs;
pub mod nodes;
pub mod options;
pub mod overwrites;
pub mod placeholders;
pub mod preview;
pub mod project;
pub mod retrying;
pub mod rows;
pub mod sbatch;
pub mod script;
pub mod send;
pub mod stdin;
pub mod upload;
pub mod workload;
