//! Reports the load of this node to the mesh.

use crate::health::machine_load::MachineLoad;
use astromesh_mesh::NodeContext;
use maia::{Command, Load};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Changes of the requests in flight are reported at most this often.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

/// Tells the other members how busy this node is.
#[derive(Debug)]
pub struct LoadReport {
    context: Arc<NodeContext>,
    load_changed: Notify,
}

impl LoadReport {
    pub(crate) fn new(context: &Arc<NodeContext>) -> Self {
        Self {
            context: Arc::clone(context),
            load_changed: Notify::new(),
        }
    }

    /// A request has begun or ended.
    pub(crate) fn notify(&self) {
        self.load_changed.notify_one();
    }

    /// Reports the load once in each gossip round, and soon after a request begins or ends. Returns at once without a mesh.
    pub async fn report_load(self: Arc<Self>) {
        let Some(mesh) = &self.context.mesh else {
            return;
        };
        let interval = mesh.config.gossip_interval.max(MIN_INTERVAL);
        let mut machine = MachineLoad::new();
        loop {
            let (cpu_percent, memory_percent) = machine.measure();
            let active = self.context.local_load.from_here();
            match Load::new(cpu_percent, memory_percent, active) {
                Ok(load) => mesh.node.tell(Command::Load(load)),
                Err(error) => log::warn!("the measured load is not valid: {error}"),
            }
            sleep(MIN_INTERVAL).await;
            drop(timeout(interval - MIN_INTERVAL, self.load_changed.notified()).await);
        }
    }
}
