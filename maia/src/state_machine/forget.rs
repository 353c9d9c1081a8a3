//! Addresses that no longer belong to the mesh.
//!
//! Members look for a missing node at its last address. If that node has moved to another mesh with the same name, this would merge the
//! two. So a node publishes the addresses that no member is to call: its own when it leaves for good, and those of the members that its
//! program has forgotten. They are in its metadata, which nodes of all releases relay. An address at which a member is present is never
//! forgotten, so a wrong entry can only keep others from looking for a node that is gone.

use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::node::Node;
use crate::values::address::Url;
use crate::values::error::Invalid;
use crate::values::event::{Event, Reason};
use crate::values::id::NodeId;
use crate::values::identity::Metadata;
use crate::values::message::Status;
use crate::values::record::url_hash;
use crate::values::view::{Member, View};
use std::collections::BTreeSet;

/// The metadata key of the hashes of these addresses, the latest last.
const METADATA: &str = "forgotten";

/// The most addresses that a node publishes. Each takes nine bytes.
const MAX_PUBLISHED: usize = 16;

impl Node {
    /// Carries out [`Command::Forget`](crate::values::identity::Command::Forget). True if the record of this node has changed.
    pub(crate) fn forget(&mut self, id: &NodeId) -> Result<bool, Invalid> {
        let url = match (self.status(id), self.tombstones.url_of(id).cloned()) {
            (Some(Status::Dead), _) => {
                let url = self.table.get(id).map(|member| member.url().clone());
                self.remove_member(id, Reason::Removed);
                url
            }
            (Some(Status::Left) | None, Some(url)) => Some(url),
            (status, _) => {
                let found = match status {
                    Some(status) => format!("{id} is {status}"),
                    None => format!("there is no member {id}"),
                };
                let reason = format!("expected a dead member, but {found}");
                return Err(Invalid::new("node_id", reason));
            }
        };
        Ok(url.is_some_and(|url| self.forget_everywhere(&url)))
    }

    /// Makes all members stop calling `url`, unless one is there. True if the record of this node has changed.
    pub(crate) fn forget_everywhere(&mut self, url: &Url) -> bool {
        if self.has_member_at(url) {
            return false;
        }
        self.forget_address(url);
        self.publish_forgotten(url)
    }

    pub(crate) fn has_member_at(&self, url: &Url) -> bool {
        self.table.at(url).is_some_and(MemberState::is_present)
    }

    /// Stops calling `url`.
    pub(crate) fn forget_address(&mut self, url: &Url) {
        self.join.forget_seed(url);
        let had_tombstone = self.tombstones.forget(url);
        if self.join.former.remove(url) || had_tombstone {
            self.publication.changed();
            self.report(Event::AddressForgotten(url.clone()));
        }
    }

    /// Tells all members not to call `url`. True if the record of this node has changed.
    pub(crate) fn publish_forgotten(&mut self, url: &Url) -> bool {
        let hash = url_hash(url);
        let others = published(self.local.record.metadata()).filter(|other| *other != hash);
        let hashes: Vec<u32> = others.chain([hash]).collect();
        self.set_published(&hashes[hashes.len().saturating_sub(MAX_PUBLISHED)..])
    }

    /// Withdraws the addresses for which `is_back` is true of the hash.
    pub(crate) fn withdraw_forgotten(&mut self, is_back: impl Fn(u32) -> bool) {
        let (back, others): (Vec<u32>, Vec<u32>) =
            published(self.local.record.metadata()).partition(|hash| is_back(*hash));
        if !back.is_empty() {
            self.set_published(&others);
        }
    }

    /// False if the metadata has no room.
    fn set_published(&mut self, hashes: &[u32]) -> bool {
        let texts: Vec<String> = hashes.iter().map(|hash| format!("{hash:08x}")).collect();
        let pair = Metadata::new([(METADATA, &*texts.join(" "))]);
        let metadata = pair.and_then(|pair| self.local.record.metadata().updated(&pair));
        let info = self.local.info().clone();
        let set = metadata.and_then(|metadata| self.local.set_info(info, metadata));
        set.is_ok()
    }

    /// Forgets the addresses that members have published, and withdraws those of this node at which a member is back.
    pub(crate) fn forget_published(&mut self) {
        let records = self.table.present().map(MemberState::stated);
        let hashes = records
            .flat_map(|record| published(record.metadata()))
            .collect();
        self.forget_addresses(&hashes);
        if published(self.local.record.metadata()).next().is_some() {
            let present = self.table.present().map(|member| url_hash(member.url()));
            let present: BTreeSet<u32> = present.collect();
            self.withdraw_forgotten(|hash| present.contains(&hash));
        }
    }

    /// Forgets the addresses in the last record of a member that has left. If that has its own, all addresses of the member are meant.
    pub(crate) fn forget_published_by(&mut self, id: &NodeId) {
        let Some(member) = self.table.get(id) else {
            return;
        };
        let mut hashes: BTreeSet<u32> = published(member.stated().metadata()).collect();
        if hashes.contains(&url_hash(&member.info().url)) {
            hashes.insert(url_hash(member.url()));
        }
        self.forget_addresses(&hashes);
    }

    fn forget_addresses(&mut self, hashes: &BTreeSet<u32>) {
        if hashes.is_empty() {
            return;
        }
        let known = self.tombstones.urls().chain(self.join.urls());
        let gone = known.filter(|url| hashes.contains(&url_hash(url)) && !self.has_member_at(url));
        let gone: BTreeSet<Url> = gone.cloned().collect();
        for url in &gone {
            self.forget_address(url);
        }
    }
}

impl View {
    /// Whether a member has told all others that `url` no longer belongs to the mesh, with [`Command::Forget`](crate::Command::Forget).
    /// If your program keeps its own list of missing nodes, remove those at such addresses. Each member publishes its last 16.
    pub fn is_forgotten(&self, url: &Url) -> bool {
        let hash = url_hash(url);
        self.forgotten_hashes().any(|other| other == hash)
            && !self.present().any(|member| member.url() == url)
    }

    /// The hashes of the addresses that the present members have published. A member may be back at one of them.
    pub(crate) fn forgotten_hashes(&self) -> impl Iterator<Item = u32> {
        self.present()
            .flat_map(|member| published(member.metadata()))
    }

    fn present(&self) -> impl Iterator<Item = &Member> {
        let members = self.members.iter().filter(|it| it.confirmed || it.is_local);
        members.filter(|member| matches!(member.status, Status::Alive | Status::Suspect))
    }
}

/// The hashes of the addresses that the owner of `metadata` has published.
fn published(metadata: &Metadata) -> impl Iterator<Item = u32> {
    let text = metadata.get(METADATA).unwrap_or_default();
    let words = text.split_ascii_whitespace().take(MAX_PUBLISHED);
    words.filter_map(|word| u32::from_str_radix(word, 16).ok())
}
