//! The URL of the daemon, its key, and the timeout: from the command line, the environment, the configuration file of the
//! local daemon, or the defaults.

use crate::command::{CommandLine, CtlCommand, MeshCommand};
use crate::output::CommandError;
use astromesh_client::client::Credentials;
use astromesh_core::error::ConfigError;
use astromesh_core::http::chain;
use astromesh_core::settings::{Flags, MeshKey, Settings};
use astromesh_core::text::one_line;
use http::HeaderValue;
use maia::key::Keys;
use maia::{Host, Url};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// The default port of the daemon.
const PORT: u16 = 8000;

/// The variables and files that the command line uses.
#[derive(Debug)]
pub struct CtlEnvironment {
    /// `ASTROMESH_URL`
    pub url: Option<String>,
    /// `ASTROMESH_PORT`: the port of the daemon on this machine. Not used if `ASTROMESH_AUTO_CONFIG` is `false`.
    pub port: Option<String>,
    /// The key of the mesh, from the same variable or file as for the daemon.
    pub key: Result<Option<MeshKey>, ConfigError>,
    /// `ASTROMESH_TOKEN`: a client token, for machines without the key.
    pub token: Option<String>,
    /// The settings that a daemon would have with this environment. `None` if they are not valid.
    pub local: Option<Settings>,
}

impl CtlEnvironment {
    /// Reads the environment of this process.
    pub fn of_process() -> Self {
        let daemons = astromesh_core::settings::Environment::of_process("localhost");
        let read = |name| daemons.get(name).map(str::to_owned);
        let is_automatic =
            read("ASTROMESH_AUTO_CONFIG").is_none_or(|value| !value.eq_ignore_ascii_case("false"));
        Self {
            url: read("ASTROMESH_URL"),
            port: read("ASTROMESH_PORT").filter(|_| is_automatic),
            key: MeshKey::load(&Flags::default(), &daemons),
            token: read("ASTROMESH_TOKEN"),
            local: Settings::load(&Flags::default(), &daemons).ok(),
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

/// Returns the key if this user can read it, else the client token.
///
/// # Errors
/// [`CommandError::Setting`] if the token cannot be one.
pub(crate) fn credentials(environment: &CtlEnvironment) -> Result<Credentials, CommandError> {
    if let Ok(Some(key)) = &environment.key {
        let (key, token) = (Some(key.tls()), None);
        return Ok(Credentials { key, token });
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
    Ok(Credentials { key: None, token })
}

/// Returns the URL of the daemon.
///
/// # Errors
/// [`CommandError::Setting`], with the option or variable that is wrong.
pub(crate) fn url(line: &CommandLine, environment: &CtlEnvironment) -> Result<Url, CommandError> {
    if let Some(text) = &line.url {
        return read_url("--url", text);
    }
    if let Some(text) = &environment.url {
        return read_url("ASTROMESH_URL", text);
    }
    let port = environment.port.as_deref().map(read_port).transpose()?;
    let local = environment.local.as_ref().map(|settings| &settings.api);
    let host = local.map(|api| api.host).filter(|ip| !ip.is_unspecified());
    Ok(Url::from_parts(
        Host::Ip(host.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))),
        port.or(local.map(|api| api.port)).unwrap_or(PORT),
    ))
}

/// Returns the timeout of the command.
pub(crate) fn timeout(line: &CommandLine) -> Duration {
    line.timeout
        .unwrap_or(Duration::from_secs(match &line.command {
            CtlCommand::Mesh(mesh) => match &mesh.command {
                MeshCommand::Status(status) if status.wait.is_some() => 60,
                MeshCommand::Drain(drain) if drain.wait => 600,
                // The daemon waits up to 25 s for its requests.
                MeshCommand::Leave(_) => 30,
                // A machine that does not answer costs 5 s, and is asked three times.
                MeshCommand::Remove(_) => 20,
                // Other nodes take over its answers first.
                MeshCommand::Sleep(_) => 15,
                // The daemon gives up after 120 s.
                MeshCommand::Wake(wake) if wake.who.is_some() => 130,
                _ => 5,
            },
            // As for `mesh sleep`.
            CtlCommand::Doctor(doctor) if doctor.sleep => 15,
            CtlCommand::Agents(_)
            | CtlCommand::Models(_)
            | CtlCommand::Usage(_)
            | CtlCommand::Doctor(_)
            | CtlCommand::LogLevel(_) => 5,
            // Model servers free their memory first.
            CtlCommand::Yield(_) => 10,
            // The daemon waits up to 10 s for other nodes, and these write to their disks.
            CtlCommand::Forget(_) | CtlCommand::Batch(_) => 30,
            // After a download, Ollama says nothing while it checks the file.
            CtlCommand::Pull(_) => 900,
            // Language models are slow.
            CtlCommand::Run(_) => 120,
            CtlCommand::Healthcheck(_)
            | CtlCommand::Completion(_)
            | CtlCommand::Key(_)
            | CtlCommand::Service(_) => 2,
        }))
}

fn read_url(name: &'static str, text: &str) -> Result<Url, CommandError> {
    Url::lenient(text).map_err(|invalid| CommandError::Setting {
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
