//! The layers of the settings: a file or a built-in profile, then variables, then flags.

use super::own_folder;
use super::profile::PROFILES;
use super::source_files::SourceFiles;
use crate::config::config_file::ConfigFile;
use crate::config::error::ConfigError;
use crate::text::suggest::{near_miss, nearest, quote};
use figment::value::Value;
use maia::Invalid;
use secrecy::{ExposeSecret, SecretString};
use std::collections::BTreeMap;
use std::env;
use std::fmt;
use std::fs;
use std::path::{self, Path, PathBuf};

/// The flags of the daemon's command line, unchecked. A flag overrides its variable and its key in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// `--config`: a file, or a folder with `runtime.yaml` and `agents/`.
    pub config: Option<PathBuf>,
    /// `--host`: the address to listen on.
    pub host: Option<String>,
    /// `--port`: the port to listen on.
    pub port: Option<String>,
    /// `--log-level`: a level, `target=level`, or several of them with commas between.
    pub log_level: Option<String>,
    /// `--seed`: the seeds, one or several with commas between in each item. With any, the mesh is on.
    pub seeds: Vec<String>,
}

/// The environment of a process: variables, host name, and where to look for a file. Tests construct their own.
#[derive(Clone, Debug)]
pub struct Environment {
    /// Any variable may be a secret.
    variables: BTreeMap<String, SecretString>,
    hostname: String,
    pub(super) search: Vec<PathBuf>,
    /// The file in the node's own folder, which `--invite` and `--join` write. It is looked for last.
    own_file: Option<PathBuf>,
    /// The files that were read for the settings.
    pub(super) files: SourceFiles,
}

impl Environment {
    /// The environment of this process on the host `hostname`.
    pub fn of_process(hostname: &str) -> Self {
        let text = |value: std::ffi::OsString| value.to_string_lossy().into_owned();
        // `env $(cat FILE)` leaves the byte order mark of the file in the first name.
        let name = |name| text(name).trim_start_matches(MARK).to_owned();
        let variables = env::vars_os().map(|(key, value)| (name(key), text(value).into()));
        let environment = Self {
            variables: variables.collect(),
            hostname: hostname.to_owned(),
            search: places(),
            own_file: None,
            files: SourceFiles::default(),
        };
        let state = environment.state_file("");
        Self {
            own_file: own_folder::file(state.as_deref()),
            ..environment
        }
    }

    /// An environment without variables and files, on the host `localhost`.
    pub fn empty() -> Self {
        Self {
            variables: BTreeMap::new(),
            hostname: "localhost".to_owned(),
            search: Vec::new(),
            own_file: None,
            files: SourceFiles::default(),
        }
    }

    /// Sets a variable.
    #[must_use]
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.variables.insert(name.to_owned(), value.into());
        self
    }

    /// Sets the host name.
    #[must_use]
    pub fn on_host(mut self, hostname: &str) -> Self {
        hostname.clone_into(&mut self.hostname);
        self
    }

    /// Sets the files to look for. The first that exists is read.
    #[must_use]
    pub fn searching<P: Into<PathBuf>>(mut self, files: impl IntoIterator<Item = P>) -> Self {
        self.search = files.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the configuration file in the node's own folder.
    #[must_use]
    pub fn with_own_file(mut self, path: PathBuf) -> Self {
        self.own_file = Some(path);
        self
    }

    /// The configuration file in the node's own folder, which `--invite` and `--join` write: `.astromesh/runtime.yaml` in the home folder,
    /// or `runtime.yaml` in the folder that systemd gives a service.
    pub fn own_file(&self) -> Option<&Path> {
        self.own_file.as_deref()
    }

    /// Whether the node's own folder is that of the system service. An administrator's commands have that folder too.
    pub fn has_service_folder(&self) -> bool {
        self.own_file().and_then(Path::parent) == Some(&own_folder::service_folder())
    }

    /// The value of a variable, without white space and quotes around it. An empty one counts as not set, because Compose files
    /// leave such variables.
    pub fn get(&self, name: &str) -> Option<&str> {
        let value = unquoted(self.variables.get(name)?.expose_secret());
        // If there is a service `astromesh`, Kubernetes sets `ASTROMESH_PORT` to its URL.
        let is_service_link = name == "ASTROMESH_PORT" && value.starts_with("tcp://");
        (!value.is_empty() && !is_service_link).then_some(value)
    }

    /// The path of a file in the folder where a service of systemd keeps its data.
    pub(crate) fn state_file(&self, name: &str) -> Option<PathBuf> {
        let folders = self.get("STATE_DIRECTORY")?;
        Some(env::split_paths(folders).next()?.join(name))
    }

    /// The path of a file in the node's own folder, if its configuration is there.
    pub(crate) fn beside_own_file(&self, origin: &Origin, name: &str) -> Option<PathBuf> {
        let own_file = self.own_file.as_ref()?;
        let is_own = matches!(origin, Origin::File(path) if path == own_file);
        is_own.then(|| own_file.with_file_name(name))
    }

    /// Whether a variable selects a built-in profile, which hides the file in the node's own folder.
    pub(super) fn selects_profile(&self) -> bool {
        self.get(ROLE).is_some() || self.get(MESH_ENABLED).is_some()
    }

    /// Whether the node runs in our image.
    pub(crate) fn is_image(&self) -> bool {
        self.get(DEFAULT_HOST).is_some()
    }

    /// Whether the variables are those of a person's shell, which has them for other programs too: the node has its configuration from
    /// `--invite` or `--join`, and is neither a service nor a container.
    pub(super) fn is_shell(&self, origin: &Origin) -> bool {
        let has_own_file = matches!(origin, Origin::File(path) if self.own_file() == Some(path));
        let is_service = self.get("STATE_DIRECTORY").is_some() || self.has_service_folder();
        has_own_file && !is_service && !self.is_image()
    }

    /// The host name of the machine.
    pub fn hostname(&self) -> &str {
        &self.hostname
    }

    /// Whether nobody has chosen the name of the node. The file that a container generates at each start has the host name in it.
    pub(super) fn is_named_after_host(&self, file: &ConfigFile, is_generated: bool) -> bool {
        match file.overridden_by(NODE_NAME) {
            Some(layer) => layer == HOST_NAME,
            None => {
                let name = file.get(NODE_NAME).and_then(Value::into_string);
                is_generated && name.is_some_and(|name| name == self.hostname)
            }
        }
    }

    /// Says that `origin` hides the file in the node's own folder, if it does.
    pub(super) fn hidden_file_note(&self, origin: &Origin) -> Option<String> {
        let own_file = self.own_file.as_ref()?;
        let real_path = fs::canonicalize(own_file).ok()?;
        let source = match origin {
            Origin::File(path) if fs::canonicalize(path).is_ok_and(|it| it == real_path) => {
                return None;
            }
            Origin::File(_) => origin.absolute().to_string(),
            Origin::BuiltIn(_) => format!("{origin}, because {ROLE} or {MESH_ENABLED} is set"),
        };
        Some(format!(
            "{} is ignored, so its mesh and key do not apply: this node is configured by {source}",
            own_file.display()
        ))
    }

    /// Warns of each `runtime.yml` in a place where the node would read a `runtime.yaml`.
    pub(super) fn misnamed_files(&self, flags: &Flags) -> Vec<String> {
        let mut warnings = Vec::new();
        for path in self.search.iter().take_while(|path| !path.exists()) {
            let misnamed = path.with_extension("yml");
            if flags.config.is_none() && misnamed.exists() {
                warnings.push(format!(
                    "{} is ignored: rename it to runtime.yaml",
                    misnamed.display()
                ));
            }
        }
        warnings
    }

    /// The names of the variables that are set.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let names = self.variables.keys().map(String::as_str);
        names.filter(|name| self.get(name).is_some())
    }

    /// Checks the value of a variable, if it is set.
    pub(super) fn parse<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, Invalid>,
    ) -> Result<Option<T>, ConfigError> {
        let value = self.get(name).map(parse).transpose();
        value.map_err(|error| ConfigError::new(name, error.reason()))
    }

    /// Whether the variables for the role, the mesh, the name, the seeds and the port apply: `ASTROMESH_AUTO_CONFIG` is not off.
    ///
    /// # Errors
    /// If that variable is neither on nor off.
    pub fn is_automatic(&self) -> Result<bool, ConfigError> {
        self.is_on(AUTO_CONFIG, true)
    }

    fn is_on(&self, name: &str, default: bool) -> Result<bool, ConfigError> {
        let value = self.parse(name, |text| {
            let value = Value::from(text).to_bool_lossy();
            value.ok_or_else(|| Invalid::new(name, "expected true or false"))
        });
        Ok(value?.unwrap_or(default))
    }
}

/// Where a configuration file may be: in the folder of the system, on Windows also beside the program, and in the working folder.
fn places() -> Vec<PathBuf> {
    let mut places: Vec<PathBuf> = Vec::new();
    if cfg!(windows) {
        let folder = env::var_os("ProgramData").map(PathBuf::from);
        places.extend(folder.map(|folder| folder.join("astromesh").join("runtime.yaml")));
        let program = env::current_exe();
        places.extend(program.map(|program| program.with_file_name("runtime.yaml")));
    } else {
        places.push("/etc/astromesh/runtime.yaml".into());
    }
    places.push("./runtime.yaml".into());
    places
}

/// Removes one pair of quotes around a value, which `docker run --env-file` keeps. `"a","b"` has two pairs, and stays.
fn unquoted(value: &str) -> &str {
    let value = trim(value);
    let inner = ['"', '\''].into_iter().find_map(|quote| {
        let inner = value.strip_circumfix(quote, quote)?;
        (!inner.contains(quote)).then_some(inner)
    });
    inner.map_or(value, trim)
}

/// Removes white space, and the byte order mark that `$(cat FILE)` leaves in a value.
fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == MARK)
}

/// The file or the profile that the settings are based on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A file.
    File(PathBuf),
    /// A built-in profile.
    BuiltIn(String),
}

impl Origin {
    /// Whether the entrypoint of the image writes this file at each start. It gives such a file a second name. The text does not tell,
    /// because people mount edited copies.
    #[cfg(unix)]
    pub(super) fn is_generated(&self) -> bool {
        use std::os::unix::fs::MetadataExt;
        let Self::File(path) = self else { return false };
        let identity = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
        let second_name = fs::canonicalize(path).map(|it| it.with_extension("yaml.generated"));
        second_name.is_ok_and(|it| it.exists() && identity(&it) == identity(path))
    }

    #[cfg(not(unix))]
    pub(super) fn is_generated(&self) -> bool {
        false
    }

    /// The same with an absolute path, for readers who do not know the working folder of the node.
    #[must_use]
    pub fn absolute(&self) -> Self {
        match self {
            Self::File(path) => Self::File(path::absolute(path).unwrap_or_else(|_| path.clone())),
            Self::BuiltIn(_) => self.clone(),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::BuiltIn(name) => write!(f, "built-in profile {name}"),
        }
    }
}

/// The byte order mark.
const MARK: char = '\u{feff}';

pub(super) const ROLE: &str = "ASTROMESH_ROLE";
const AUTO_CONFIG: &str = "ASTROMESH_AUTO_CONFIG";
pub(super) const MESH_ENABLED: &str = "ASTROMESH_MESH_ENABLED";

/// Names the file with the key of the mesh.
pub(super) const KEY_FILE: &str = "ASTROMESH_KEY_FILE";

/// The image sets it, because nothing outside a container reaches its loopback. Unlike the other variables, it yields to the file.
pub(super) const DEFAULT_HOST: &str = "ASTROMESH_DEFAULT_HOST";

const NODE_NAME: &str = "spec.mesh.node_name";

/// The layer that has the default of [`NODE_NAME`].
const HOST_NAME: &str = "host name (ASTROMESH_NODE_NAME replaces it)";

const SEEDS: &str = "ASTROMESH_SEEDS";

/// The name of [`SEEDS`] in the documents of release 0.40.
const MESH_SEEDS: &str = "ASTROMESH_MESH_SEEDS";

/// The one key to which its variable adds, so that a variable never makes a revoked token valid.
const REVOKED: &str = "spec.api.revoked";

/// How many of the first [`VARIABLES`] `ASTROMESH_AUTO_CONFIG=false` turns off.
const AUTOMATIC: usize = 6;

/// Variables with the keys that they set. Of two for one key, the later one wins.
const VARIABLES: [(&str, &str); 23] = [
    (ROLE, "metadata.name"),
    (MESH_ENABLED, "spec.mesh.enabled"),
    ("ASTROMESH_NODE_NAME", NODE_NAME),
    (MESH_SEEDS, "spec.mesh.seeds"),
    (SEEDS, "spec.mesh.seeds"),
    ("ASTROMESH_PORT", "spec.api.port"),
    ("ASTROMESH_MESH_NAME", "spec.mesh.name"),
    ("ASTROMESH_ADVERTISE", "spec.mesh.advertise"),
    ("ASTROMESH_MESH_PRESET", "spec.mesh.preset"),
    ("ASTROMESH_FAILURE_DETECTOR", "spec.mesh.failure_detector"),
    ("ASTROMESH_SLEEP_AFTER", "spec.mesh.sleep_after"),
    ("ASTROMESH_HOSTS", "spec.api.hosts"),
    ("ASTROMESH_ORIGINS", "spec.api.origins"),
    ("ASTROMESH_OPEN", "spec.api.open"),
    ("ASTROMESH_REVOKED", "spec.api.revoked"),
    (KEY_FILE, "spec.api.key_file"),
    ("ASTROMESH_PLAIN", "spec.api.plain"),
    ("ASTROMESH_MEMORY_URL", "spec.memory.url"),
    ("ASTROMESH_FIND_SERVERS", "spec.find_servers"),
    ("ASTROMESH_USAGE_FILE", "spec.usage_file"),
    ("ASTROMESH_LOG", "spec.log.level"),
    ("ASTROMESH_LOG_FORMAT", "spec.log.format"),
    ("ASTROMESH_STOP_TIMEOUT", "spec.limits.stop_timeout"),
];

/// Variables that are read elsewhere: below, by the command line, by the image and by the recipes.
const OTHER_VARIABLES: &str = "ASTROMESH_AUTO_CONFIG ASTROMESH_KEY ASTROMESH_TOKEN ASTROMESH_URL ASTROMESH_CA_CERT \
    ASTROMESH_MEMORY_PASSWORD ASTROMESH_MEMORY_PASSWORD_FILE ASTROMESH_IMAGE ASTROMESH_CONTAINER ASTROMESH_PUBLISH ASTROMESH_ETC \
    ASTROMESH_DEFAULT_HOST";

/// Variables that libraries read themselves, with the quotes around their values.
const OF_LIBRARIES: [&str; 7] = [
    "OTEL_EXPORTER_OTLP_HEADERS",
    "OTEL_EXPORTER_OTLP_TRACES_HEADERS",
    "OTEL_RESOURCE_ATTRIBUTES",
    "OTEL_TRACES_SAMPLER",
    "OTEL_TRACES_SAMPLER_ARG",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
];

/// Leaves out empty files, for `--print`: the shell has just made the file to which the output goes.
pub(super) fn without_empty_files(
    flags: &Flags,
    environment: &Environment,
) -> (Flags, Environment) {
    let (mut flags, mut environment) = (flags.clone(), environment.clone());
    let is_empty = |path: &Path| fs::metadata(path).is_ok_and(|it| it.is_file() && it.len() == 0);
    environment.search.retain(|path| !is_empty(path));
    environment.own_file.take_if(|path| is_empty(path));
    if flags
        .config
        .take_if(|path| is_empty(&file_in(path)))
        .is_some()
    {
        environment.search.clear();
        environment.own_file = None;
    }
    (flags, environment)
}

/// The configuration file at `path`, which may be its folder.
fn file_in(path: &Path) -> PathBuf {
    match path.is_dir() {
        true => path.join("runtime.yaml"),
        false => path.to_owned(),
    }
}

/// Reads the file of `--config`, else the first that exists, else the built-in profile. Variables and flags override it. The
/// file in the node's own folder replaces the unchanged file of a package.
pub(super) fn read(
    flags: &Flags,
    environment: &Environment,
) -> Result<(ConfigFile, Origin), ConfigError> {
    // An error about a file that cannot be accessed is better than another configuration.
    let mut searched = environment.search.iter();
    let found = searched.find(|path| path.try_exists().unwrap_or(true));
    // The home folder may belong to another user.
    let own_file = environment.own_file.as_ref();
    let own_file = own_file.filter(|path| !environment.selects_profile() && path.exists());
    let named = flags.config.as_ref().map(|path| file_in(path));
    let mut source = None;
    if let Some(path) = named.or_else(|| found.cloned()) {
        source = Some((environment.files.read(&path)?, Origin::File(path)));
    }
    if let Some(path) = own_file
        && source
            .as_ref()
            .is_none_or(|(text, _)| own_folder::is_of_package(text))
    {
        source = Some((environment.files.read(path)?, Origin::File(path.clone())));
    }
    let (text, origin) = match source {
        Some(source) => source,
        None => built_in(flags, environment)?,
    };
    let mut file = ConfigFile::new(&origin.to_string(), &text, "RuntimeConfig")?;
    let file_role = file
        .get("metadata.name")
        .and_then(Value::into_string)
        .unwrap_or_default();
    let hostname = environment.hostname.as_str().into();
    file.set_default(HOST_NAME, NODE_NAME, hostname);
    if let Some(host) = environment.get(DEFAULT_HOST) {
        file.set_default(DEFAULT_HOST, "spec.api.host", host.into());
    }

    let first = if environment.is_automatic()? {
        0
    } else {
        AUTOMATIC
    };
    let variables = VARIABLES[first..]
        .iter()
        .map(|(name, key)| (*name, *key, environment.get(name)));
    let seeds = (!flags.seeds.is_empty()).then(|| flags.seeds.join(","));
    let flags = [
        (
            "--seed",
            "spec.mesh.enabled",
            seeds.as_ref().map(|_| "true"),
        ),
        ("--seed", "spec.mesh.seeds", seeds.as_deref()),
        ("--host", "spec.api.host", flags.host.as_deref()),
        ("--port", "spec.api.port", flags.port.as_deref()),
        ("--log-level", "spec.log.level", flags.log_level.as_deref()),
    ];
    for (name, key, text) in variables.chain(flags) {
        if let Some(text) = text
            && (name != ROLE || text != file_role && format!("mesh-{text}") != file_role)
        {
            let mut value = value(key, text);
            if key == REVOKED
                && let Value::Array(_, added) = &mut value
            {
                match file.get(key) {
                    Some(Value::Array(_, listed)) => {
                        added.retain(|client| !listed.contains(client));
                        added.extend(listed);
                    }
                    // The error in the file must be reported.
                    Some(_) => continue,
                    None => {}
                }
            }
            file.set(name, key, value);
        }
    }
    Ok((file, origin))
}

/// The value of a variable or a flag as a file would have it.
fn value(key: &str, text: &str) -> Value {
    let value = Value::from(text);
    match key {
        "spec.api.port" => value.to_num_lossy().map_or(value, Value::from),
        "spec.mesh.enabled" | "spec.api.open" | "spec.find_servers" => {
            value.to_bool_lossy().map_or(value, Value::from)
        }
        "spec.mesh.seeds" | "spec.api.hosts" | "spec.api.origins" | REVOKED => {
            let items = text.split(|c: char| c == ',' || c == ';' || c.is_whitespace());
            items
                .filter(|item| !item.is_empty())
                .collect::<Vec<_>>()
                .into()
        }
        _ => value,
    }
}

/// The profile that the variables and `--seed` select.
fn built_in(flags: &Flags, environment: &Environment) -> Result<(String, Origin), ConfigError> {
    if !environment.is_automatic()? {
        let files = &environment.search;
        let reason = format!(
            "it is false, and there is no file: name one with --config, or create one of {files:?}"
        );
        return Err(ConfigError::new(AUTO_CONFIG, reason));
    }
    let role = environment.get(ROLE).unwrap_or("full");
    let name = match environment.is_on(MESH_ENABLED, false)? || !flags.seeds.is_empty() {
        // A full node needs no profile of its own: the variable also sets `spec.mesh.enabled`.
        true if role != "full" && !role.starts_with("mesh-") => format!("mesh-{role}"),
        _ => role.to_owned(),
    };
    let known = PROFILES.map(|(known, _)| known);
    match PROFILES.iter().find(|(known, _)| *known == name) {
        Some((_, text)) => Ok(((*text).to_owned(), Origin::BuiltIn(name))),
        None => {
            let advice = nearest(&name, &known).map(|name| format!(" (did you mean {name}?)"));
            let (name, known) = (quote(&name), known.join(", "));
            let reason = format!(
                "there is no profile {name}{}, only {known}; {MESH_ENABLED}=true selects those with mesh-",
                advice.unwrap_or_default()
            );
            Err(ConfigError::new(ROLE, reason))
        }
    }
}

/// Warns of variables that have no effect.
pub(super) fn warnings(
    environment: &Environment,
    has_mesh: bool,
) -> Result<Vec<String>, ConfigError> {
    let is_automatic = environment.is_automatic()?;
    let mut warnings = Vec::new();
    for (index, (name, key)) in VARIABLES.iter().enumerate() {
        let of_mesh = [
            "seeds",
            "name",
            "advertise",
            "preset",
            "failure_detector",
            "sleep_after",
        ];
        let needs_mesh = of_mesh.iter().any(|it| *key == format!("spec.mesh.{it}"));
        let reason = match environment.get(name) {
            Some(_) if index < AUTOMATIC && !is_automatic => format!("{AUTO_CONFIG} is false"),
            Some(_) if needs_mesh && !has_mesh => {
                format!("the mesh is off; {MESH_ENABLED}=true turns it on")
            }
            Some(_) if *name == MESH_SEEDS && environment.get(SEEDS).is_some() => {
                format!("{SEEDS} is set too")
            }
            _ => continue,
        };
        warnings.push(format!("{name} is ignored, because {reason}"));
    }
    for name in OF_LIBRARIES {
        let value = environment.variables.get(name);
        let value = value.map_or("", |value| trim(value.expose_secret()));
        if value != unquoted(value) {
            warnings.push(format!(
                "{name} is misread: remove the quotes around its value"
            ));
        }
    }
    let others = OTHER_VARIABLES.split_whitespace();
    let known: Vec<&str> = VARIABLES
        .iter()
        .map(|(name, _)| *name)
        .chain(others)
        .collect();
    let ours = environment
        .variables
        .keys()
        .filter(|name| name.starts_with("ASTROMESH_"))
        // Kubernetes sets these as well.
        .filter(|name| {
            let mut links = ["ASTROMESH_PORT_", "ASTROMESH_SERVICE_"].into_iter();
            !links.any(|link| name.starts_with(link))
        });
    for name in ours.filter(|name| !known.contains(&name.as_str())) {
        let advice = advice_for_variable(name, &known);
        warnings.push(format!(
            "unknown variable {}; {advice}",
            name.escape_debug()
        ));
    }
    Ok(warnings)
}

/// Says what to use instead of the unknown variable `name`.
fn advice_for_variable(name: &str, known: &[&str]) -> String {
    // With the prefix that all share, any two names would be similar.
    const PREFIX: &str = "ASTROMESH_";
    let short = name.trim_start_matches(PREFIX);
    let short_names: Vec<&str> = known
        .iter()
        .map(|name| name.trim_start_matches(PREFIX))
        .collect();
    let without_section = short.trim_start_matches("MESH_").trim_start_matches("API_");
    let meant = match short {
        "HOST" => return "--host or spec.api.host sets the address to listen on".to_owned(),
        "LOG_LEVEL" => Some("LOG"),
        _ if short_names.contains(&without_section) => Some(without_section),
        _ => near_miss(short, &short_names),
    };
    match meant {
        Some(meant) => format!("did you mean \"{PREFIX}{meant}\"?"),
        None => format!("expected one of {}", known.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_directory_is_the_first_path_of_the_list() {
        let first = if cfg!(windows) { r"C:\data" } else { "/data" };
        let list = env::join_paths([first, "other"]).expect("they have no separator");
        for value in [first, &list.to_string_lossy()] {
            let environment = Environment::empty().with("STATE_DIRECTORY", value);
            let expected = Path::new(first).join("file");
            assert_eq!(environment.state_file("file"), Some(expected));
        }
    }
}
