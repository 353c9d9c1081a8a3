//! The network link of a machine, with a round trip, a bandwidth, pauses, and connections that die silently. It is a relay, so it works
//! on the paused clock.

use crate::listen;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The connections of a link take turns with parts of this size.
const PART_BYTES: usize = 4 * 1_024;

/// A connection may send so far ahead of the wire, because a timer has no finer steps.
const SEND_AHEAD: Duration = Duration::from_millis(2);

/// Linux gives up a connection that has not opened after this time. Without a limit, a long pause would collect thousands of sockets,
/// which all tests of the process share.
const OPEN_TIMEOUT: Duration = Duration::from_secs(127);

/// Relays the connections to the servers of one machine. Dropping it closes them.
#[derive(Debug)]
pub struct Link {
    wire: Arc<Wire>,
    /// For each address, from the oldest one on.
    relays: Mutex<Vec<JoinSet<()>>>,
}

#[derive(Debug)]
struct Wire {
    round_trip: Duration,
    bytes_per_second: f64,
    paused_until: Mutex<Instant>,
    /// All connections that have been opened.
    flows: Mutex<Vec<Weak<Flow>>>,
    /// How often the machine has changed its address.
    moves: AtomicUsize,
    to_server: Mutex<Direction>,
    to_client: Mutex<Direction>,
}

/// One connection, as a firewall sees it.
#[derive(Debug)]
struct Flow {
    /// The [moves](Wire::moves) before its address.
    address: usize,
    state: Mutex<FlowState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FlowState {
    /// The client has sent the last bytes.
    Requested,
    /// The server has, at this time.
    Answered(Instant),
    Forgotten,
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
            flows: Mutex::default(),
            moves: AtomicUsize::new(0),
            to_server: Mutex::default(),
            to_client: Mutex::default(),
        });
        Self {
            wire,
            relays: Mutex::new(vec![JoinSet::new()]),
        }
    }

    /// Returns the address at which other machines reach `server`.
    pub fn relay_to(&self, server: SocketAddr) -> SocketAddr {
        let listener = listen();
        let address = listener.local_addr().unwrap();
        let shared = Arc::clone(&self.wire);
        let moves = shared.moves.load(Ordering::Relaxed);
        self.relays.lock().unwrap()[moves].spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                let flow = Arc::new(Flow {
                    address: moves,
                    state: Mutex::new(FlowState::Requested),
                });
                shared.flows.lock().unwrap().push(Arc::downgrade(&flow));
                connections.spawn(Arc::clone(&shared).relay(flow, client, server));
            }
        });
        address
    }

    /// A firewall forgets the connections that have been idle for this time. Nothing passes them any more, and neither side is told.
    pub fn forget_idle_connections(&self, idle: Duration) {
        // A response that a pause holds up is still on its way.
        let paused_until = *self.wire.paused_until.lock().unwrap();
        for flow in self.wire.flows.lock().unwrap().iter() {
            let Some(flow) = flow.upgrade() else {
                continue;
            };
            let mut state = flow.state.lock().unwrap();
            if matches!(*state, FlowState::Answered(at) if at.max(paused_until).elapsed() >= idle) {
                *state = FlowState::Forgotten;
            }
        }
    }

    /// The addresses so far and their connections fall silent. [`relay_to`](Self::relay_to) returns new ones.
    pub fn change_address(&self) {
        self.wire.moves.fetch_add(1, Ordering::Relaxed);
        self.relays.lock().unwrap().push(JoinSet::new());
    }

    /// Closes the connections to the addresses before the last change, as a client does that gives them up.
    pub fn close_old_connections(&self) {
        let mut relays = self.relays.lock().unwrap();
        for old in relays.iter_mut().rev().skip(1) {
            old.abort_all();
        }
    }

    /// Closes all connections and refuses new ones, as the system does when the servers are killed.
    pub fn close(&self) {
        for relays in self.relays.lock().unwrap().iter_mut() {
            relays.abort_all();
        }
    }

    /// Nothing arrives for this time. Open connections lose nothing, and new ones fail after about two minutes.
    pub fn pause(&self, time: Duration) {
        *self.wire.paused_until.lock().unwrap() = Instant::now() + time;
    }

    /// How many bytes have been sent to the server.
    pub fn uploaded_bytes(&self) -> usize {
        self.wire.to_server.lock().unwrap().bytes
    }

    /// How many connections have been opened.
    pub fn connections(&self) -> usize {
        self.wire.flows.lock().unwrap().len()
    }
}

impl Flow {
    fn enter(&self, next: FlowState) {
        let mut state = self.state.lock().unwrap();
        if *state != FlowState::Forgotten {
            *state = next;
        }
    }
}

impl Wire {
    async fn relay(
        self: Arc<Self>,
        flow: Arc<Flow>,
        mut client: TcpStream,
        server: SocketAddr,
    ) -> io::Result<()> {
        let opened = self.wait_until(Instant::now() + self.round_trip);
        timeout(OPEN_TIMEOUT, opened).await?;
        self.pass(&flow).await;
        let mut server = TcpStream::connect(server).await?;
        server.set_nodelay(true)?;
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let ended = tokio::try_join!(
            self.carry(&flow, from_client, to_server, &self.to_server, || {
                FlowState::Requested
            }),
            self.carry(&flow, from_server, to_client, &self.to_client, || {
                FlowState::Answered(Instant::now())
            }),
        );
        if ended.is_err() {
            // A reset reaches the other side as a reset.
            sleep(self.round_trip / 2).await;
            self.pass(&flow).await;
            client.set_zero_linger()?;
            server.set_zero_linger()?;
        }
        Ok(())
    }

    /// Reads without a limit, because the system's flow control runs on the real clock. `state` is that of the flow after a read.
    async fn carry(
        &self,
        flow: &Flow,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
        direction: &Mutex<Direction>,
        state: impl Fn() -> FlowState,
    ) -> io::Result<()> {
        let (buffer, mut buffered) = unbounded_channel::<Vec<u8>>();
        let (wire, mut in_transit) = unbounded_channel();
        let read = async move {
            let mut part = vec![0; PART_BYTES];
            while let length @ 1.. = from.read(&mut part).await? {
                flow.enter(state());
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
                self.pass(flow).await;
                to.write_all(&part).await?;
            }
            self.wait_until(Instant::now()).await;
            self.pass(flow).await;
            to.shutdown().await
        };
        tokio::try_join!(read, send, deliver).map(drop)
    }

    /// Never returns if the connection has died.
    async fn pass(&self, flow: &Flow) {
        let is_forgotten = *flow.state.lock().unwrap() == FlowState::Forgotten;
        if is_forgotten || flow.address != self.moves.load(Ordering::Relaxed) {
            pending::<()>().await;
        }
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
