//! Remembers the members across a restart. At the next start, one member at its old address is enough to find the mesh again.
//!
//! A member that is only off stays in the list, and one that has left for good or was forgotten does not. The list is in the folder of the
//! node. A member that returns at another address loses its old one. If the operator has set a `seeds_file`, the addresses are also in that file, and it decides at the next start.

use crate::members::namesakes::has_returned;
use crate::{Membership, is_own};
use astromesh_core::config::settings::{MeshSettings, Settings};
use astromesh_core::storage::{NodeFolder, State, StateFile, node_folders};
use maia::key::Keys;
use maia::view::{Member, Status, View};
use maia::{FormerMember, Name, NodeId, Url};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The file in the folder of the node. The first member makes it.
pub const FILE: &str = "members.json";

const DATA: &str = "the former members";

/// Stands for the id of the key if a node has left a mesh without one.
const NO_KEY: &str = "none";

/// The shortest time between two updates of the files. It is short, because the node may be killed right after a member has joined.
const INTERVAL: Duration = Duration::from_millis(100);

/// The most addresses in a list.
const MAX_ADDRESSES: usize = 64;

/// The members that this node knows or has known, and the files that keep them.
#[derive(Debug)]
pub(crate) struct FormerMembers {
    stored: Mutex<Stored>,
    /// How long a member that is off stays in the list. `None`: until the list is full.
    retention: Option<Duration>,
    file: StateFile<Stored>,
    seeds_file: StateFile<Addresses>,
    has_had_members: bool,
}

/// The content of the file in the folder of the node.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Stored {
    /// The settings with which the list was made. With another port, this is another node of the same machine. With another name of the
    /// mesh or other seeds, the operator has moved it.
    port: u16,
    mesh: String,
    seeds: Vec<String>,
    /// The latest first.
    members: Vec<Entry>,
    /// The members at the time of `mesh leave`.
    left_behind: Vec<Entry>,
    /// The ids of the keys at that time, until the node has a member again or another key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    former_keys: Vec<String>,
    /// Whether the node has had a member since `mesh leave`. `left_behind` cannot show that, because it keeps members that never return.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_back: bool,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Entry {
    url: String,
    /// Both are empty for an address from the `seeds_file`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    node_id: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    /// How many other members of its name were alive together with it.
    #[serde(default)]
    namesakes: usize,
    /// When it was last a member, or when this node started.
    #[serde(skip, default = "Instant::now")]
    seen: Instant,
}

/// The content of the `seeds_file`.
#[derive(Debug)]
struct Addresses(String);

impl State for Addresses {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(Self(text.to_owned()))
    }

    fn to_text(&self) -> String {
        self.0.clone()
    }
}

impl FormerMembers {
    /// Reads the members from before the start.
    pub(crate) fn load(settings: &Settings, mesh: &MeshSettings, folder: &NodeFolder) -> Self {
        let (file, last) = folder.state_file::<Stored>(FILE, DATA);
        // A node of `--invite` or `--join` with a new folder has the revocations of the other folders.
        let parent = folder.path().and_then(Path::parent);
        let others = parent.filter(|_| is_own(settings)).map(node_folders);
        let has_had_members =
            !last.is_missing() || others.iter().flatten().any(|it| it.join(FILE).exists());
        let last = last.ok();
        // The key stays the same with another port.
        let former_keys = last.iter().flat_map(|it| it.former_keys.clone()).collect();
        let last = last.filter(|last| last.port == settings.api.port);
        let last = last.unwrap_or_default();
        let mut stored = Stored {
            port: settings.api.port,
            mesh: mesh.config.mesh.to_string(),
            seeds: mesh.configured_seeds().map(ToString::to_string).collect(),
            members: mesh.stored_seeds.iter().map(Entry::at).collect(),
            left_behind: last.left_behind,
            former_keys,
            is_back: last.is_back,
        };
        if mesh.seeds_file.is_none() && (&last.mesh, &last.seeds) == (&stored.mesh, &stored.seeds) {
            stored.members = last.members;
        }
        stored.members.truncate(MAX_ADDRESSES);
        let seeds_file = mesh.seeds_file.as_deref();
        let seeds_file = seeds_file.map_or_else(StateFile::default, |path| {
            folder.operator_file(path, "the addresses of the members")
        });
        file.assume(&stored);
        seeds_file.assume(&stored.addresses());
        let keys = key_ids(settings.key.as_ref().map(|key| &key.keys));
        // Releases until 0.1.9 stored no ids, and neither did 0.2.0 without a key. A node that has had no member since it left still has
        // the key of that time, unless its key is newer.
        if stored.former_keys.is_empty()
            && !stored.is_back
            && stored.members.is_empty()
            && !stored.left_behind.is_empty()
            && !has_newer_key(settings, folder)
        {
            stored.former_keys.clone_from(&keys);
        }
        if !stored.follow_rotation(&keys) {
            // The folder was not set aside, so it belongs to the new key. The next change of the key is a rotation.
            (stored.former_keys, stored.left_behind) = Default::default();
        }
        Self {
            stored: Mutex::new(stored),
            retention: (mesh.seeds_file.is_none()).then_some(mesh.config.limits.remember_for),
            file,
            seeds_file,
            has_had_members,
        }
    }

    /// Whether the node had a member before its start, also if all have left since or its seeds have changed. A `seeds_file` proves
    /// nothing: `--join` and operators write one for a node that has met nobody.
    pub(crate) fn has_had_members(&self) -> bool {
        self.has_had_members
    }

    /// The members to call.
    pub(crate) fn members(&self) -> Vec<FormerMember> {
        let stored = self.stored.lock();
        stored.members.iter().filter_map(Entry::member).collect()
    }

    /// Their addresses.
    pub(crate) fn urls(&self) -> Vec<Url> {
        let stored = self.stored.lock();
        let entries = stored.members.iter();
        entries.filter_map(|it| Url::new(&it.url).ok()).collect()
    }

    /// The members of the mesh that this node has left for good.
    pub(crate) fn left_behind(&self) -> Vec<FormerMember> {
        let stored = self.stored.lock();
        let entries = stored.left_behind.iter();
        entries.filter_map(Entry::member).collect()
    }

    /// Removes an address that no longer belongs to the mesh.
    pub(crate) fn forget(&self, url: &Url) {
        let mut stored = self.stored.lock();
        stored.members.retain(|entry| entry.url != url.as_str());
    }

    /// Has the files written that are out of date.
    fn store(&self, stored: &Stored) {
        self.file.set(stored);
        self.seeds_file.set(&stored.addresses());
    }
}

impl Stored {
    /// Adds the members of `view`. A node that sees no other keeps the last ones, however old they are.
    fn update(
        &mut self,
        view: &View,
        retention: Option<Duration>,
        namesakes: impl Fn(&NodeId) -> usize,
    ) {
        let is_present = |member: &&Member| {
            let is_alive = matches!(member.status, Status::Alive | Status::Suspect);
            !member.is_local && member.confirmed && is_alive
        };
        let count_left_behind = self.left_behind.len();
        // After `mesh join`, the node calls the members that it had left behind.
        let is_called =
            |entry: &Entry| view.seeds.iter().any(|seed| seed.url.as_str() == entry.url);
        let (called, others) = std::mem::take(&mut self.left_behind)
            .into_iter()
            .partition(is_called);
        self.left_behind = others;
        self.add_absent(called);
        let (now, mut has_others) = (Instant::now(), false);
        // A cable may be gone at the next start, or be all that is left.
        let members = view.members.iter().filter(is_present);
        let places = members.flat_map(|it| [(it, it.url()), (it, it.advertised_url())]);
        for (member, url) in places.take(MAX_ADDRESSES) {
            let entry = Entry {
                url: url.to_string(),
                node_id: member.id().to_string(),
                name: member.name().to_string(),
                namesakes: namesakes(member.id()),
                seen: now,
            };
            self.left_behind.retain(|other| other.url != entry.url);
            match self.members.iter_mut().find(|other| other.url == entry.url) {
                // Its namesakes may only be off.
                Some(known) if known.name == entry.name => {
                    *known = Entry {
                        namesakes: known.namesakes.max(entry.namesakes),
                        ..entry
                    }
                }
                Some(known) => *known = entry,
                None => self.members.insert(0, entry),
            }
            has_others = true;
        }
        if has_others || self.left_behind.len() < count_left_behind {
            self.former_keys.clear();
            self.is_back = !self.left_behind.is_empty();
        }
        self.members.retain(|entry| {
            let mut present = view.members.iter().filter(is_present);
            present.any(|member| member.id().as_str() == entry.node_id)
                || !has_returned(&entry.name, entry.namesakes, view)
        });
        if let Some(retention) = retention.filter(|_| has_others) {
            self.members.retain(|entry| now - entry.seen <= retention);
        }
        if self.members.len() > MAX_ADDRESSES {
            self.members.sort_by_key(|entry| now - entry.seen);
            self.members.truncate(MAX_ADDRESSES);
        }
    }

    /// After a leave, a key that the node has beside one of its former mesh is the next key of that mesh. Returns false if all are others.
    fn follow_rotation(&mut self, key_ids: &[String]) -> bool {
        let (former, new): (Vec<_>, Vec<_>) =
            (key_ids.iter().cloned()).partition(|id| self.former_keys.contains(id));
        if !former.is_empty() {
            self.former_keys.extend(new);
        }
        self.former_keys.is_empty() || !former.is_empty()
    }

    fn add_absent(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            if !self.members.iter().any(|other| other.url == entry.url) {
                self.members.push(entry);
            }
        }
    }

    fn addresses(&self) -> Addresses {
        let urls: Vec<&str> = self.members.iter().map(|entry| &*entry.url).collect();
        Addresses(urls.join("\n"))
    }
}

impl Entry {
    fn at(url: &Url) -> Self {
        Self {
            url: url.to_string(),
            node_id: String::new(),
            name: String::new(),
            namesakes: 0,
            seen: Instant::now(),
        }
    }

    fn member(&self) -> Option<FormerMember> {
        let url = Url::new(&self.url).ok()?;
        Some(match (NodeId::new(&self.node_id), Name::new(&self.name)) {
            (Ok(id), Ok(name)) => FormerMember::new(id, name, url),
            _ => FormerMember::at(url),
        })
    }
}

impl Membership {
    /// Keeps the members in the folder of this node, and in its `seeds_file`. Runs until it is dropped.
    pub async fn keep_former_members(self: Arc<Self>) {
        let mut updates = self.updates();
        loop {
            self.update_former_members();
            sleep(INTERVAL).await;
            if updates.changed().await.is_err() {
                return;
            }
        }
    }

    fn update_former_members(&self) {
        // Before the view is read, so that an older view cannot bring back an address that was just removed.
        let mut stored = self.former.stored.lock();
        let view = self.view();
        if !view.left {
            stored.update(&view, self.former.retention, |id| self.namesakes(id));
        }
        self.former.store(&stored);
    }

    /// Sets the members aside, after this node has left the mesh for good. With the addresses of the old mesh and the seeds of a new one,
    /// its next start would merge the two.
    pub async fn leave_members_behind(&self, keys: Option<&Keys>) {
        {
            let mut stored = self.former.stored.lock();
            let view = self.view();
            if stored.members.is_empty() && stored.left_behind.is_empty() {
                // A member may have joined in the last moment.
                stored.update(&view, None, |id| self.namesakes(id));
            }
            if !stored.members.is_empty() {
                stored.left_behind = std::mem::take(&mut stored.members);
                (stored.former_keys, stored.is_back) = (key_ids(keys), false);
            }
            self.former.file.set(&stored);
            // It may have addresses that were never in the list, because they are configured seeds too.
            self.former.seeds_file.rewrite(&stored.addresses());
        }
        // The errors are logged, and the writes are repeated.
        drop(tokio::join!(
            self.former.file.flush(),
            self.former.seeds_file.flush()
        ));
    }

    /// Whether this node has left its mesh for good, and is not merely shutting down.
    pub fn has_left_members_behind(&self) -> bool {
        let stored = self.former.stored.lock();
        self.view().left && stored.members.is_empty() && !stored.left_behind.is_empty()
    }

    /// Undoes [`Membership::leave_members_behind`], after this node has rejoined.
    pub fn return_to_members(&self) {
        let mut stored = self.former.stored.lock();
        let members = std::mem::take(&mut stored.left_behind);
        stored.add_absent(members);
        stored.former_keys.clear();
        self.former.store(&stored);
    }

    /// Call this before the running node gets other keys.
    ///
    /// # Errors
    /// If it has left its mesh, and the keys are those of another one. Only a start can set the data of the former mesh aside.
    pub fn follow_rotation(&self, keys: &Keys) -> Result<(), String> {
        let mut stored = self.former.stored.lock();
        if !stored.follow_rotation(&key_ids(Some(keys))) {
            let reason = "this node still has the data of the mesh that it has left: restart it to begin with the new key";
            return Err(reason.to_owned());
        }
        self.former.store(&stored);
        Ok(())
    }

    /// Whether one of `keys` belongs to the mesh that this node has left.
    pub fn has_former_key(&self, keys: &Keys) -> bool {
        let stored = self.former.stored.lock();
        keys.ids()
            .any(|id| stored.former_keys.contains(&id.to_string()))
    }
}

/// A mesh that a node has left for good, and whose data its folder still has.
#[derive(Debug)]
pub struct FormerMesh {
    key_ids: Vec<String>,
}

impl FormerMesh {
    /// Reads it from the folder. `None` if the node has not left a mesh, or has had a member since.
    pub fn read(folder: &NodeFolder) -> Option<Self> {
        let key_ids = folder.state_file::<Stored>(FILE, DATA).1.ok()?.former_keys;
        (!key_ids.is_empty()).then_some(Self { key_ids })
    }

    /// Whether it had one of these keys, or none if there are none.
    pub fn has_key(&self, keys: Option<&Keys>) -> bool {
        key_ids(keys).iter().any(|id| self.key_ids.contains(id))
    }
}

/// Whether the file of the key was written after the file of the members.
fn has_newer_key(settings: &Settings, folder: &NodeFolder) -> bool {
    let changed = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
    let key_file = settings.key.as_ref().map(|key| Path::new(&key.source));
    let key = key_file.filter(|it| it.is_absolute()).and_then(changed);
    key > folder.path().and_then(|path| changed(&path.join(FILE)))
}

fn key_ids(keys: Option<&Keys>) -> Vec<String> {
    match keys {
        Some(keys) => keys.ids().map(|id| id.to_string()).collect(),
        None => vec![NO_KEY.to_owned()],
    }
}
