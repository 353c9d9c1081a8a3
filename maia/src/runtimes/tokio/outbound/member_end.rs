//! Says when a member will not finish its responses, although its connections may be open.

use crate::runtimes::driver::Handle;
use crate::values::config::Config;
use crate::values::id::NodeId;
use crate::values::view::Status;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Ends when no more is to be expected from a member.
pub(crate) type MemberEnd = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// Follows the member list of a node.
#[derive(Debug)]
pub(crate) struct MemberWatch {
    node: Handle,
    views: watch::Receiver<()>,
    /// How long a member that has left may still respond.
    time_to_finish: Duration,
}

impl MemberWatch {
    pub(crate) fn new(node: Handle, views: watch::Receiver<()>, config: &Config) -> Self {
        Self {
            node,
            views,
            time_to_finish: config.dead_timeout + config.forget_after,
        }
    }

    pub(crate) fn end_of(self: &Arc<Self>, id: &NodeId) -> MemberEnd {
        let (watch, id) = (Arc::clone(self), id.clone());
        Box::pin(async move {
            let mut views = watch.views.clone();
            loop {
                let view = watch.node.view();
                let status = view.member(&id).map(|member| member.status);
                if status == Some(Status::Dead) {
                    return;
                }
                // If either side has left, this node does not learn of a failure.
                if status.is_none() || view.left || views.changed().await.is_err() {
                    return sleep(watch.time_to_finish).await;
                }
            }
        })
    }
}
