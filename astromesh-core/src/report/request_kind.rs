//! Reads the keys under which a router counts failures: `agent "coder"`, or `model "qwen3" (…)`. In the routing status of each release,
//! `ejected_for` has such keys, and `reason` and `failing` begin with one unless they are about the whole node.

use crate::api::ServiceKind;

/// The agent or the model whose key begins `text`.
pub(super) fn named_service(text: &str) -> Option<(ServiceKind, &str)> {
    let (word, rest) = text.split_once(" \"")?;
    let (name, _) = rest.split_once('"')?;
    let kinds = [ServiceKind::Agent, ServiceKind::Model];
    let kind = kinds.into_iter().find(|kind| kind.name() == word)?;
    Some((kind, name))
}
