//! A task that one member of the mesh runs: the leader.

use super::{Mesh, SystemClock};
use crate::driver::{Clock, Handle};
use crate::election::term;
use crate::identity::{Command, Metadata};
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;
use tokio::sync::watch;

impl Mesh {
    /// Runs a task on one member of the mesh: on this one for as long as it has the leader's [`Lease`](crate::election::Lease). Then the
    /// task is dropped, and another member starts it. Spawn this future on each member; it ends when this one has left or stopped.
    ///
    /// `job` gets the number of its term, with which a store can reject what an earlier leader still sends:
    /// `UPDATE … SET term = $1 WHERE term <= $1`. A task that ends is done for this term.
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
    /// | what happens to the leader | when the next one begins | two at once, with `expected_nodes` | without it |
    /// | --- | --- | --- | --- |
    /// | it leaves, or a member with a greater id takes over | within three gossip rounds | no | only if gossip is delayed |
    /// | it dies | after [`Config::dead_timeout`](crate::Config::dead_timeout), and two rounds | no | no |
    /// | the network is cut | the same | no; a side without a majority has none | yes, until the network is whole again |
    /// | its process is frozen or suspended | the same | no; when it goes on, its task is dropped before it runs | the same, unless it is also cut off |
    ///
    /// # What is guaranteed
    ///
    /// **This is not a lock.** Bully election over gossip is no consensus protocol, and members store nothing on disk. If two runs at
    /// once would corrupt data, take a lock in etcd or in your database.
    ///
    /// With [`Config::expected_nodes`](crate::Config::expected_nodes), no two members have a lease at the same moment, whatever the network
    /// does and whatever timeouts they have. The leader needs the votes of a majority, and a member votes only 16 s after its start.
    /// The guarantee assumes:
    ///
    /// - **`expected_nodes`** is the same on all members, and no more members than that run at one time. Count the additional ones of a
    ///   deployment. Members of earlier releases count towards the majority, but promise nothing.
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
            record_bytes: self.0.config.limits.record_bytes,
        };
        async move {
            while let Some(term) = leadership.gained().await {
                let job = async {
                    job(term).await;
                    pending::<()>().await;
                };
                tokio::select! {
                    // Polled first, each time: a process that was suspended does not go on with the task.
                    biased;
                    () = leadership.lost(term) => {}
                    () = job => {}
                }
            }
        }
    }
}

/// Follows the lease of a node.
struct Leadership {
    node: Handle,
    clock: SystemClock,
    views: watch::Receiver<()>,
    record_bytes: usize,
}

impl Leadership {
    /// The term of the lease, if it is valid now.
    fn term(&self) -> Option<u64> {
        let lease = self.node.view().lease()?;
        let is_valid = lease.is_valid_at(self.clock.now(), self.clock.wall());
        is_valid.then(|| lease.term())
    }

    /// Waits until the node has a lease, and returns its term; `None` if the node has left or stopped.
    async fn gained(&mut self) -> Option<u64> {
        while !self.node.view().left && !self.node.has_ended() {
            if let Some(term) = self.term() {
                self.publish(term);
                return Some(term);
            }
            self.views.changed().await.ok()?;
        }
        None
    }

    /// Members of releases that do not vote read the term in the metadata. If that is full, they rely on their clocks.
    fn publish(&self, term: u64) {
        let pair = Metadata::new([(term::METADATA, &*term.to_string())]);
        let pair = pair.expect("digits are valid");
        let view = self.node.view();
        if view
            .me()
            .is_some_and(|me| me.record.check_room(&pair, self.record_bytes).is_ok())
        {
            self.node.tell(Command::UpdateMetadata(pair));
        }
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
