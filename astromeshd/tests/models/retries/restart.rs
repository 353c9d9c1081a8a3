//! What clients get while the only node of a model starts again.

use super::{GOOD, WHOLE};
use crate::support::{CHAT, TestNode, eventually, kill_and_wait, post, settle};
use lab::servers::raw::{Mock, answer};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn clients_get_503_during_a_restart_and_404_once_the_model_is_deleted() {
    let server = Mock::with(&["m"]).await;
    server.respond_with(vec![answer(200, GOOD)]);
    let gateway = TestNode::new("gateway")
        .in_mesh()
        .services("inference: false")
        .start()
        .await;
    // Over a slow link, the new node has its port some time before the gateway knows that node.
    let link = lab::Link::new(Duration::from_millis(40), 1_000);
    let seed = link.relay_to(([127, 0, 0, 1], gateway.url().port()).into());
    let port = lab::free_port(&["127.0.0.1"]);
    let start = |model: &str| {
        let provider = format!(
            "{{name: p, base_url: 'http://{}/v1', models: [{model}]}}",
            server.address
        );
        TestNode::new("gpu")
            .seed_url(format!("http://{seed}"))
            .port(port)
            .provider(&provider)
            .start()
    };
    let status = async || post(&gateway, CHAT, WHOLE).await.status.as_u16();

    let (mut node, mut statuses) = (start("m").await, BTreeSet::new());
    for _ in 0..3 {
        settle(&[&gateway, &node]).await;
        kill_and_wait(node).await;
        node = start("m").await;
        for _ in 0..50 {
            statuses.insert(status().await);
            sleep(Duration::from_millis(10)).await;
        }
    }
    assert_eq!(statuses, BTreeSet::from([200, 503]));

    kill_and_wait(node).await;
    let _node = start("another").await;
    eventually("the model is unknown", async || status().await == 404).await;
}
