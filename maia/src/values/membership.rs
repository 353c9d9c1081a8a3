//! The membership table as a program reads it, whatever its source is.

use crate::values::id::NodeId;
use crate::values::identity::Identity;
use crate::values::view::{Member, View};
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;

/// A source of members, which a program only reads.
///
/// `Mesh` and [`Handle`](crate::Handle) implement it with the membership table that gossip fills, and [`StaticMembership`] with a fixed
/// list. Implement it for another registry, or for a fake in your tests. A [`Balancer`](crate::Balancer) chooses among the members of
/// any source.
/// ```
/// use maia::{Identity, Membership, StaticMembership};
///
/// fn addresses(members: &impl Membership) -> Vec<String> {
///     let view = members.view();
///     let ready = view.members.iter().filter(|member| member.takes_requests());
///     ready.map(|member| member.url().to_string()).collect()
/// }
///
/// let peer = Identity::new("b3c1".parse()?, "billing".parse()?, "http://10.0.0.7:8000".parse()?);
/// assert_eq!(addresses(&StaticMembership::new([peer])), ["http://10.0.0.7:8000"]);
/// # Ok::<(), maia::Invalid>(())
/// ```
pub trait Membership: Send + Sync {
    /// The current members. This is called for each request, so return the same `Arc` until the members change. To make a view, collect
    /// it from [`Member`]s.
    fn view(&self) -> Arc<View>;

    /// Whether requests may be sent to a member that is not [verified](Member::verified) in the view. A mesh probes the member: see
    /// [`Handle::verify`](crate::Handle::verify).
    ///
    /// Defaults to false. Members from [`Member::new`] are verified, so only a source that wraps a mesh needs to forward this call.
    fn verify<'a>(&'a self, id: &'a NodeId) -> Pin<Box<dyn Future<Output = bool> + Send + 'a>> {
        let _ = id;
        Box::pin(ready(false))
    }
}

/// A fixed list of members, such as the peers in a configuration file. All of them count as alive, and none needs to run `maia`.
#[derive(Clone, Debug, Default)]
pub struct StaticMembership(Arc<View>);

impl StaticMembership {
    /// A list of these members. Each needs an id of its own.
    pub fn new(members: impl IntoIterator<Item = Identity>) -> Self {
        Self(Arc::new(members.into_iter().map(Member::new).collect()))
    }
}

impl Membership for StaticMembership {
    fn view(&self) -> Arc<View> {
        Arc::clone(&self.0)
    }
}

impl<M: Membership + ?Sized> Membership for Arc<M> {
    fn view(&self) -> Arc<View> {
        (**self).view()
    }

    fn verify<'a>(&'a self, id: &'a NodeId) -> Pin<Box<dyn Future<Output = bool> + Send + 'a>> {
        (**self).verify(id)
    }
}
