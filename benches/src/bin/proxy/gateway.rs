//! The gateways that are compared, each in a process of its own.

use std::fmt;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// What clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gateway {
    /// No gateway: the clients connect to the nodes.
    Direct,
    /// `astromeshd`, with the nodes as static peers.
    Astromeshd { threads: usize },
    /// HAProxy with `balance leastconn`.
    HaProxy {
        threads: usize,
        /// Whether it sets the same headers as `astromeshd`.
        with_our_headers: bool,
    },
}

/// A running gateway. It is killed when it is dropped.
pub(crate) struct GatewayProcess {
    child: Child,
    _folder: TempDir,
}

impl fmt::Display for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Direct => write!(f, "direct"),
            Self::Astromeshd { threads } => write!(f, "astromeshd, {threads} thread(s)"),
            Self::HaProxy {
                threads,
                with_our_headers,
            } => {
                let headers = if *with_our_headers {
                    " with our headers"
                } else {
                    ""
                };
                write!(f, "HAProxy{headers}, {threads} thread(s)")
            }
        }
    }
}

impl Gateway {
    /// Returns the path of the program, or `None` if it is not installed.
    pub(crate) fn program(self) -> Option<PathBuf> {
        let paths = match self {
            Self::Direct => Vec::new(),
            Self::Astromeshd { .. } => {
                Vec::from_iter(std::env::current_exe().map(|own| own.with_file_name("astromeshd")))
            }
            Self::HaProxy { .. } => ["/usr/local/sbin/haproxy", "/usr/sbin/haproxy"]
                .map(PathBuf::from)
                .to_vec(),
        };
        paths.into_iter().find(|path| path.is_file())
    }

    /// Starts the gateway in front of the nodes. Returns the addresses for clients when it listens there.
    pub(crate) fn start(self, nodes: &[SocketAddr]) -> (Vec<SocketAddr>, Option<GatewayProcess>) {
        if self == Self::Direct {
            return (nodes.to_vec(), None);
        }
        let program = self.program().expect("it is installed");
        let (address, process) = self.start_program(&program, |port| self.settings(port, nodes));
        (vec![address], Some(process))
    }

    /// Starts this `program` of the gateway with the `settings` for a port.
    pub(crate) fn start_program(
        self,
        program: &Path,
        settings: impl Fn(u16) -> String,
    ) -> (SocketAddr, GatewayProcess) {
        let mut command = Command::new(program);
        let port = lab::free_port(&["127.0.0.1"]);
        let folder = TempDir::new().expect("a temporary folder");
        let file = folder.path().join("runtime.yaml");
        std::fs::write(&file, settings(port)).expect("a new folder is writable");
        match self {
            Self::HaProxy { .. } => command.arg("-db").arg("-f").arg(file),
            _ => command.arg("--config").arg(folder.path()),
        };
        GatewayProcess::start(command, port, folder)
    }

    pub(crate) fn settings(self, port: u16, nodes: &[SocketAddr]) -> String {
        let each = |format: fn(&SocketAddr) -> String| nodes.iter().map(format).collect::<String>();
        let Self::HaProxy {
            threads,
            with_our_headers,
        } = self
        else {
            let threads = if let Self::Astromeshd { threads } = self {
                threads
            } else {
                1
            };
            let peers = each(|node| {
                format!(
                    "    - {{name: node-{}, url: \"http://{node}\"}}\n",
                    node.port()
                )
            });
            return format!(
                "apiVersion: astromesh/v1\nkind: RuntimeConfig\nmetadata: {{name: gateway}}\nspec:\n  \
                 api: {{host: 127.0.0.1, port: {port}, threads: {threads}}}\n  services: {{agents: false}}\n  \
                 mesh: {{node_name: gateway}}\n  peers:\n{peers}"
            );
        };
        let servers = each(|node| format!("    server node-{} {node}\n", node.port()));
        let headers = if with_our_headers { OUR_HEADERS } else { "" };
        format!(
            "global\n    nbthread {threads}\n    maxconn 8192\ndefaults\n    mode http\n    timeout connect 2s\n    \
             timeout client 60s\n    timeout server 60s\n    http-reuse always\nfrontend gateway\n    \
             bind 127.0.0.1:{port}\n{headers}    default_backend nodes\nbackend nodes\n    balance leastconn\n{servers}"
        )
    }
}

/// The headers that `astromeshd` adds to each request and response, as settings of HAProxy.
const OUR_HEADERS: &str = "    unique-id-format %[uuid()]
    http-request set-header x-request-id %[unique-id] unless { req.hdr(x-request-id) -m found }
    http-request set-var(txn.id) req.hdr(x-request-id)
    option forwardfor
    http-request add-header via \"1.1 haproxy\"
    http-request set-header x-astromesh-hops 1
    http-request set-header x-astromesh-node-id 6f1c2b8e-53a9-4a9e-9c0e-0d6f2f7a41b3
    http-request set-header sec-astromesh-client astromeshd
    http-response add-header via \"1.1 haproxy\"
    http-response set-header x-astromesh-node gateway
    http-response set-header x-request-id %[var(txn.id)]
    http-response set-header x-astromesh-attempts 1
    http-response set-header x-astromesh-overhead-ms %Tr
    http-response set-header x-astromesh-routed-to %s
    http-response set-header x-content-type-options nosniff
    http-response set-header content-security-policy \"default-src 'none'; sandbox\"
    http-response set-header date %[date(),http_date] unless { res.hdr(date) -m found }
";

impl GatewayProcess {
    /// Runs the `command`, and waits until it listens on the `port`. The `folder` is removed with the process.
    pub(crate) fn start(mut command: Command, port: u16, folder: TempDir) -> (SocketAddr, Self) {
        let command = command.stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().expect("it is a program");
        let process = Self {
            child,
            _folder: folder,
        };
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let deadline = Instant::now() + Duration::from_secs(10);
        while TcpStream::connect(address).is_err() {
            assert!(Instant::now() < deadline, "{command:?} does not listen");
            std::thread::sleep(Duration::from_millis(10));
        }
        (address, process)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for GatewayProcess {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
