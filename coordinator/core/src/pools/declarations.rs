//! The pools that are declared outside the grid, as the server hands them to the core.

use std::collections::BTreeMap;

use proto::internal::PoolDeclaration;

/// A complete reading of the declarations. A declared pool that is missing from it is drained and deleted.
#[derive(Debug, Clone, PartialEq)]
pub struct PoolDeclarations {
    /// The term in which this member led for the whole time of the reading. An older reading could undo what another
    /// leader has applied since.
    pub term: u64,
    /// By the pool's name; `None` for an invalid declaration, which leaves its pool as it is.
    pub pools: BTreeMap<String, Option<PoolDeclaration>>,
}
