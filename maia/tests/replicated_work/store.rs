//! The event loop of a store passes the panics of its tasks on.

use maia::UnixTime;
use maia::jobs::{Attempts, End, Input, KeeperId, ListId, Message, ResultId, RunId, Terms};
use maia::store::{Backend, Conditions, Store};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const ME: KeeperId = KeeperId(1);

/// A backend with a bug in one method.
#[derive(Clone, Copy, PartialEq)]
enum PanicsIn {
    Run,
    Send,
    Report,
}

impl Backend for PanicsIn {
    type Result = ();

    fn conditions(&self) -> Conditions {
        let mut conditions = Conditions {
            places: 1,
            ..Conditions::default()
        };
        if *self == Self::Send {
            conditions.members.insert(KeeperId(2));
        }
        conditions
    }

    fn wall(&self) -> UnixTime {
        UnixTime::from_unix_millis(0)
    }

    fn report(&self, _: &str, _: &io::Error) {
        assert!(*self != Self::Report, "a bug");
    }

    async fn run(self: Arc<Self>, _: ListId, _: u32) -> io::Result<()> {
        assert!(*self != Self::Run, "a bug");
        Ok(())
    }

    async fn fail(self: Arc<Self>, _: ListId, _: u32, _: usize) -> io::Result<()> {
        Ok(())
    }

    async fn copy_list(self: Arc<Self>, _: ListId, _: Terms, _: KeeperId) -> io::Result<()> {
        Ok(())
    }

    async fn fetch_results(self: Arc<Self>, _: ListId, _: Vec<u32>, _: KeeperId) -> Vec<()> {
        Vec::new()
    }

    async fn send(self: Arc<Self>, _: KeeperId, _: Message) {
        assert!(*self != Self::Send, "a bug");
    }

    fn write_results(&self, _: ListId, _: &[()]) -> io::Result<Vec<(u32, ResultId)>> {
        Err(io::ErrorKind::StorageFull.into())
    }

    fn write_attempts(&self, _: ListId, _: &Attempts) -> io::Result<()> {
        Ok(())
    }

    fn end(&self, _: ListId, _: &Terms, _: End) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: ListId) -> io::Result<()> {
        Ok(())
    }
}

async fn assert_panics(backend: PanicsIn) {
    let (store, outputs) = Store::new(ME, RunId(1), backend.wall());
    store.observe(&backend.conditions());
    let terms = Terms {
        lines: 1,
        ends: UnixTime::from_unix_millis(3_600_000),
        keepers: vec![ME],
    };
    store.tell(Input::List(ListId(1), terms));
    let event_loop = tokio::spawn(outputs.process(store, Arc::new(backend)));
    let ended = timeout(Duration::from_secs(60), event_loop).await;
    let panic = ended.expect("it ends").expect_err("it panics").into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"a bug"));
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_a_request_ends_the_event_loop() {
    assert_panics(PanicsIn::Run).await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_while_a_message_is_sent_ends_the_event_loop() {
    assert_panics(PanicsIn::Send).await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_while_results_are_written_ends_the_event_loop() {
    assert_panics(PanicsIn::Report).await;
}
