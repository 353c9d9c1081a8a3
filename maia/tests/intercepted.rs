//! A simulated node whose inputs pass through a function of the test.

use maia::message::Sender;
use maia::node::{Input, Node, Output};
use maia::sim::{Process, Sim, WALL_AT_START};
use maia::{Config, Identity, Instant, NodeId, Rng, Status};
use std::fmt;

struct Intercepted<F> {
    node: Node,
    handle: F,
}

/// Starts the node `name`, which joins through `seed`. The simulator calls `handle` instead of [`Node::handle`].
pub(crate) fn start<F>(mesh: &mut Sim, name: &str, seed: &str, handle: F)
where
    F: FnMut(&mut Node, Instant, Input) -> Vec<Output> + 'static,
{
    start_with(mesh, name, seed, Config::default(), handle);
}

/// As [`start`], with the settings of [`Sim::config`].
pub(crate) fn start_configured<F>(mesh: &mut Sim, name: &str, seed: &str, handle: F)
where
    F: FnMut(&mut Node, Instant, Input) -> Vec<Output> + 'static,
{
    let config = mesh.config().clone();
    start_with(mesh, name, seed, config, handle);
}

fn start_with<F>(mesh: &mut Sim, name: &str, seed: &str, mut config: Config, handle: F)
where
    F: FnMut(&mut Node, Instant, Input) -> Vec<Output> + 'static,
{
    mesh.reserve(name);
    config.seeds = vec![mesh.url(seed)];
    let id = name.parse().expect("a plain id");
    let me = Identity::new(id, name.parse().expect("a plain name"), mesh.url(name));
    let rng = Rng::from_seed(mesh.trace_hash());
    let node = Node::new(config, me, mesh.now(), WALL_AT_START, rng).expect("valid settings");
    mesh.place(name, Intercepted { node, handle });
}

impl<F> fmt::Debug for Intercepted<F> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(formatter)
    }
}

impl<F: FnMut(&mut Node, Instant, Input) -> Vec<Output>> Process for Intercepted<F> {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        (self.handle)(&mut self.node, now, input)
    }

    fn deadline(&self) -> Instant {
        self.node.deadline()
    }

    fn speaks_as(&self) -> Option<Sender> {
        Some(self.node.sender())
    }

    fn id(&self) -> NodeId {
        self.node.id().clone()
    }

    fn as_node(&self) -> Option<&Node> {
        Some(&self.node)
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.node.status(id)
    }
}
