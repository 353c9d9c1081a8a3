//! The keys of the pairs that the library itself adds to the metadata of a node.

use crate::error::Invalid;
use crate::identity::Metadata;

/// The pairs of the program, and those of the library in `current`. A new key of the library begins with `maia.`.
pub(crate) fn keep(current: &Metadata, program: &Metadata) -> Result<Metadata, Invalid> {
    let is_kept = |key: &str| is_reserved(key) && program.get(key).is_none();
    let kept = current.iter().filter(|(key, _)| is_kept(key));
    Metadata::new(kept.chain(program.iter()))
}

fn is_reserved(key: &str) -> bool {
    key.starts_with("maia.")
        || key.starts_with("jobs:")
        || matches!(key, "forgotten" | "keys" | "term")
}
