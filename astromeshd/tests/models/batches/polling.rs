//! How often a client asks for the state of a batch while it waits.

use astromesh_client::batch::{self, Batch};
use astromesh_client::client::{Credentials, DaemonClient};
use astromesh_client::daemon_url::DaemonUrl;
use lab::servers::scripted::{MockServer, reply_json};
use lab::{Link, PATIENCE};
use serde_json::json;
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test(start_paused = true)]
async fn a_client_asks_often_at_first_and_later_once_a_second_on_one_connection() {
    let state = json!({
        "id": "batch_1", "status": "in_progress", "created_at": 1,
        "request_counts": {"total": 2, "completed": 0, "failed": 0},
    });
    let running: Batch = serde_json::from_value(state.clone()).unwrap();
    let node = MockServer::new(move |_, _| reply_json(200, &state)).await;
    let link = Link::new(Duration::ZERO, 1_000);
    let url = DaemonUrl::parse(&link.relay_to(node.address).to_string()).unwrap();
    let daemon = DaemonClient::new(url, PATIENCE, Credentials::default());
    let mut waiting = Box::pin(batch::wait(&daemon, running, |_| ()));
    let mut polls_in = async |millis| {
        let before = node.requests().len();
        let waited = timeout(Duration::from_millis(millis), &mut waiting).await;
        assert!(waited.is_err(), "{waited:?}");
        node.requests().len() - before
    };
    let polls = [
        polls_in(100).await,
        polls_in(9_900).await,
        polls_in(20_000).await,
    ];
    assert!(matches!(polls, [4..=10, 10..=30, 19..=21]), "{polls:?}");
    assert_eq!(link.connections(), 1);
}
