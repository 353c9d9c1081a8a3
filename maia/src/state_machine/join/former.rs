//! The members that a node had before it was restarted, or before it left.

use crate::values::address::Url;
use crate::values::id::{Name, NodeId};
use crate::values::seed_failure::FailedAttempt;

/// The most former members that a node keeps.
pub(crate) const MAX_FORMER: usize = 64;

/// A member from before a restart of this node: see [`NodeBuilder::former_members`](crate::proto::NodeBuilder::former_members).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerMember {
    pub(crate) url: Url,
    identity: Option<(NodeId, Name)>,
}

impl FormerMember {
    /// The member `id` at `url`. If it was restarted, it must have the same `name`: any other node at the address is ignored.
    pub fn new(id: NodeId, name: Name, url: Url) -> Self {
        let identity = Some((id, name));
        Self { url, identity }
    }

    /// A member of which only the address is known. As with a seed, any node of the mesh may answer there, and this node does not start
    /// a new mesh if none does.
    pub fn at(url: Url) -> Self {
        let identity = None;
        Self { url, identity }
    }

    fn id(&self) -> Option<&NodeId> {
        self.identity.as_ref().map(|(id, _)| id)
    }
}

/// The former members of a node.
#[derive(Debug, Default)]
pub(crate) struct FormerMembers {
    /// Those that the node calls while they are missing, the latest first.
    called: Vec<Called>,
    /// Those of a mesh that the node left for good before its start. It calls them only if it is told to rejoin.
    left_behind: Vec<FormerMember>,
}

#[derive(Debug)]
struct Called {
    member: FormerMember,
    /// The result of the last attempt to join.
    outcome: Option<Result<(), FailedAttempt>>,
    /// The node that answered there last.
    node: Option<NodeId>,
    /// How often in a row the node there has said that it has left.
    refusals: u8,
}

impl FormerMembers {
    /// Adds members that are to be called. They replace earlier ones at their addresses.
    pub(crate) fn add(&mut self, members: impl IntoIterator<Item = FormerMember>) {
        let new = members.into_iter().map(|member| Called {
            member,
            outcome: None,
            node: None,
            refusals: 0,
        });
        for called in new.chain(std::mem::take(&mut self.called)) {
            if self.called.len() < MAX_FORMER && !self.contains(&called.member.url) {
                self.called.push(called);
            }
        }
    }

    pub(crate) fn set_left_behind(&mut self, members: Vec<FormerMember>) {
        self.left_behind = members;
        self.left_behind.truncate(MAX_FORMER);
    }

    /// Calls the members of the mesh that this node had left from now on. False if there are none.
    pub(crate) fn call_left_behind(&mut self) -> bool {
        let members = std::mem::take(&mut self.left_behind);
        let has_any = !members.is_empty();
        self.add(members);
        has_any
    }

    /// The address of the member with this `id` or `url` in the mesh that this node has left.
    pub(crate) fn left_behind(&self, id: &NodeId, url: Option<&Url>) -> Option<&Url> {
        let mut members = self.left_behind.iter();
        let found = members.find(|member| member.id() == Some(id) || Some(&member.url) == url);
        found.map(|member| &member.url)
    }

    /// Notes that the node at `url` is a member of this node's present mesh.
    pub(crate) fn met_again(&mut self, url: &Url) {
        self.left_behind.retain(|member| member.url != *url);
    }

    fn get(&self, url: &Url) -> Option<&Called> {
        self.called.iter().find(|called| called.member.url == *url)
    }

    fn get_mut(&mut self, url: &Url) -> Option<&mut Called> {
        let mut called = self.called.iter_mut();
        called.find(|called| called.member.url == *url)
    }

    pub(crate) fn contains(&self, url: &Url) -> bool {
        self.get(url).is_some()
    }

    pub(crate) fn id_at(&self, url: &Url) -> Option<&NodeId> {
        self.get(url)?.member.id()
    }

    /// Whether a node with this name may be the former member at `url`.
    pub(crate) fn expects(&self, url: &Url, name: &Name) -> bool {
        let identity = self.get(url).map(|called| called.member.identity.as_ref());
        identity.is_some_and(|identity| identity.is_none_or(|(_, known)| known == name))
    }

    pub(crate) fn urls(&self) -> impl Iterator<Item = &Url> {
        self.called.iter().map(|called| &called.member.url)
    }

    #[cfg(feature = "sim")]
    pub(crate) fn members(&self) -> impl Iterator<Item = &FormerMember> {
        self.called.iter().map(|called| &called.member)
    }

    /// The addresses whose last node is not present.
    pub(crate) fn missing(&self, is_present: impl Fn(&NodeId) -> bool) -> Vec<Url> {
        let called = self.called.iter();
        let missing = called.filter(|called| !called.node.as_ref().is_some_and(&is_present));
        missing.map(|called| called.member.url.clone()).collect()
    }

    /// Returns whether there was a member at `url`.
    pub(crate) fn remove(&mut self, url: &Url) -> bool {
        let before = self.called.len();
        self.called.retain(|called| called.member.url != *url);
        self.called.len() < before
    }

    /// Discards the results of earlier attempts to join.
    pub(crate) fn begin_again(&mut self) {
        for called in &mut self.called {
            called.outcome = None;
        }
    }

    pub(crate) fn has_answered(&mut self, url: &Url, node: &NodeId) {
        if let Some(called) = self.get_mut(url) {
            (called.outcome, called.node, called.refusals) = (Some(Ok(())), Some(node.clone()), 0);
        }
    }

    /// Notes why an attempt to join has failed. Returns whether that is news.
    pub(crate) fn has_failed(&mut self, url: &Url, failure: &FailedAttempt) -> bool {
        let outcome = Some(Err(failure.clone()));
        let called = self.get_mut(url);
        called.is_some_and(|called| {
            std::mem::replace(&mut called.outcome, outcome.clone()) != outcome
        })
    }

    /// Counts a failed request. Returns how often in a row the node at `url` has now said that it has left.
    pub(crate) fn count_refusal(&mut self, url: &Url, has_left: bool) -> u8 {
        self.get_mut(url).map_or(0, |called| {
            called.refusals = if has_left {
                called.refusals.saturating_add(1)
            } else {
                0
            };
            called.refusals
        })
    }

    /// A member that has answered, with its address.
    pub(crate) fn answered(&self) -> Option<(Url, NodeId)> {
        let mut answered = self.called.iter().filter(|it| it.outcome == Some(Ok(())));
        answered.find_map(|called| Some((called.member.url.clone(), called.node.clone()?)))
    }

    /// Whether none of them keeps this node from starting a new mesh.
    pub(crate) fn are_given_up(&self) -> bool {
        let mut called = self.called.iter();
        called.all(|called| {
            called.member.identity.is_some() && matches!(called.outcome, Some(Err(_)))
        })
    }

    pub(crate) fn outcomes(
        &self,
    ) -> impl Iterator<Item = (&Url, &Option<Result<(), FailedAttempt>>)> {
        self.called
            .iter()
            .map(|called| (&called.member.url, &called.outcome))
    }
}
