//! The client name of the programs on this machine. It is stored beside the machine's key, and follows the rules in
//! [`astromesh_core::identity::client_name`].

use astromesh_core::clock;
use astromesh_core::identity::client_name::{
    ClientName, DockerHost, MachineClient, MachineTag, NameClaim,
};
use astromesh_core::storage::{StateFile, Stored};
use astromesh_mesh::{LocalNode, Membership};
use maia::key::MachineId;
use maia::{Command, Metadata, Name};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The file with the [`NameClaim`], in the folder of the node.
const FILE: &str = "client.json";

/// This machine as a client.
#[derive(Debug)]
pub(crate) struct OwnClient {
    node: Name,
    client: Mutex<MachineClient>,
    file: StateFile<NameClaim>,
    mesh: Option<Arc<Membership>>,
}

impl OwnClient {
    /// Reads the claim of this machine, and publishes it and the addresses of a Docker host. Call this before the batches are opened.
    pub(crate) fn open(
        node: &LocalNode,
        machine: MachineId,
        mesh: Option<Arc<Membership>>,
    ) -> Self {
        let (settings, host) = (&node.settings, node.docker_host.metadata());
        if let Some(mesh) = mesh.as_ref().filter(|_| !host.is_empty())
            && let Ok(metadata) = Metadata::new([(DockerHost::METADATA, &*host)])
        {
            mesh.node.tell(Command::UpdateMetadata(metadata));
        }
        let (file, stored) = (node.folder).state_file(FILE, "the client name of this machine");
        let claim = match stored {
            Stored::Whole(claim) => Some(claim),
            Stored::Missing | Stored::Damaged => node.folder.path().and_then(earliest_claim),
        };
        let first_name = node.folder.first_name();
        let client = MachineClient {
            first_name: first_name.filter(|name| **name != node.name).cloned(),
            tag: MachineTag::of(machine),
            claim: claim.unwrap_or(NameClaim::Unused),
            started: clock::unix_time().as_millis() as u64,
        };
        let own = Self {
            node: settings.node_name.clone(),
            client: Mutex::new(client.clone()),
            file,
            mesh,
        };
        own.publish(&client);
        own
    }

    pub(crate) fn get(&self) -> MachineClient {
        self.client.lock().clone()
    }

    /// The name for a request of a program on this machine. The first request claims it.
    pub(crate) fn use_name(&self) -> ClientName {
        let mut client = self.client.lock();
        if client.claim == NameClaim::Unused {
            client.claim = NameClaim::Since(clock::unix_time().as_secs());
            self.publish(&client);
        }
        client.name(&self.node)
    }

    /// Takes the name with the tag. Returns that name, and the earlier one if programs have used it.
    pub(crate) fn add_tag(&self) -> (ClientName, Option<ClientName>) {
        let mut client = self.client.lock();
        let earlier = (client.claim != NameClaim::Unused).then(|| client.name(&self.node));
        client.claim = NameClaim::Tagged;
        self.publish(&client);
        (client.name(&self.node), earlier)
    }

    /// Begins anew with another key. What was stored for the earlier key stays with the machine that keeps it.
    pub(crate) fn replace_key(&self, machine: MachineId) {
        let mut client = self.client.lock();
        (client.tag, client.claim) = (MachineTag::of(machine), NameClaim::Unused);
        self.publish(&client);
    }

    /// Stores the claim, and tells the other nodes.
    fn publish(&self, client: &MachineClient) {
        self.file.set(&client.claim);
        if let Some(mesh) = &self.mesh
            && let Ok(metadata) = Metadata::new([(MachineClient::METADATA, &*client.to_string())])
        {
            mesh.node.tell(Command::UpdateMetadata(metadata));
        }
    }
}

/// Earlier releases stored no claim. A machine that ran one of them may have used its name since it got its key.
fn earliest_claim(folder: &Path) -> Option<NameClaim> {
    let key = std::fs::metadata(folder.join("machine.key")).ok()?;
    let since = NameClaim::Since(since_1970(key.modified().ok()?).as_secs());
    folder.join("batches").exists().then_some(since)
}

fn since_1970(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}
