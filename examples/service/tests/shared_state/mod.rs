//! Tests that the text of one instance of the example `shared_state` reaches the others.

use super::{Instance, ask, send};
use hyper::StatusCode;
use lab::eventually;

async fn copies(instance: &Instance) -> String {
    ask(instance.address, "GET", "/copies").await.1
}

#[tokio::test]
async fn old_and_new_members_get_each_text_and_drop_it_with_its_owner() {
    let owner = Instance::start("shared_state", None).await;
    let mut others = Vec::new();
    for word in ["first ", "second "] {
        let text = word.repeat(20_000);
        let (status, _) = send(owner.address, "PUT", "/state", &text).await;
        assert_eq!(status, StatusCode::OK);
        others.push(Instance::start("shared_state", Some(owner.address)).await);
        for other in &others {
            eventually("it has the text", async || {
                copies(other).await.contains(&text)
            })
            .await;
        }
    }
    assert!(owner.stop().await.success());
    for other in &others {
        eventually("it has no copy", async || copies(other).await.is_empty()).await;
    }
}
