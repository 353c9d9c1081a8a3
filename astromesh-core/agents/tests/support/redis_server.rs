//! A Redis server for one test, with the password `hush`.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

/// A running `redis-server`, which is killed on drop.
pub(crate) struct RedisServer {
    process: Child,
    pub(crate) url: String,
}

impl RedisServer {
    /// A test that calls this has `#[ignore = "needs redis-server"]`.
    pub(crate) fn start() -> Self {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let port = free.expect("there is a free port").port().to_string();
        let process = Command::new("redis-server")
            .args(["--bind", "127.0.0.1", "--port", &port, "--save", ""])
            .args(["--requirepass", "hush"])
            // Replicas write the data of their primary to a file.
            .current_dir(std::env::temp_dir())
            .stdout(Stdio::piped())
            .spawn();
        let mut process = process.expect("this test needs redis-server");
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        let server = Self {
            process,
            url: format!("redis://127.0.0.1:{port}"),
        };
        let mut lines = output.lines().map_while(Result::ok);
        let is_ready = lines.any(|line| line.contains("Ready to accept connections"));
        assert!(is_ready, "redis-server does not start");
        server
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
