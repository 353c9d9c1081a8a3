//! The routing table: the members that can run each kind of request.

use crate::load_balancing::selector::changes::Changes;
use crate::load_balancing::selector::comparison::Turn;
use crate::load_balancing::selector::health::{Health, LatencyBaseline};
use crate::load_balancing::selector::load::{LoadTracker, MemberLoad};
use crate::load_balancing::selector::replicas::{Replicas, Standing};
use crate::load_balancing::selector::{Capacity, least};
use crate::values::id::Label;
use crate::values::message::Status;
use crate::values::time::Instant;
use crate::values::view::{Capability, Member, View};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

/// The key in the metadata of a member whose value is the number of its [slots](Candidate::slots). [`Handle::limit`](crate::Handle::limit)
/// sets it.
pub const SLOTS_KEY: &str = "maia.slots";

/// In a comparison of loads, a server counts as so many slots at most. One that begins any number of requests becomes slow with many.
pub const MAX_SLOTS: u32 = 8;

/// The members that can run each kind of request, with their load and health. Update it with every [`View`].
#[derive(Debug, Default)]
pub struct RoutingTable {
    loads: Arc<LoadTracker>,
    routes: RwLock<Routes>,
}

#[derive(Clone, Debug, Default)]
struct Routes {
    /// The view of the last update.
    view: Arc<View>,
    /// The loads of its members, in the same order.
    loads: Arc<[Arc<MemberLoad>]>,
    agents: Arc<Groups>,
    services: Arc<Groups>,
    /// When the last period began in which the peaks of loads are counted.
    period: Instant,
}

/// The members that take requests, by what they can run.
type Groups = BTreeMap<Label, Group>;

#[derive(Clone, Debug, Default)]
struct Group {
    /// Places among the members of the view.
    places: Arc<[u32]>,
    /// The same with the members that are unreachable for gossip.
    all_places: Arc<[u32]>,
    replicas: Arc<Replicas>,
}

/// The members that can run one kind of request. Clones are cheap. Load and health are always current.
#[derive(Clone, Debug, Default)]
pub struct Candidates {
    view: Arc<View>,
    loads: Arc<[Arc<MemberLoad>]>,
    group: Group,
}

/// A member that can run a request.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Candidate<'a> {
    /// The member, as of the last view.
    pub member: &'a Member,
    /// Its load and the health of the whole member, as of now.
    pub load: &'a Arc<MemberLoad>,
    /// How certain it is that the member is alive.
    pub trust: Trust,
    /// Members with a lower number come first, whatever their health. Usually 0.
    pub preference: u8,
    /// How many servers the member has for the request, usually 1. With two, four requests keep it as busy as two keep another
    /// member with one.
    pub servers: u32,
    /// How many such requests the member runs at once, by its [metadata](SLOTS_KEY) unless you set it. If all available members have a
    /// number, their loads are compared per slot, with at most [`MAX_SLOTS`] for each server. Only such members get reservations.
    pub slots: Option<u32>,
    /// What the member must do before it can run the request, such as loading a model: as long as so many requests. Usually 0.
    pub warm_up: u32,
    /// What others lose if the member runs the request, such as a model in its memory. Decides among equally busy members; the
    /// lowest number comes first. Usually 0.
    pub swap: u8,
    /// The number of requests in flight that do not count as load, for example because they wait for another service. Usually 0.
    /// [`LowestCost`](super::LowestCost::set_other_load) takes that from a quote instead.
    pub other_load: u32,
    /// How its replica for this kind of request does.
    standing: Standing,
    /// How many other members could take the request.
    pub(super) alternatives: u16,
}

/// How certain it is that a member is alive. The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Trust {
    /// Alive and confirmed.
    Alive,
    /// Suspect: no heartbeat for longer than `failure_timeout`, or [unreachable](Member::is_unreachable) for gossip.
    Suspect,
    /// Not confirmed: it has not answered yet, and no confirmed member has reported it.
    Unverified,
}

impl RoutingTable {
    /// A table that uses `loads`, for a program that also counts requests outside of the mesh.
    pub fn new(loads: Arc<LoadTracker>) -> Self {
        Self {
            loads,
            ..Self::default()
        }
    }

    /// Updates the members and their reported loads from `view`. This is cheap if the members take the same requests as
    /// before.
    pub fn update(&self, view: &Arc<View>) {
        self.update_at(view, view.published);
    }

    /// The same at the time `now`, for views whose own time does not advance.
    pub(crate) fn update_at(&self, view: &Arc<View>, now: Instant) {
        let last = self.routes();
        let mut pairs = last.view.members.iter().zip(&view.members);
        let has_same_routes = last.view.members.len() == view.members.len()
            && pairs.all(|(before, member)| is_same_route(before, member));
        let mut routes = last.clone();
        if !has_same_routes {
            let members = view.members.iter();
            routes.loads = members.map(|one| self.loads.member(one.id())).collect();
            for (member, load) in view.members.iter().zip(&*routes.loads) {
                let slots = member.metadata().get(SLOTS_KEY);
                load.set_slots(slots.and_then(|slots| slots.parse().ok()));
            }
            let agents = self.groups(view, &last.agents, "agent", Member::agents);
            let services = self.groups(view, &last.services, "service", Member::services);
            (routes.agents, routes.services) = (Arc::new(agents), Arc::new(services));
        }
        routes.view = Arc::clone(view);
        if now.since(last.period) >= report_age(view) {
            routes.period = now;
            routes.loads.iter().for_each(|load| load.begin_period());
        }
        // Less than a round, so that the view of the next round may replace a fresh report.
        let hold = gossip_interval(view) / 2;
        for (place, (member, load)) in view.members.iter().zip(&*routes.loads).enumerate() {
            let before = match has_same_routes {
                true => last.view.members.get(place),
                false => last.view.member(member.id()),
            };
            // The count of this node's own requests is exact.
            if !member.is_local {
                let is_new = !before.is_some_and(|before| is_same_report(before, member));
                load.review_report(is_new.then(|| member.load.active_requests()), now, hold);
            }
        }
        *self.routes.write().unwrap_or_else(PoisonError::into_inner) = routes;
        drop(last);
        if !has_same_routes {
            self.loads.prune();
        }
        self.loads.review(now);
        self.changes().notify();
    }

    /// Notified with each update, for a [`WaitingList`](super::WaitingList::following).
    pub fn changes(&self) -> &Changes {
        self.loads.changes()
    }

    /// The members that can run a request. There may be none, or none that is healthy. Those that are
    /// [unreachable for gossip](Member::is_unreachable) are included only if there is no other.
    pub fn candidates(&self, capability: Capability<'_>) -> Candidates {
        let routes = self.routes();
        let group = match capability {
            Capability::Agent(agent) => routes.agents.get(agent),
            Capability::Service(service) => routes.services.get(service),
        };
        Candidates {
            group: group.cloned().unwrap_or_default(),
            view: routes.view,
            loads: routes.loads,
        }
    }

    /// The load of this node itself. `None` before the first view.
    pub(crate) fn own_load(&self) -> Option<Arc<MemberLoad>> {
        let routes = self.routes();
        routes.view.me()?;
        routes.loads.first().cloned()
    }

    /// Groups the members that take requests by their labels. A group keeps its replicas on the members that are still in it.
    fn groups(
        &self,
        view: &View,
        before: &Groups,
        noun: &str,
        labels: impl Fn(&Member) -> &[Label],
    ) -> Groups {
        let mut places: BTreeMap<&Label, Vec<u32>> = BTreeMap::new();
        let members = (0..).zip(&view.members);
        for (place, member) in members.filter(|(_, member)| is_candidate(member)) {
            for label in labels(member) {
                places.entry(label).or_default().push(place);
            }
        }
        let group = |(label, mut places): (&Label, Vec<u32>)| {
            let replicas = match before.get(label) {
                Some(before) => Arc::clone(&before.replicas),
                None => self.loads.offered_replicas(format!("{noun} \"{label}\"")),
            };
            // A member that offers it again, for example after a repair, begins as healthy.
            if replicas.is_any_impaired() {
                let ids = places
                    .iter()
                    .map(|place| view.members[*place as usize].id());
                let ids: BTreeSet<_> = ids.collect();
                replicas.retain(|id| ids.contains(id));
            }
            let all_places: Arc<[u32]> = places.as_slice().into();
            places.retain(|place| !view.members[*place as usize].is_unreachable);
            let places = if places.is_empty() || places.len() == all_places.len() {
                Arc::clone(&all_places)
            } else {
                places.into()
            };
            (
                label.clone(),
                Group {
                    places,
                    all_places,
                    replicas,
                },
            )
        };
        places.into_iter().map(group).collect()
    }

    fn routes(&self) -> Routes {
        let routes = self.routes.read();
        routes.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// A member that is unreachable for gossip may only be slow, so it is the last candidate.
fn is_candidate(member: &Member) -> bool {
    matches!(member.status, Status::Alive | Status::Suspect) && !member.is_draining()
}

/// How old a load report can be when it arrives: it comes by gossip, over other members.
fn report_age(view: &View) -> Duration {
    const ROUNDS: u32 = 3;
    gossip_interval(view) * ROUNDS
}

/// Zero for a view that no node has made.
fn gossip_interval(view: &View) -> Duration {
    let rounds = view.me().and_then(|me| me.record.rounds());
    rounds.map_or(Duration::ZERO, |rounds| rounds.interval())
}

/// Whether the same requests can be sent to both. Most members have not changed, which the pointers show without
/// reading the records.
fn is_same_route(one: &Member, other: &Member) -> bool {
    let is_same_record = || {
        let (record, other) = (&one.record, &other.record);
        record.id == other.id && record.info == other.info && record.ext == other.ext
    };
    (Arc::ptr_eq(&one.record, &other.record) || is_same_record())
        && (one.status, one.is_unreachable) == (other.status, other.is_unreachable)
}

/// Whether both contain the same load report. Most heartbeats come without a new one.
fn is_same_report(one: &Member, other: &Member) -> bool {
    let is_same_incarnation = || one.record.version.incarnation == other.record.version.incarnation;
    (one.load_round, one.load) == (other.load_round, other.load)
        && (Arc::ptr_eq(&one.record, &other.record) || is_same_incarnation())
}

/// Ends the wait of members whose requests would go to one that must warm up. One bad request is no reason to load a model elsewhere.
fn avoid_warm_up(members: &mut [Candidate<'_>]) {
    let is_waiting = |member: &Candidate<'_>| member.standing.turn == Turn::Waiting;
    let others = members.iter().filter(|member| !is_waiting(member));
    let warm_up = others.map(|member| member.warm_up).min().unwrap_or(0);
    for member in members.iter_mut().filter(|member| is_waiting(member)) {
        if member.warm_up < warm_up && !member.standing.is_persistent {
            member.standing.turn = Turn::Free;
        }
    }
}

impl Deref for Candidate<'_> {
    type Target = Member;

    fn deref(&self) -> &Member {
        self.member
    }
}

impl<'a> Candidate<'a> {
    #[inline]
    fn new(member: &'a Member, load: &'a Arc<MemberLoad>) -> Self {
        let trust = match (member.confirmed || member.is_local, member.status) {
            (false, _) => Trust::Unverified,
            (true, Status::Alive) if !member.is_unreachable => Trust::Alive,
            (true, _) => Trust::Suspect,
        };
        Self {
            member,
            load,
            trust,
            preference: 0,
            servers: 1,
            slots: load.slots(),
            warm_up: 0,
            swap: 0,
            other_load: 0,
            standing: Standing::default(),
            alternatives: 0,
        }
    }

    /// Its health for this kind of request: that of the whole member, or that of its replica, whichever is worse.
    #[inline]
    pub fn health(&self) -> Health {
        match (self.load.health(), self.standing.health) {
            (member, Health::Healthy) => member,
            (Health::Healthy | Health::HalfOpen, replica) => replica,
            (member, _) => member,
        }
    }

    /// Whether it should get the next request that no affinity key assigns to a member. A [`Selector`](crate::selector::Selector)
    /// compares this before the load, because a member that refuses requests at once always looks idle.
    #[inline]
    pub fn turn(&self) -> Turn {
        match (self.health(), self.standing.turn) {
            (Health::HalfOpen, _) => Turn::Due,
            (_, Turn::Due) if self.load.is_full() => Turn::Free,
            (_, turn) => turn,
        }
    }

    /// Its replica counts as ejected for this request.
    pub(super) fn eject(&mut self) {
        self.standing.health = Health::Ejected;
        self.standing.extra_latency = None;
    }

    /// How long a request waits for the best members before it takes a slot of this one, which is not among them. `None` if its replica
    /// fails. The health of the whole member does not matter: by granting a slot, it shows that it is reachable.
    pub(super) fn handicap(&self) -> Option<Duration> {
        if self.trust == Trust::Unverified || self.load.health() == Health::Ejected {
            return None;
        }
        match self.standing.health {
            Health::Healthy => Some(Duration::ZERO),
            _ => self.standing.extra_latency,
        }
    }

    /// Whether its replica has missed several requests in a row.
    pub(super) fn keeps_missing(&self) -> bool {
        self.standing.is_persistent
    }

    /// A lower value is better.
    #[inline]
    fn fitness(&self, ignores_ejection: bool) -> (bool, u8, Trust, u8) {
        let health = match self.health() {
            _ if self.load.is_delayed() => 2,
            Health::Healthy | Health::HalfOpen => 0,
            Health::Ejected if ignores_ejection => 0,
            Health::Ejected => 1,
            Health::Probing | Health::Unreachable => 2,
        };
        (self.is_unreachable, self.preference, self.trust, health)
    }

    /// The requests that a further one would wait for, or share the member with.
    pub(super) fn requests(&self) -> u32 {
        let in_flight = self.load.in_flight().saturating_sub(self.other_load);
        in_flight.saturating_add(self.warm_up)
    }

    /// How busy the member is for a further request: first, how many requests wait for each slot or server, and then, how many
    /// each of them has. In units that are small enough for a comparison of members with different numbers of these.
    pub(super) fn pressure(&self, capacity: Capacity) -> (u64, u64) {
        const UNIT: u64 = 1 << 16;
        let (requests, servers) = (u64::from(self.requests()), u64::from(capacity.of(self)));
        let waiting = (requests + 1).saturating_sub(servers);
        // Most members have one server, and divisions take time in a large mesh.
        let for_each = |requests: u64| match servers {
            1 => requests * UNIT,
            _ => requests * UNIT / servers,
        };
        (for_each(waiting), for_each(requests))
    }
}

impl Candidates {
    /// All candidates, in the order of the view.
    pub fn iter(&self) -> impl Iterator<Item = Candidate<'_>> {
        let impaired = self.group.replicas.impaired();
        self.members().map(move |mut member| {
            if let Ok(found) = impaired.binary_search_by(|(id, _)| id.cmp(member.id())) {
                member.standing = impaired[found].1;
            }
            member
        })
    }

    /// All candidates, as if no replica were impaired.
    fn members(&self) -> impl Iterator<Item = Candidate<'_>> {
        let places = self.group.places.iter().map(|place| *place as usize);
        places.map(|place| Candidate::new(&self.view.members[place], &self.loads[place]))
    }

    /// The same members, with their health for a narrower kind of request, such as those for one model: see
    /// [`LoadTracker::replicas`].
    #[must_use]
    pub fn with_replicas(mut self, replicas: Arc<Replicas>) -> Self {
        self.group.replicas = replicas;
        self
    }

    /// Adds the members that are [unreachable for gossip](Member::is_unreachable), which are chosen last. Use this if some of the
    /// others may not [suit](Self::suitable) a request.
    #[must_use]
    pub fn with_unreachable(mut self) -> Self {
        self.group.places = Arc::clone(&self.group.all_places);
        self
    }

    pub(super) fn replicas(&self) -> &Arc<Replicas> {
        &self.group.replicas
    }

    /// The usual latency of this kind of request.
    pub fn baseline(&self) -> &Arc<LatencyBaseline> {
        self.group.replicas.baseline()
    }

    /// The best candidates, of those that `is_allowed` accepts, for a [`Selector`](crate::selector::Selector): alive
    /// and healthy members. If there are none, these are alive members that are ejected, and then members that are
    /// unreachable or [delayed](MemberLoad::is_delayed); after them suspect and unverified members in the same order. Members that are
    /// [unreachable for gossip](Member::is_unreachable) come last.
    ///
    /// If more than half of the alive members are unhealthy, none is excluded for being slow.
    pub fn available(&self, is_allowed: impl Fn(&Candidate<'_>) -> bool) -> Vec<Candidate<'_>> {
        self.suitable(|member| is_allowed(member))
    }

    /// Like [`Candidates::available`]. `suits` may also set what it knows of a member, such as its
    /// [preference](Candidate::preference).
    pub fn suitable<'a>(
        &'a self,
        suits: impl Fn(&mut Candidate<'a>) -> bool,
    ) -> Vec<Candidate<'a>> {
        if !self.group.replicas.is_any_impaired() {
            return self.best(|| self.members(), suits);
        }
        let mut best = self.best(|| self.iter(), suits);
        avoid_warm_up(&mut best);
        best
    }

    fn best<'a, I: Iterator<Item = Candidate<'a>>>(
        &self,
        members: impl Fn() -> I,
        suits: impl Fn(&mut Candidate<'a>) -> bool,
    ) -> Vec<Candidate<'a>> {
        let suitable = || members().filter_map(|mut member| suits(&mut member).then_some(member));
        let best = least(suitable(), |member| member.fitness(false));
        if best.len() * 2 >= self.group.places.len() || !self.are_most_unhealthy() {
            return best;
        }
        least(suitable(), |member| member.fitness(true))
    }

    fn are_most_unhealthy(&self) -> bool {
        let alive = self.iter().filter(|member| member.trust == Trust::Alive);
        let (healthy, unhealthy): (Vec<_>, Vec<_>) =
            alive.partition(|member| member.health() == Health::Healthy);
        unhealthy.len() > healthy.len()
    }
}
