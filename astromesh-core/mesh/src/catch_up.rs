//! [`CatchUp`]: what a node may have missed while it was off or paused, and how long requests wait for that.
//!
//! A request waits only if its answer depends on it: the check of a token, data that can be deleted, and "not found". Without a quorum,
//! a node cannot know that it has missed nothing. So the word of one member is enough, and after `LONGEST_WAIT` the node answers by
//! what it knows: refusing would disable a lone laptop, and the first machine after a power cut. Only a newcomer refuses tokens beyond
//! that time, because it knows nothing of a mesh that others have begun.

use crate::addresses::advertised_url::is_own_name;
use crate::members::announced::is_alive;
use astromesh_core::clock;
use astromesh_core::config::settings::{MeshSettings, Seed};
use maia::view::View;
use maia::{Config, Url};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long after a start or a pause requests may wait. Members call a missing seed in each gossip round, which takes 2 s by default.
/// `astromeshctl` allows for this time.
const LONGEST_WAIT: Duration = Duration::from_secs(3);

/// A list that all nodes of a mesh with a key must have before they answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum List {
    /// The clients whose tokens are revoked.
    Revocations,
    /// The tombstones of deleted data.
    Deletions,
}

/// A time in which the node has heard nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Absence {
    /// Whether it was a pause. The view is then from before it, and its hashes prove nothing.
    pub is_pause: bool,
    end: Instant,
}

/// How far this node has caught up with its mesh since its start or its last pause.
#[derive(Debug)]
pub struct CatchUp {
    /// Its receivers are not notified of each view.
    state: watch::Sender<State>,
    gossip_interval: Duration,
    /// Without a key, anybody may read and revoke nothing, so no request waits for a list.
    has_key: bool,
    /// Whether `expected_nodes` says that no other node runs. This node is then the quorum.
    expects_no_member: bool,
    is_newcomer: AtomicBool,
}

#[derive(Clone, Copy, Debug)]
struct State {
    absence: Absence,
    /// When requests for unknown names stop waiting for further members.
    search_end: Instant,
    lacks_revocations: bool,
    lacks_deletions: bool,
    /// Whether the last view had another alive member.
    has_member: bool,
    has_left: bool,
    /// Whether it expects no member, and knows of none, not even by an address.
    is_only_node: bool,
    /// When the protocol last ran, on both clocks. Only the time of day goes on while a machine sleeps.
    last_run: (Instant, SystemTime),
}

impl State {
    fn after_absence(is_pause: bool, has_key: bool) -> Self {
        let now = Instant::now();
        Self {
            absence: Absence { is_pause, end: now },
            search_end: now + LONGEST_WAIT,
            lacks_revocations: has_key,
            lacks_deletions: has_key,
            has_member: false,
            has_left: false,
            is_only_node: false,
            last_run: (now, clock::now()),
        }
    }

    fn lacks(&self, list: List) -> bool {
        match list {
            List::Revocations => self.lacks_revocations,
            List::Deletions => self.lacks_deletions,
        }
    }

    /// Whether a request that depends on the lists has nothing to wait for.
    fn has_lists(&self) -> bool {
        self.has_nobody_to_ask() || !(self.lacks_revocations || self.lacks_deletions)
    }

    fn has_nobody_to_ask(&self) -> bool {
        self.has_left || self.is_only_node
    }
}

/// Whether the node at `own` may be the first of its mesh: it has no seeds, or is among them. `resolved` are their addresses. The node
/// also finds itself by calling its seeds, but behind NAT it may be unable to.
pub(crate) async fn may_be_first(
    mesh: &MeshSettings,
    resolved: &[Url],
    own: &Url,
    hostname: &str,
) -> bool {
    for seed in &mesh.seeds {
        if let Seed::Place(url) = seed
            && (url == own || url.port() == own.port() && is_own_name(url.host(), hostname).await)
        {
            return true;
        }
    }
    mesh.seeds.is_empty() || resolved.contains(own)
}

impl CatchUp {
    /// A newcomer has seeds, is not known to be among them, and has never had a member.
    pub(crate) fn new(config: &Config, has_key: bool, is_newcomer: bool) -> Self {
        Self {
            state: watch::Sender::new(State::after_absence(false, has_key)),
            gossip_interval: config.gossip_interval,
            has_key,
            expects_no_member: config.expected_nodes == Some(1),
            is_newcomer: AtomicBool::new(has_key && is_newcomer),
        }
    }

    /// Call this when the protocol starts. Loading the node's files may have taken long.
    pub(crate) fn start(&self) {
        let state = State::after_absence(false, self.has_key);
        self.state.send_replace(state);
    }

    /// Call this with each view.
    pub(crate) fn update(&self, view: &View) {
        let has_member = view.members.iter().any(is_alive);
        let has_answer = view.seeds.iter().any(|seed| seed.outcome == Some(Ok(())));
        let is_only_node =
            self.expects_no_member && view.joined && view.seeds.is_empty() && !has_member;
        self.state.send_if_modified(|state| {
            let is_back = state.has_left && !view.left;
            let is_pause = is_back || self.was_paused(state);
            if is_pause {
                self.end_pause(state);
            }
            // The answer of a seed names all members.
            if has_answer && view.joined && !state.absence.is_pause {
                state.search_end = state.absence.end;
            } else if has_member {
                self.shorten_search(state);
            }
            let has_changed = state.has_member != has_member
                || state.has_left != view.left
                || state.is_only_node != is_only_node;
            state.has_member = has_member;
            state.has_left = view.left;
            state.is_only_node = is_only_node;
            state.last_run = (Instant::now(), clock::now());
            is_pause || has_changed
        });
    }

    /// The age at which a view shows that the node was paused. The protocol has its own thread, so a busy node stays below it.
    pub(crate) fn pause_limit(&self) -> Duration {
        2 * self.gossip_interval + Duration::from_secs(1)
    }

    /// A node that was alone has missed nothing that it could ask for.
    fn was_paused(&self, state: &State) -> bool {
        let (instant, time_of_day) = state.last_run;
        let slept = clock::now().duration_since(time_of_day).unwrap_or_default();
        state.has_member && !state.has_left && instant.elapsed().max(slept) > self.pause_limit()
    }

    fn end_pause(&self, state: &mut State) {
        *state = State {
            has_member: state.has_member,
            ..State::after_absence(true, self.has_key)
        };
        self.shorten_search(state);
    }

    /// A member that calls names only itself. The next gossip round brings the others.
    fn shorten_search(&self, state: &mut State) {
        let after_round = Instant::now() + self.gossip_interval * 3 / 2;
        state.search_end = state.search_end.min(after_round);
    }

    /// After a pause, a request may come before the next view.
    fn current(&self) -> State {
        let state = *self.state.borrow();
        if !self.was_paused(&state) {
            return state;
        }
        self.state.send_if_modified(|state| {
            let is_pause = self.was_paused(state);
            if is_pause {
                self.end_pause(state);
            }
            is_pause
        });
        *self.state.borrow()
    }

    /// The deadline until which a request for an unknown name waits before it gets 404. `None` if it does not wait.
    pub(crate) fn search_end(&self) -> Option<Instant> {
        let state = self.current();
        Some(state.search_end).filter(|end| !state.has_nobody_to_ask() && Instant::now() < *end)
    }

    /// Whether [`wait_for_lists`](Self::wait_for_lists) would wait.
    pub fn waits_for_lists(&self) -> bool {
        let state = self.current();
        !state.has_lists() && state.absence.end.elapsed() < LONGEST_WAIT
    }

    /// Waits until the node has the revocations and the deletions of a member, or answers without them.
    pub async fn wait_for_lists(&self) {
        let end = self.current().absence.end + LONGEST_WAIT;
        let mut states = self.state.subscribe();
        drop(timeout_at(end, states.wait_for(State::has_lists)).await);
    }

    /// Returns the absence for which the node has yet to ask a member for `list`, if there is a member to ask.
    pub fn missed(&self, list: List) -> Option<Absence> {
        let state = self.current();
        (state.lacks(list) && state.has_member).then_some(state.absence)
    }

    /// Waits until [`missed`](Self::missed) returns an absence.
    pub async fn wait_until_missed(&self, list: List) {
        let mut states = self.state.subscribe();
        let missed = states.wait_for(|state| state.lacks(list) && state.has_member);
        drop(missed.await);
    }

    /// Whether the node has not finished asking for `list`, which can take longer than requests wait.
    pub fn lacks(&self, list: List) -> bool {
        self.state.borrow().lacks(list)
    }

    /// Whether the node has yet to learn for the first time which tokens are revoked.
    pub fn is_newcomer(&self) -> bool {
        self.is_newcomer.load(Ordering::Relaxed)
    }

    /// Call this when a seed turns out to be this node. It may be the first node of its mesh, which nobody can tell anything.
    pub(crate) fn found_among_seeds(&self) {
        self.is_newcomer.store(false, Ordering::Relaxed);
    }

    /// Notes that a member has sent `list` after this absence, or that none will.
    pub fn finish(&self, list: List, absence: Absence) {
        self.state.send_modify(|state| {
            // An answer from before a further pause is as old as the view.
            if state.absence == absence {
                match list {
                    List::Revocations => {
                        state.lacks_revocations = false;
                        self.is_newcomer.store(false, Ordering::Relaxed);
                    }
                    List::Deletions => state.lacks_deletions = false,
                }
            }
        });
    }
}
