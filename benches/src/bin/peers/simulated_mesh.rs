//! What the measurements need from each library.

use maia::Rng;
use std::time::Duration;

/// The names of settings in their library, with their values.
pub(crate) type Settings = Vec<(&'static str, String)>;

/// A simulated mesh. All nodes join through node 0.
pub(crate) trait SimulatedMesh {
    /// Returns the virtual time.
    fn now(&self) -> Duration;
    /// Runs the simulation for this time.
    fn run_for(&mut self, time: Duration);
    fn start(&mut self, node: usize);
    /// Kills a node. Returns the time of its last heartbeat if it is known, else the current time.
    fn crash(&mut self, node: usize) -> Duration;
    /// Whether every running node sees exactly the other running nodes as members.
    fn is_whole(&self) -> bool;
    /// Returns the bytes that all nodes have sent since the first call.
    fn bytes(&mut self) -> u64;
    /// Changes the load of a node. Returns `false` if nodes do not report a load.
    fn change_load(&mut self, node: usize, rng: &mut Rng) -> bool;
    /// Sets the packet loss, from 0 to 1.
    fn lose(&mut self, part: f64);
    /// Splits the mesh before this node, or heals it.
    fn cut(&mut self, before: Option<usize>);
    /// Returns what nodes have reported about others since the last call.
    fn take_reports(&mut self) -> Vec<StatusReport>;
}

/// A node reports another one as dead, or as something else that a running node should not be.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusReport {
    pub(crate) at: Duration,
    pub(crate) about: usize,
    pub(crate) is_dead: bool,
}
