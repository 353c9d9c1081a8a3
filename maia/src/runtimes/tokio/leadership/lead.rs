//! A task that one member of the mesh runs: the leader.

use super::leader_tasks::{LeaderTasks, RunningTask};
use crate::runtimes::driver::Handle;
use crate::runtimes::tokio::{Mesh, SystemClock};
use crate::values::clock::Clock;
use crate::values::identity::Command;
use std::any::Any;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The pause after a panic of the task.
const RESTART_DELAY: Duration = Duration::from_millis(500);
/// After so many panics in a row, the cause may be on this machine. The node then leaves the task to other members for a while.
const MAX_PANICS: u32 = 3;
const HANDOVER_PAUSE: Duration = Duration::from_secs(30);
/// A panic after the task has run for so long begins a new row.
const HEALTHY_RUN: Duration = Duration::from_secs(60);

impl Mesh {
    /// Whether this member has a valid lease now, so that [`term`](Self::term) returns a number.
    ///
    /// This is still false when [`Event::LeaderChanged`](crate::Event::LeaderChanged) names this member, and no event reports the lease.
    /// To start work when this member leads, use [`lead`](Self::lead).
    pub fn is_leader(&self) -> bool {
        self.term().is_some()
    }

    /// The term of this member's [`Lease`](crate::election::Lease), if it has one that is valid now. Use it in a gauge, or in a handler
    /// that only the leader may run.
    ///
    /// With [`Config::expected_nodes`](crate::Config::expected_nodes), no two members get a term at the same moment, under the assumptions
    /// of [`lead`](Self::lead). Without that setting, each side of a partition has a leader. The lease can end right after the call, so
    /// pass the term to your store.
    ///
    /// The task of `lead` gets the same number, and is polled only while this returns it. But the lease begins first: a blocking step of
    /// the last leader may still run, for which the new task waits up to 15 s. A member also has a lease if its task has returned, or if
    /// no member calls `lead`.
    /// ```
    /// fn report(mesh: &maia::Mesh) -> String {
    ///     match mesh.term() {
    ///         Some(term) => format!("leader in term {term}"),
    ///         None => "follower".to_owned(),
    ///     }
    /// }
    /// ```
    pub fn term(&self) -> Option<u64> {
        // The last view of a node that has stopped still has its lease.
        valid_term(&self.0.node, self.0.clock).filter(|_| !self.0.node.has_ended())
    }

    /// Runs a task on one member of the mesh: on this one for as long as it has the leader's [`Lease`](crate::election::Lease). Then the
    /// task is dropped, and another member starts it. Spawn this future on each member that can run the task; it ends when this one has
    /// left or stopped. While some members have such a future, no other member is elected. A mesh has one leader, so members that call
    /// this more than once must all do so for the same tasks.
    ///
    /// The future also ends, and drops the task, when the runtime that runs [`serve`](Self::serve) or [`serve_with`](Self::serve_with) has
    /// shut down, because no member can call this one any more. To go on in another runtime, call one of those methods there first.
    ///
    /// `job` gets the number of its term, with which a store can reject what an earlier leader still sends:
    /// `UPDATE … SET term = $1 WHERE term <= $1`. A task that returns is done for this term:
    /// its member stays the leader, and reports [`Event::LeaderTaskReturned`](crate::Event::LeaderTaskReturned).
    /// So let the task loop until an error is over.
    ///
    /// A task that panics starts again after 0.5 s, and [`Event::LeaderTaskPanicked`](crate::Event::LeaderTaskPanicked) reports it. From the
    /// third panic in a row on, this member pauses for 30 s, and another one takes the task over.
    /// ```
    /// use std::time::Duration;
    /// use tokio::time::sleep;
    ///
    /// async fn clean_up(mesh: &maia::tokio::Mesh) {
    ///     tokio::spawn(mesh.lead(|term| async move {
    ///         loop {
    ///             println!("leader {term} cleans up");
    ///             sleep(Duration::from_secs(3_600)).await;
    ///         }
    ///     }));
    /// }
    /// ```
    ///
    /// The next leader begins after these times. [`MeshBuilder::lease_duration`](crate::tokio::MeshBuilder::lease_duration) sets the lease, which
    /// defaults to 15 s.
    ///
    /// | what happens to the leader | with `expected_nodes` | without it | two at once without it |
    /// | --- | --- | --- | --- |
    /// | it leaves, or a member with a greater id takes over | a few round trips; a tenth of the lease if a member is silent | a few round trips; three gossip rounds if a member is silent | only if gossip is delayed |
    /// | it dies | the lease, and a tenth more | [`Config::dead_timeout`](crate::Config::dead_timeout) or what the failure detector says, and two rounds | no |
    /// | the network is cut | the same; a side without a majority has no leader | the same | yes, until the network is whole again |
    /// | its process is frozen or suspended | the same; when it goes on, its task is dropped before it runs | the same | no, unless it is also cut off |
    ///
    /// A task is dropped at an `await`. If the leader leaves, drains or is replaced while it is healthy,
    /// the next one waits up to 15 s for that, so a step that blocks its thread can finish first. Run such a step with
    /// `block_in_place` on a multi-threaded runtime, and directly on another one. Work that the task spawns, also with
    /// `spawn_blocking`, outlives the term.
    ///
    /// # What is guaranteed
    ///
    /// **This is not a lock.** Bully election over gossip is no consensus protocol, and members store nothing on disk. If two runs at
    /// once would corrupt data, take a lock in etcd or in your database.
    ///
    /// With [`Config::expected_nodes`](crate::Config::expected_nodes), no two members have a lease at the same moment, whatever the network
    /// does and whatever timeouts they have. The leader needs the votes of a majority, and a new member votes only when
    /// `expected_nodes` members have answered the leader, or 16 s after its start. The guarantee assumes:
    ///
    /// - **`expected_nodes`** is the same on all members, and no more members than that run at one time. Count the additional ones of a
    ///   deployment, also if they have the id of another process. Nodes of Astromesh 0.40 count towards the majority, but promise nothing.
    /// - **Clocks** run at the same speed, within 5 %. They need not show the same time. After a suspension, the monotonic clock or the
    ///   time of day shows how long it was. A virtual machine that is restored with both clocks unchanged breaks this.
    /// - **Pauses** do not fall between the check and the action. The lease is checked each time before the task is polled. A task that
    ///   blocks its thread goes on, and what it has sent can arrive late. Only the term protects from that.
    /// - **No messages are forged.** A key ensures that.
    ///
    /// A term is greater than each term that the members which answer the new leader have seen, however wrong a clock is. It is also at
    /// least the time of day in milliseconds. After a **restart of all members** nobody knows the last term, and terms rise only if no
    /// clock of an earlier leader was ahead.
    pub fn lead<J, F>(&self, mut job: J) -> impl Future<Output = ()> + use<J, F>
    where
        J: FnMut(u64) -> F,
        F: Future<Output = ()>,
    {
        let mut leadership = Leadership {
            node: self.0.node.clone(),
            clock: self.0.clock,
            views: self.0.views.clone(),
            tasks: self.0.leader_tasks.clone(),
        };
        let lead = async move {
            let mut offer = Offer::new(&leadership.node);
            let mut panics = 0;
            while let Some((term, running)) = leadership.gained().await {
                let started = Instant::now();
                let task = panic_of(async {
                    // Declared first, so that it is dropped after the task.
                    let _running = running;
                    job(term).await;
                    leadership.node.tell(Command::LeaderTaskReturned { term });
                    pending::<()>().await;
                });
                let message = tokio::select! {
                    // Polled first, each time: a process that was suspended does not go on with the task.
                    biased;
                    () = leadership.lost(term) => None,
                    () = leadership.tasks.leaving() => None,
                    message = task => Some(message),
                };
                if started.elapsed() >= HEALTHY_RUN {
                    panics = 0;
                }
                let Some(message) = message else { continue };
                panics = MAX_PANICS.min(panics + 1);
                if panics < MAX_PANICS {
                    leadership.pause_after_panic(message, RESTART_DELAY).await;
                } else {
                    drop(offer);
                    leadership.pause_after_panic(message, HANDOVER_PAUSE).await;
                    offer = Offer::new(&leadership.node);
                }
            }
            drop(offer);
        };
        let server_runtimes = self.0.server_runtimes.clone();
        async move {
            tokio::select! {
                biased;
                () = server_runtimes.all_shut_down() => {}
                () = lead => {}
            }
        }
    }
}

/// The term of the node's lease, if that is valid now.
fn valid_term(node: &Handle, clock: SystemClock) -> Option<u64> {
    let lease = node.view().lease()?;
    let is_valid = lease.is_valid_at(clock.now(), clock.wall());
    is_valid.then(|| lease.term())
}

/// Makes the node a member that can run the task, until this is dropped.
struct Offer(Handle);

impl Offer {
    fn new(node: &Handle) -> Self {
        node.tell(Command::AddLeaderTask);
        Self(node.clone())
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        self.0.tell(Command::RemoveLeaderTask);
    }
}

/// Runs `task`, which never ends, and returns the message of its panic.
async fn panic_of(task: impl Future<Output = ()>) -> String {
    let mut task = pin!(task);
    poll_fn(|context| {
        // The task is not polled again after a panic.
        match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))) {
            Ok(_) => Poll::Pending,
            Err(payload) => Poll::Ready(message_of(&*payload)),
        }
    })
    .await
}

fn message_of(payload: &(dyn Any + Send)) -> String {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let text = formatted.or_else(|| payload.downcast_ref::<&str>().copied());
    text.unwrap_or("a value that is no text").to_owned()
}

/// Follows the lease of a node.
struct Leadership {
    node: Handle,
    clock: SystemClock,
    views: watch::Receiver<()>,
    tasks: LeaderTasks,
}

impl Leadership {
    fn term(&self) -> Option<u64> {
        valid_term(&self.node, self.clock)
    }

    /// Waits until the node may start the task, and returns its term; `None` if the node has left or
    /// stopped.
    async fn gained(&mut self) -> Option<(u64, RunningTask)> {
        while !self.node.view().left && !self.node.has_ended() {
            if let Some(term) = self.term() {
                self.tasks.wait_for_predecessor(&mut self.views).await;
                if self.term() != Some(term) {
                    continue;
                }
                if let Some(running) = self.tasks.begin() {
                    return Some((term, running));
                }
            }
            self.views.changed().await.ok()?;
        }
        None
    }

    /// Reports a panic, and waits for `pause`, or until the node has left or stopped.
    async fn pause_after_panic(&mut self, message: String, pause: Duration) {
        self.node
            .tell(Command::LeaderTaskPanicked { message, pause });
        let ended = async { while !self.node.view().left && self.views.changed().await.is_ok() {} };
        timeout(pause, ended).await.unwrap_or_default();
    }

    /// Waits until `term` is over. Whoever polls this learns it at once, also after a suspension.
    async fn lost(&self, term: u64) {
        let mut views = self.views.clone();
        let mut stopped = pin!(async { while views.changed().await.is_ok() {} });
        poll_fn(|context| {
            if stopped.as_mut().poll(context).is_ready() || self.term() != Some(term) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}
