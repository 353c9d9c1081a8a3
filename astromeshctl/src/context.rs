//! What each command gets beside its own options: the global options, and the environment with the URL and the key of the daemon.

mod daemon_flags;
mod moved_node;

use crate::output::CommandError;
use astromesh_client::client::{Credentials, DaemonClient};
use astromesh_client::daemon_url::DaemonUrl;
use astromesh_core::config::error::ConfigError;
use astromesh_core::config::settings::{LocalApi, MeshKey};
use astromesh_core::http::chain;
use astromesh_core::http::tls::Authorities;
use astromesh_core::text::one_line;
use http::HeaderValue;
use maia::key::Keys;
use maia::{Host, Url};
use moved_node::MovedNode;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The default port of the daemon.
const PORT: u16 = 8000;

/// The default of `--timeout`, for commands that the daemon answers at once.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// A node that has just started or woken lets a token wait for so long, before it waits for the members that a command asks about.
const TOKEN_WAIT: Duration = Duration::from_secs(3);

/// The global options and the environment.
#[derive(Debug)]
pub(crate) struct Context {
    /// `--url`
    pub(crate) url: Option<String>,
    /// `--ca-cert`
    pub(crate) ca_cert: Option<PathBuf>,
    /// `--timeout`
    pub(crate) timeout: Option<Duration>,
    /// `--json`
    pub(crate) json: bool,
    pub(crate) environment: Environment,
}

impl Context {
    /// Returns a client for the daemon. Its timeout begins now, and is `default_timeout` unless `--timeout` is given.
    ///
    /// # Errors
    /// [`CommandError::Setting`], with the option or variable that is wrong.
    pub(crate) fn client(&self, default_timeout: Duration) -> Result<DaemonClient, CommandError> {
        let url = self.daemon_url()?;
        let credentials = Credentials {
            authorities: self.authorities(&url)?,
            ..credentials(&self.environment, &url)?
        };
        let timeout = match self.timeout {
            Some(timeout) => timeout,
            None if credentials.token.is_some() => default_timeout + TOKEN_WAIT,
            None => default_timeout,
        };
        Ok(DaemonClient::new(url, timeout, credentials))
    }

    /// As [`Context::client`], but without the key or a token.
    pub(crate) fn anonymous_client(
        &self,
        default_timeout: Duration,
    ) -> Result<DaemonClient, CommandError> {
        let url = self.daemon_url()?;
        let credentials = Credentials {
            authorities: self.authorities(&url)?,
            ..Credentials::default()
        };
        let timeout = self.timeout.unwrap_or(default_timeout);
        Ok(DaemonClient::new(url, timeout, credentials))
    }

    /// Returns the authorities in `--ca-cert`, else in `ASTROMESH_CA_CERT`. `None` for those of the machine.
    fn authorities(&self, url: &DaemonUrl) -> Result<Option<Authorities>, CommandError> {
        let (name, file) = match (&self.ca_cert, &self.environment.ca_cert) {
            // The user expects a verified connection, and would get a plain one.
            (Some(_), _) if !url.is_https() => {
                let why =
                    format!("{url} is not called by HTTPS: name the node as https://host:port");
                return Err(CommandError::Setting {
                    name: "--ca-cert",
                    why,
                });
            }
            (Some(file), _) => ("--ca-cert", file.as_path()),
            (None, Some(file)) if url.is_https() => ("ASTROMESH_CA_CERT", Path::new(file)),
            (None, _) => return Ok(None),
        };
        let authorities = Authorities::read(file).map_err(|error| CommandError::Setting {
            name,
            why: format!("cannot use {}: {error}", file.display()),
        });
        authorities.map(Some)
    }

    /// Returns the URL from `--url`, else from `ASTROMESH_URL`, else that of the daemon on this machine.
    fn daemon_url(&self) -> Result<DaemonUrl, CommandError> {
        let environment = &self.environment;
        if let Some(text) = &self.url {
            return read_url("--url", text);
        }
        if let Some(text) = &environment.url {
            return read_url("ASTROMESH_URL", text);
        }
        let port = environment.port.as_deref().map(read_port).transpose()?;
        let local = environment.local.as_ref().map(|api| api.address);
        let host = local
            .map(|address| address.ip())
            .filter(|ip| !ip.is_unspecified());
        let url = Url::from_parts(
            Host::Ip(host.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))),
            port.or(local.map(|address| address.port())).unwrap_or(PORT),
        );
        Ok(url.into())
    }
}

/// The variables and files that the command line uses.
#[derive(Debug)]
pub(crate) struct Environment {
    /// `ASTROMESH_URL`
    pub(crate) url: Option<String>,
    /// `ASTROMESH_PORT`: the port of the daemon on this machine. Not used if `ASTROMESH_AUTO_CONFIG` is `false`, or the daemon has `--port`.
    pub(crate) port: Option<String>,
    /// The key of the mesh, from the same variable or file as for the daemon.
    pub(crate) key: Result<Option<MeshKey>, ConfigError>,
    /// `ASTROMESH_TOKEN`: a client token, for machines without the key.
    pub(crate) token: Option<String>,
    /// `ASTROMESH_CA_CERT`: the file with the authorities for HTTPS.
    pub(crate) ca_cert: Option<String>,
    /// The API that a daemon would have with this environment. `None` if its file cannot be read.
    pub(crate) local: Option<LocalApi>,
}

impl Environment {
    /// Reads the environment of this process.
    pub(crate) async fn of_process() -> Self {
        let mut daemons = astromesh_core::config::settings::Environment::of_process("localhost");
        let moved = MovedNode::find(&mut daemons);
        let read = |name| daemons.get(name).map(str::to_owned);
        let is_automatic = daemons.is_automatic().unwrap_or(true);
        let flags = daemon_flags::of_container();
        let (mut key, mut local) = (
            MeshKey::load(&flags, &daemons),
            LocalApi::load(&flags, &daemons).ok(),
        );
        if let (Some(moved), Some(local)) = (moved, &mut local) {
            moved.apply(&daemons, local, &mut key).await;
        }
        Self {
            url: read("ASTROMESH_URL"),
            port: read("ASTROMESH_PORT").filter(|_| is_automatic && flags.port.is_none()),
            key,
            token: read("ASTROMESH_TOKEN"),
            ca_cert: read("ASTROMESH_CA_CERT"),
            local,
        }
    }

    /// The keys of the mesh; `None` if it has none.
    ///
    /// # Errors
    /// If the key is not valid, or this user may not read it.
    pub(crate) fn keys(&self) -> Result<Option<&Keys>, CommandError> {
        match &self.key {
            Ok(key) => Ok(key.as_ref().map(|key| &key.keys)),
            Err(error) => Err(CommandError::Key(chain(error))),
        }
    }
}

/// Returns the key if this user can read it, else the client token. The key has a TLS of its own, which is not HTTPS.
///
/// # Errors
/// [`CommandError::Setting`] if the token cannot be one.
fn credentials(environment: &Environment, url: &DaemonUrl) -> Result<Credentials, CommandError> {
    if let (Ok(Some(key)), false) = (&environment.key, url.is_https()) {
        return Ok(Credentials {
            key: Some(key.tls()),
            key_source: key.source.clone(),
            ..Credentials::default()
        });
    }
    let header = |token: &String| {
        let value = HeaderValue::from_str(&format!("Bearer {token}"));
        let mut value = value.map_err(|_| CommandError::Setting {
            name: "ASTROMESH_TOKEN",
            why: "expected a token as made by astromeshctl key client".to_owned(),
        })?;
        value.set_sensitive(true);
        Ok::<_, CommandError>(value)
    };
    let token = environment.token.as_ref().map(header).transpose()?;
    Ok(Credentials {
        token,
        ..Credentials::default()
    })
}

fn read_url(name: &'static str, text: &str) -> Result<DaemonUrl, CommandError> {
    DaemonUrl::parse(text).map_err(|invalid| CommandError::Setting {
        name,
        why: one_line(invalid.reason()),
    })
}

fn read_port(text: &str) -> Result<u16, CommandError> {
    let port = text.parse().ok().filter(|&port| port > 0);
    port.ok_or_else(|| CommandError::Setting {
        name: "ASTROMESH_PORT",
        why: format!("expected a port (1-65535), found {text:?}"),
    })
}
