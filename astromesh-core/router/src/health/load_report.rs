//! Reports the load of this node to the mesh.

use crate::health::machine_load::MachineLoad;
use astromesh_mesh::NodeContext;
use maia::{Command, Load};
use std::sync::Arc;
use std::time::Duration;

/// The machine is measured at most this often.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

/// Tells the other members how busy this node is.
#[derive(Debug)]
pub struct LoadReport {
    context: Arc<NodeContext>,
}

impl LoadReport {
    pub(crate) fn new(context: &Arc<NodeContext>) -> Self {
        Self {
            context: Arc::clone(context),
        }
    }

    /// Measures the machine once in each gossip round. The protocol reads the requests in flight itself, so a request wakes nothing here.
    /// Returns at once without a mesh.
    pub async fn report_load(self: Arc<Self>) {
        let Some(mesh) = &self.context.mesh else {
            return;
        };
        let requests = Arc::clone(&self.context.local_load);
        mesh.node.count_requests_with(move || requests.from_here());
        let interval = mesh.config.gossip_interval.max(MIN_INTERVAL);
        let mut machine = MachineLoad::new();
        loop {
            let (cpu_percent, memory_percent) = machine.measure();
            let active = self.context.local_load.from_here();
            match Load::new(cpu_percent, memory_percent, active) {
                Ok(load) => mesh.node.tell(Command::Load(load)),
                Err(error) => log::warn!("the measured load is not valid: {error}"),
            }
            self.context.node.ticker.tick(interval).await;
        }
    }
}
