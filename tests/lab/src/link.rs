//! The network link of a machine, with a round trip, a bandwidth and pauses. It is a relay, so it works on the paused clock.

use crate::listen;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// The connections of a link take turns with parts of this size.
const PART_BYTES: usize = 4 * 1_024;

/// A connection may send so far ahead of the wire, because a timer has no finer steps.
const SEND_AHEAD: Duration = Duration::from_millis(2);

/// Relays the connections to the servers of one machine. Dropping it closes them.
#[derive(Debug)]
pub struct Link {
    wire: Arc<Wire>,
    relays: JoinSet<()>,
}

#[derive(Debug)]
struct Wire {
    round_trip: Duration,
    bytes_per_second: f64,
    paused_until: Mutex<Instant>,
    connections: Mutex<usize>,
    to_server: Mutex<Direction>,
    to_client: Mutex<Direction>,
}

#[derive(Debug, Default)]
struct Direction {
    busy_until: Option<Instant>,
    bytes: usize,
}

impl Link {
    /// A link whose connections share so many megabits a second in each direction. Each needs a round trip to open.
    pub fn new(round_trip: Duration, megabits: u32) -> Self {
        let wire = Arc::new(Wire {
            round_trip,
            bytes_per_second: f64::from(megabits) * 1e6 / 8.0,
            paused_until: Mutex::new(Instant::now()),
            connections: Mutex::default(),
            to_server: Mutex::default(),
            to_client: Mutex::default(),
        });
        Self {
            wire,
            relays: JoinSet::new(),
        }
    }

    /// Returns the address at which other machines reach `server`.
    pub fn relay_to(&mut self, server: SocketAddr) -> SocketAddr {
        let listener = listen();
        let address = listener.local_addr().unwrap();
        let shared = Arc::clone(&self.wire);
        self.relays.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                *shared.connections.lock().unwrap() += 1;
                connections.spawn(Arc::clone(&shared).relay(client, server));
            }
        });
        address
    }

    /// Nothing arrives for this time, and nothing is lost.
    pub fn pause(&self, time: Duration) {
        *self.wire.paused_until.lock().unwrap() = Instant::now() + time;
    }

    /// How many bytes have been sent to the server.
    pub fn uploaded_bytes(&self) -> usize {
        self.wire.to_server.lock().unwrap().bytes
    }

    /// How many connections have been opened.
    pub fn connections(&self) -> usize {
        *self.wire.connections.lock().unwrap()
    }
}

impl Wire {
    async fn relay(self: Arc<Self>, mut client: TcpStream, server: SocketAddr) -> io::Result<()> {
        self.wait_until(Instant::now() + self.round_trip).await;
        let mut server = TcpStream::connect(server).await?;
        server.set_nodelay(true)?;
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let ended = tokio::try_join!(
            self.carry(from_client, to_server, &self.to_server),
            self.carry(from_server, to_client, &self.to_client),
        );
        if ended.is_err() {
            // A reset reaches the other side as a reset.
            sleep(self.round_trip / 2).await;
            client.set_zero_linger()?;
            server.set_zero_linger()?;
        }
        Ok(())
    }

    /// Reads without a limit, because the system's flow control runs on the real clock.
    async fn carry(
        &self,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
        direction: &Mutex<Direction>,
    ) -> io::Result<()> {
        let (buffer, mut buffered) = unbounded_channel::<Vec<u8>>();
        let (wire, mut in_transit) = unbounded_channel();
        let read = async move {
            let mut part = vec![0; PART_BYTES];
            while let length @ 1.. = from.read(&mut part).await? {
                drop(buffer.send(part[..length].to_vec()));
            }
            Ok(())
        };
        let send = async move {
            while let Some(part) = buffered.recv().await {
                let sent = self.occupy(direction, part.len());
                drop(wire.send((sent + self.round_trip / 2, part)));
                self.wait_until(sent - SEND_AHEAD).await;
            }
            Ok(())
        };
        let deliver = async move {
            while let Some((due, part)) = in_transit.recv().await {
                self.wait_until(due).await;
                to.write_all(&part).await?;
            }
            self.wait_until(Instant::now()).await;
            to.shutdown().await
        };
        tokio::try_join!(read, send, deliver).map(drop)
    }

    /// Returns when so many more bytes will have been sent.
    fn occupy(&self, direction: &Mutex<Direction>, bytes: usize) -> Instant {
        let mut direction = direction.lock().unwrap();
        let now = Instant::now();
        let start = direction.busy_until.unwrap_or(now).max(now);
        let end = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second);
        direction.busy_until = Some(end);
        direction.bytes += bytes;
        end
    }

    /// Also waits for the end of a pause.
    async fn wait_until(&self, due: Instant) {
        loop {
            let due = due.max(*self.paused_until.lock().unwrap());
            if due <= Instant::now() {
                return;
            }
            sleep_until(due).await;
        }
    }
}
