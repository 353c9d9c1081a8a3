//! The process of a gateway that is compared.

use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A running gateway. It is killed when it is dropped.
pub(crate) struct GatewayProcess {
    child: Child,
    _folder: TempDir,
}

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
