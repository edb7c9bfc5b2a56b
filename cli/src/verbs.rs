//! One file for each verb: its arguments, and what it does.

pub mod cancel;
pub mod cluster;
pub mod completions;
pub mod context;
pub mod cp;
pub mod doctor;
pub mod explain;
pub mod job;
pub mod license;
pub mod login;
pub mod logs;
pub mod ls;
pub mod notify;
pub mod pool;
pub mod queue;
pub mod retry;
pub mod role;
pub mod run;
pub mod schema;
pub mod secret;
pub mod show;
pub mod submit;
pub mod token;
pub mod version;
pub mod wait;
pub mod worker;
