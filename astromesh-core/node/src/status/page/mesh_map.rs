//! The picture of the mesh: gateways, workers and model servers.
//!
//! In a large mesh, only the nodes that an operator looks for have a card. The others are tiles, grouped by their role.

use super::address::{Filter, View};
use super::snapshot::{Node, Snapshot};
use super::state_label::Tone;
use askama::Template;
use astromesh_core::api::NodeServers;
use astromesh_core::text::words::count;
use astromesh_models::ECHO;
use std::collections::BTreeMap;

/// Up to so many nodes of a tier all have a card.
const MAX_CARDS: usize = 6;

/// The shades of tiles under load. The style sheet has a class for each.
const SHADES: u64 = 4;

const TIER_NAMES: [&str; 3] = ["Gateways", "Workers", "Model servers"];

#[derive(Template)]
#[template(path = "mesh_map.html")]
pub(super) struct MeshMap<'a> {
    /// The tiers that are not empty.
    tiers: Vec<Tier<'a>>,
}

struct Tier<'a> {
    name: &'static str,
    count: usize,
    in_flight: u64,
    cards: Vec<&'a Node>,
    groups: Vec<Group<'a>>,
}

/// The nodes of one role that have no card.
struct Group<'a> {
    title: String,
    href: String,
    /// Each node with its shade, from 0 for an idle one to [`SHADES`] for the busiest.
    tiles: Vec<(&'a Node, u64)>,
}

impl<'a> MeshMap<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, filter: &Filter) -> Self {
        let lists = snapshot.servers.iter();
        let lists: BTreeMap<_, _> = lists.map(|list| (list.node.as_str(), list)).collect();
        let mut tiers: [Vec<&Node>; 3] = Default::default();
        for node in &snapshot.nodes {
            let is_gone = node.has_left && !node.is_here;
            if !is_gone && filter.matches(node.texts()) {
                tiers[tier_of(node, lists.get(node.name.as_str()).copied())].push(node);
            }
        }
        let tiers = TIER_NAMES.into_iter().zip(tiers);
        let tiers = tiers.filter(|(_, nodes)| !nodes.is_empty());
        Self {
            tiers: tiers.map(|(name, nodes)| Tier::new(name, &nodes)).collect(),
        }
    }
}

/// The place of a node in [`TIER_NAMES`]. A node with all services counts as a model server if it has a model.
fn tier_of(node: &Node, list: Option<&NodeServers>) -> usize {
    let has_models = |list: &NodeServers| list.models.iter().any(|server| server.name != ECHO);
    match (node.role.as_str(), list) {
        ("gateway", _) => 0,
        ("worker", _) => 1,
        ("inference", _) => 2,
        (_, Some(list)) if has_models(list) => 2,
        (_, Some(list)) if list.only_forwards() => 0,
        _ => 1,
    }
}

fn in_flight(node: &Node) -> u64 {
    node.in_flight.unwrap_or(0).into()
}

impl<'a> Tier<'a> {
    /// `nodes` are sorted, the worst first.
    fn new(name: &'static str, nodes: &[&'a Node]) -> Self {
        let (mut cards, mut by_role) = (Vec::new(), BTreeMap::<&str, Vec<&Node>>::new());
        for &node in nodes {
            let is_notable = node.tone() != Tone::Good && cards.len() < MAX_CARDS;
            match nodes.len() <= MAX_CARDS || is_notable || node.is_leader || node.is_here {
                true => cards.push(node),
                false => by_role.entry(&node.role).or_default().push(node),
            }
        }
        let groups = by_role.into_iter();
        Self {
            name,
            count: nodes.len(),
            in_flight: nodes.iter().map(|node| in_flight(node)).sum(),
            cards,
            groups: groups.map(|(role, it)| Group::new(role, &it)).collect(),
        }
    }
}

impl<'a> Group<'a> {
    fn new(role: &str, nodes: &[&'a Node]) -> Self {
        let busiest = nodes.iter().map(|node| in_flight(node)).fold(1, u64::max);
        let shade = |node| (SHADES * in_flight(node)).div_ceil(busiest);
        let are_healthy = nodes.iter().all(|node| node.tone() == Tone::Good);
        let noun = match are_healthy {
            true => format!("healthy {role} node"),
            false => format!("more {role} node"),
        };
        Self {
            title: count(nodes.len() as u64, &noun),
            href: View::Nodes.href_with(role),
            tiles: nodes.iter().map(|&node| (node, shade(node))).collect(),
        }
    }
}
