//! Coordinators in this process, over loopback, with real certificates and real disks.

#![allow(clippy::unwrap_used)]

mod bad_input;
mod balancer;
mod bounds;
mod cluster;
mod configuration;
mod digests;
mod history;
mod http;
mod oidc;
mod roles;
mod streams;
mod support;
