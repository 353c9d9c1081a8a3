//! Recognises a provider that is a node of this mesh. It can rename a model, but is no further replica.

use astromesh_mesh::NodeContext;
use hyper::HeaderMap;
use maia::NodeId;
use maia::wire::NODE_ID_HEADER;
use std::sync::{Arc, Weak};

/// This node and its members. The default knows no node.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnMesh(Weak<NodeContext>);

impl OwnMesh {
    pub(crate) fn of(context: &Arc<NodeContext>) -> Self {
        Self(Arc::downgrade(context))
    }

    /// The name of the node that has sent a response with these headers, if it is this one or a member.
    pub(crate) fn sender_of(&self, headers: &HeaderMap) -> Option<String> {
        let id = NodeId::new(headers.get(NODE_ID_HEADER)?.to_str().ok()?).ok()?;
        let context = self.0.upgrade()?;
        if id == context.node.id {
            return Some(context.node.name.to_string());
        }
        Some(context.view()?.member(&id)?.name().to_string())
    }
}
