//! Builds the settings of a node, and starts it inside the test process.

use super::{STEADY, write_agent};
use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromeshd::Daemon;
use lab::servers::scripted::MockServer;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// The description of a node. Texts are YAML, as in `runtime.yaml`. A method that is called again adds to its section.
#[derive(Clone, Default)]
#[must_use]
pub(crate) struct TestNode {
    name: String,
    is_named_after_host: bool,
    /// The sections of `spec` that are maps, with their keys and values.
    maps: BTreeMap<&'static str, Vec<String>>,
    /// The sections of `spec` that are lists, with their items.
    lists: BTreeMap<&'static str, Vec<String>>,
    other_lines: Vec<String>,
    seeds: Vec<String>,
    agents: Vec<(String, String)>,
    variables: Vec<(String, String)>,
    folder: Option<PathBuf>,
    own_file: Option<PathBuf>,
    host: Option<IpAddr>,
    port: Option<u16>,
    has_default_stop_delay: bool,
}

impl TestNode {
    /// A node without a mesh, on a free port of 127.0.0.1, that stops without a delay.
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// The same without a chosen name, on a machine with this host name.
    pub(crate) fn on_host(name: &str) -> Self {
        Self {
            is_named_after_host: true,
            ..Self::new(name)
        }
    }

    /// A member of a mesh, with the default timing.
    pub(crate) fn in_mesh(self) -> Self {
        self.mesh("")
    }

    /// A member of a mesh with these keys of `mesh`, such as `QUICK` or `STEADY`.
    pub(crate) fn mesh(self, keys: &str) -> Self {
        self.add_keys("mesh", keys)
    }

    /// A member that joins through `seed`.
    pub(crate) fn seed(self, seed: &Daemon) -> Self {
        self.seed_url(seed.url())
    }

    /// A member that joins through these nodes, or starts a mesh if there are none.
    pub(crate) fn seeds(self, seeds: &[&Daemon]) -> Self {
        self.seed_urls(seeds.iter().map(|seed| seed.url()))
    }

    /// A member that joins through this address, where no node has to run.
    pub(crate) fn seed_url(self, url: impl Display) -> Self {
        self.seed_urls([url])
    }

    /// A member that joins through these addresses, or starts a mesh if there are none.
    pub(crate) fn seed_urls(mut self, urls: impl IntoIterator<Item: Display>) -> Self {
        for url in urls {
            self.seeds.push(format!("'{url}'"));
        }
        self.in_mesh()
    }

    /// A member that other nodes call at `url`.
    pub(crate) fn advertise(self, url: &str) -> Self {
        self.mesh(&format!("advertise: '{url}'"))
    }

    /// A node with this static peer.
    pub(crate) fn peer(self, name: &str, url: impl Display) -> Self {
        self.add_items("peers", &[format!("{{name: {name}, url: '{url}'}}")])
    }

    /// A node with this item in `providers`.
    pub(crate) fn provider(self, provider: &str) -> Self {
        self.providers(&[provider.to_owned()])
    }

    /// A node with these items in `providers`.
    pub(crate) fn providers(self, providers: &[String]) -> Self {
        self.add_items("providers", providers)
    }

    /// A node whose provider `p` serves the model `m` from `server`.
    pub(crate) fn model_server(self, server: &MockServer) -> Self {
        let url = server.url("/v1");
        self.provider(&format!("{{name: p, base_url: '{url}', models: [m]}}"))
    }

    /// A node with an agent file that has this `spec`.
    pub(crate) fn agent(mut self, name: &str, spec: &str) -> Self {
        self.agents.push((name.to_owned(), spec.to_owned()));
        self
    }

    /// A node without the built-in agent and model `echo`.
    pub(crate) fn without_echo(self) -> Self {
        self.add_keys("defaults", "echo: false")
    }

    /// A node with these keys of `services`.
    pub(crate) fn services(self, keys: &str) -> Self {
        self.add_keys("services", keys)
    }

    /// A node with these keys of `limits`.
    pub(crate) fn limits(self, keys: &str) -> Self {
        self.add_keys("limits", keys)
    }

    /// A node with these keys of `api`.
    pub(crate) fn api(self, keys: &str) -> Self {
        self.add_keys("api", keys)
    }

    /// A node with these keys of `channels`.
    pub(crate) fn channels(self, keys: &str) -> Self {
        self.add_keys("channels", keys)
    }

    /// A node with these lines in `spec`. They must not repeat a section that another method writes.
    pub(crate) fn spec(mut self, lines: &str) -> Self {
        let lines = lines.trim().lines();
        self.other_lines.extend(lines.map(str::to_owned));
        self
    }

    /// A node with this environment variable. It sees none of the test process.
    pub(crate) fn variable(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// A node with these environment variables.
    pub(crate) fn variables(mut self, variables: &[(&str, &str)]) -> Self {
        for (name, value) in variables {
            self = self.variable(name, value);
        }
        self
    }

    /// A node with this mesh key, or without one if the text is empty.
    pub(crate) fn key(self, key: &str) -> Self {
        self.variable("ASTROMESH_KEY", key)
    }

    /// A node whose `runtime.yaml` and agent files are in `folder`, where the test can change them. The folder must outlive the node.
    pub(crate) fn folder(mut self, folder: &TempDir) -> Self {
        self.folder = Some(folder.path().to_owned());
        self
    }

    /// A node that stores its data in `home`, where a later node of that name finds it.
    pub(crate) fn home(mut self, home: impl AsRef<Path>) -> Self {
        self.own_file = Some(home.as_ref().join("runtime.yaml"));
        self
    }

    /// A node that listens at this IP address.
    pub(crate) fn host(mut self, host: &str) -> Self {
        self.host = Some(host.parse().unwrap());
        self
    }

    /// A node that listens at this port.
    pub(crate) fn port(mut self, port: u16) -> Self {
        self.port = Some(port);
        self
    }

    /// A node that has the product's default for `stop_delay`.
    pub(crate) fn default_stop_delay(mut self) -> Self {
        self.has_default_stop_delay = true;
        self
    }

    /// The running node.
    pub(crate) async fn start(self) -> Daemon {
        Daemon::start(self.settings()).await.unwrap()
    }

    /// The settings of the node, for a test that changes them or expects the start to fail. Its files exist until the test ends.
    pub(crate) fn settings(self) -> Settings {
        let spec = self.spec_text();
        let folder = self.folder.unwrap_or_else(folder_until_the_test_ends);
        for (name, spec) in &self.agents {
            write_agent(&folder, name, spec);
        }
        let text = format!(
            "apiVersion: astromesh/v1\nkind: RuntimeConfig\nmetadata: {{name: test}}\nspec:\n  {spec}\n"
        );
        std::fs::write(folder.join("runtime.yaml"), text).unwrap();

        let flags = Flags {
            config: Some(folder),
            ..Flags::default()
        };
        let mut environment = match self.is_named_after_host {
            true => Environment::empty().on_host(&self.name),
            false => Environment::empty().with("ASTROMESH_NODE_NAME", &self.name),
        };
        for (name, value) in &self.variables {
            environment = environment.with(name, value);
        }
        let mut settings = Settings::load(&flags, &environment).unwrap();

        adapt_to_test(&mut settings, &self.name, &spec);
        if !self.has_default_stop_delay && !spec.contains("stop_delay") {
            // Tests ask for `/readyz` as load balancers do.
            settings.limits.stop_delay = Duration::ZERO;
        }
        if let Some(file) = self.own_file {
            settings.environment = settings.environment.with_own_file(file);
        }
        settings.api.host = self.host.unwrap_or(settings.api.host);
        settings.api.port = self.port.unwrap_or(settings.api.port);
        settings
    }

    fn add_keys(mut self, section: &'static str, keys: &str) -> Self {
        let all = self.maps.entry(section).or_default();
        if !keys.is_empty() {
            all.push(keys.to_owned());
        }
        self
    }

    fn add_items(mut self, section: &'static str, items: &[String]) -> Self {
        let all = self.lists.entry(section).or_default();
        all.extend_from_slice(items);
        self
    }

    /// Each section has one line, so a test can replace it in the file.
    fn spec_text(&self) -> String {
        let mut maps = self.maps.clone();
        if let Some(mesh) = maps.get_mut("mesh") {
            mesh.insert(0, "enabled: true".to_owned());
            if !self.seeds.is_empty() {
                mesh.push(format!("seeds: [{}]", self.seeds.join(", ")));
            }
        }
        let mut lines = Vec::new();
        for (section, keys) in maps {
            lines.push(format!("{section}: {{{}}}", keys.join(", ")));
        }
        for (section, items) in &self.lists {
            lines.push(format!("{section}: [{}]", items.join(", ")));
        }
        lines.extend_from_slice(&self.other_lines);
        lines.join("\n  ")
    }
}

/// A node watches the folder of its settings, and would notice that it is gone.
fn folder_until_the_test_ends() -> PathBuf {
    thread_local! {
        static FOLDERS: RefCell<Vec<TempDir>> = const { RefCell::new(Vec::new()) };
    }
    let folder = TempDir::new().unwrap();
    let path = folder.path().to_owned();
    FOLDERS.with_borrow_mut(|folders| folders.push(folder));
    path
}

/// Gives a node a port that no other test gets, and the seed and the clock of the test. On the real clock it has one thread or three, unless `spec` says
/// how many: most meshes then have both.
pub(crate) fn adapt_to_test(settings: &mut Settings, name: &str, spec: &str) {
    settings.api.host = Ipv4Addr::LOCALHOST.into();
    settings.api.port = lab::free_address().port();
    if !spec.contains("threads:") {
        settings.api.threads = 1 + 2 * (name.len() % 2);
    }
    let is_steady = spec.contains(STEADY) && !spec.contains("exchange_timeout");
    if let Some(mesh) = &mut settings.mesh
        && is_steady
        && !lab::is_paused()
    {
        // A member whose exchanges time out gets no requests, long before it is suspect.
        mesh.config.exchange_timeout = mesh.config.failure_timeout / 4;
    }
    lab::seed_nodes();
    lab::follow_test_clock(settings);
}
