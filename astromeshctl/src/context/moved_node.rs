//! The address and the key of the local node, for the user from whose home folder `service install` has moved it.

use astromesh_client::client::{Credentials, DaemonClient};
use astromesh_client::error::ClientError;
use astromesh_core::config::error::ConfigError;
use astromesh_core::config::settings::{
    Environment, LocalApi, MeshKey, ServiceRecord, service_folder,
};
use maia::{Host, Url};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// If the node is silent for so long, the command uses the key unchecked.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// A service whose folder this user cannot read.
#[derive(Debug)]
pub(super) struct MovedNode {
    address: SocketAddr,
    home_folder: PathBuf,
}

impl MovedNode {
    /// Returns `None` if no node of this user was moved. It also does so for an administrator, whose `environment` gets the files of the
    /// service instead of those in the home folder.
    pub(super) fn find(environment: &mut Environment) -> Option<Self> {
        let record = ServiceRecord::read(&service_folder())?;
        let address = record.address?;
        if environment.own_file()?.parent()? != record.moved_from {
            return None;
        }
        let of_service = service_folder().join("runtime.yaml");
        if File::open(&of_service).is_ok() {
            *environment = environment.clone().with_own_file(of_service);
            return None;
        }
        Some(Self {
            address,
            home_folder: record.moved_from,
        })
    }

    /// Sets the address of the service and the user's copy of the key, unless another file or a variable has chosen them.
    pub(super) async fn apply(
        &self,
        environment: &Environment,
        local: &mut LocalApi,
        key: &mut Result<Option<MeshKey>, ConfigError>,
    ) {
        if matches!(&local.configured_by, Some(file) if !file.starts_with(&self.home_folder)) {
            return;
        }
        local.address = self.address;
        let file = self.home_folder.join("mesh.key");
        let has_other_key = environment.get("ASTROMESH_KEY").is_some()
            || local.key_file.as_ref().is_some_and(|it| *it != file);
        if has_other_key {
            return;
        }
        let copy = MeshKey::read(&file).map(|keys| MeshKey {
            keys,
            accepts_plain: false,
            source: file.display().to_string(),
        });
        *key = match copy {
            Ok(copy) if !self.rejects(&copy).await => Ok(Some(copy)),
            // Commands that need no key go on without one.
            _ => Err(ConfigError::new(
                file.display(),
                "only the service has the present key of the mesh: run this command with sudo, or as an administrator",
            )),
        };
    }

    /// Whether the service answers, but not with this key. It cannot update the copy when `mesh remove` replaces the key.
    async fn rejects(&self, key: &MeshKey) -> bool {
        let mut ip = self.address.ip();
        if ip.is_unspecified() {
            ip = Ipv4Addr::LOCALHOST.into();
        }
        let health = async |key| {
            let url = Url::from_parts(Host::Ip(ip), self.address.port());
            let credentials = Credentials {
                key,
                ..Credentials::default()
            };
            DaemonClient::new(url.into(), CHECK_TIMEOUT, credentials)
                .health()
                .await
        };
        matches!(
            health(Some(key.tls())).await,
            Err(ClientError::Unreachable { .. } | ClientError::WrongKey { .. })
        ) && health(None).await.is_ok()
    }
}
