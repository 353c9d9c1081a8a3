//! Wakes machines that are asleep or off. Only a neighbour in the same network can do that, so all members send the packet.

use crate::network::ask::json_post;
use crate::nodes::inventory::{AskedNodes, NodeQueries};
use astromesh_core::api::WakeRequest;
use astromesh_mesh::NodeContext;
use astromesh_mesh::sleep::wake_on_lan;
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Where a node asks another one to send the packet.
pub const WAKE_PATH: &str = "/v1/mesh/wake";

/// How long a machine may take until its node is back. Some load their memory from a slow disk.
pub const WAKE_LIMIT: Duration = Duration::from_secs(120);

/// A packet can be lost, or come while the machine is still falling asleep. So it is repeated, once for all who wait.
const REPEAT: Duration = Duration::from_secs(10);

/// For the answers of other members, which nobody waits for.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// Wakes other machines.
#[derive(Debug)]
pub struct WakeUps {
    context: Arc<NodeContext>,
    queries: Arc<NodeQueries>,
    /// When the last packet was sent to each machine that was to wake up.
    wake_packets: Mutex<BTreeMap<String, Instant>>,
}

impl WakeUps {
    pub(crate) fn new(context: &Arc<NodeContext>, queries: &Arc<NodeQueries>) -> Self {
        Self {
            context: Arc::clone(context),
            queries: Arc::clone(queries),
            wake_packets: Mutex::default(),
        }
    }

    /// Wakes the machine with this id, and waits until its node is back.
    ///
    /// # Errors
    /// Says why it is not, and what helps.
    pub async fn wake(self: &Arc<Self>, machine: &str) -> Result<(), String> {
        let mesh = self.context.mesh.as_ref().ok_or("the mesh is off")?;
        let known = mesh.machines.all().remove(machine);
        let known = known.ok_or("this node does not know the machine")?;
        let name = &known.name;
        if known.cards.is_empty() {
            return Err(format!(
                "{name} is asleep, and has not said which network cards it has: switch it on"
            ));
        }
        let (start, mut updates) = (Instant::now(), mesh.updates());
        while !mesh.is_awake(machine) {
            if start.elapsed() >= WAKE_LIMIT {
                let seconds = WAKE_LIMIT.as_secs();
                return Err(format!(
                    "{name} is asleep and has not woken up within {seconds} s: switch it on. Wake-on-LAN needs a network cable, and must be on in its BIOS and its system"
                ));
            }
            if self.is_wake_due(machine) {
                log::info!("waking {name}");
                wake_on_lan::send(&known.cards);
                let (wake_ups, cards) = (Arc::clone(self), known.cards.clone());
                tokio::spawn(async move { wake_ups.send_wake_packets(&cards, None).await });
            }
            drop(timeout(REPEAT / 10, updates.changed()).await);
        }
        Ok(())
    }

    /// Whether nobody has sent the packet for a while.
    fn is_wake_due(&self, machine: &str) -> bool {
        let mut sent = self.wake_packets.lock();
        sent.retain(|_, at| at.elapsed() < REPEAT);
        let is_due = !sent.contains_key(machine);
        if is_due {
            sent.insert(machine.to_owned(), Instant::now());
        }
        is_due
    }

    /// Has the other nodes send the packets for these cards, after so many seconds.
    pub async fn send_wake_packets(&self, cards: &str, after: Option<u32>) {
        let wanted = WakeRequest {
            who: None,
            cards: Some(cards.to_owned()),
            after,
        };
        let request = json_post(WAKE_PATH, &wanted);
        let all = AskedNodes::All;
        let asked = self
            .queries
            .ask_nodes::<IgnoredAny>(all, &request, 1_024, SEND_TIMEOUT);
        drop(asked.await);
    }
}
