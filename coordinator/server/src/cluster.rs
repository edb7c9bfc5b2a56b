//! Membership of the cluster: this member, its peers and their addresses, and the lock on the grid's S3 prefix.

pub(crate) mod active_lease;
pub(crate) mod address_book;
pub(crate) mod channels;
pub(crate) mod leadership;
pub mod member;
pub(crate) mod peers;
pub(crate) mod prefix_lock;
pub(crate) mod reports;
