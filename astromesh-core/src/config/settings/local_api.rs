//! Where commands find the node of this machine. Their shell may lack the variables of its providers, and its file may have a mistake that
//! `doctor` should report. So this reads only the settings that a caller needs.

use super::address::listen_address;
use super::layers::{self, Environment, Flags, Origin};
use super::{Api, is_of_package, port};
use crate::config::error::ConfigError;
use serde::Deserialize;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// The API of the node that has certain flags and a certain environment.
#[derive(Clone, Debug)]
pub struct LocalApi {
    /// The address on which it listens.
    pub address: SocketAddr,
    /// `spec.api.key_file`
    pub key_file: Option<PathBuf>,
    /// The configuration file. `None` for a built-in profile, and for the unchanged file of the package.
    pub configured_by: Option<PathBuf>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    api: ApiSection,
}

#[derive(Deserialize)]
#[serde(default)]
struct ApiSection {
    #[serde(deserialize_with = "listen_address")]
    host: IpAddr,
    #[serde(deserialize_with = "port")]
    port: u16,
    key_file: Option<PathBuf>,
}

impl Default for ApiSection {
    fn default() -> Self {
        let Api {
            host,
            port,
            key_file,
            ..
        } = Api::default();
        Self {
            host,
            port,
            key_file,
        }
    }
}

impl LocalApi {
    /// Reads the same layers as the node.
    ///
    /// # Errors
    /// If the configuration cannot be read, or has no valid address.
    pub fn load(flags: &Flags, environment: &Environment) -> Result<Self, ConfigError> {
        let (file, origin) = layers::read(flags, environment)?;
        let api = file.content::<Spec>()?.spec.api;
        Ok(Self {
            address: SocketAddr::new(api.host, api.port),
            key_file: api.key_file,
            configured_by: match origin {
                Origin::File(path) if !is_of_package(file.text()) => Some(path),
                _ => None,
            },
        })
    }
}
