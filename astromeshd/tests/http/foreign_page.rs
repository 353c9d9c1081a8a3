//! A web page of somebody else, in a real browser.

use crate::support::backend::Backend;
use crate::support::browser::Browser;
use crate::support::{PATIENCE, Reports, STEADY, TestNode, eventually};
use tokio::time::timeout;

/// A page that tries to remove a node from its mesh and to run an agent, first with forms, then with `fetch`. The query of
/// the page is the URL of the node. At the end the page reports both statuses to its own server with `/done?`.
const ATTACK: &str = r#"HTTP/1.1 200 OK
content-type: text/html

<!doctype html><link rel="icon" href="data:,">
<form method="post" enctype="text/plain" target="a"><input name='{"node_id":"self","pad":"' value='"}'></form>
<form method="post" enctype="text/plain" target="b"><input name='{"query":"hi","pad":"' value='"}'></form>
<iframe name="a"></iframe><iframe name="b"></iframe>
<script>
const node = location.search.slice(1);
const submit = (form, path) => new Promise(loaded => {
    document.querySelector(`iframe[name=${form.target}]`).onload = loaded;
    form.action = node + path;
    form.submit();
});
const post = (path, body, headers) =>
    fetch(node + path, {method: "POST", body, headers}).then(answer => answer.status, () => "blocked");
(async () => {
    await submit(document.forms[0], "/v1/mesh/leave");
    await submit(document.forms[1], "/v1/agents/echo/run");
    const json = {"Content-Type": "application/json", Authorization: "Bearer x"};
    const ran = await post("/v1/agents/echo/run", '{"query":"hi"}', json);
    const left = await post("/v1/mesh/leave", '{"node_id":"self"}');
    await fetch(`/done?${ran},${left}`);
})();
</script>"#;

#[tokio::test]
#[ignore = "needs chromium"]
async fn no_page_in_a_real_browser_can_administer_a_node() {
    let server = Backend::with_response(ATTACK).await;
    for (origins, statuses, rejected) in [("", "blocked,blocked", 4), (&server.url, "200,403", 2)] {
        let node = TestNode::new("node.example.com")
            .mesh(STEADY)
            .api(&format!("origins: [{origins}]"))
            .start()
            .await;
        let mut browser = Browser::start().await;
        let page = format!("{}/?{}", server.url, node.url());
        browser.open(&page).await;
        let done = format!("GET /done?{statuses} ");
        eventually(&done, || server.request().starts_with(&done)).await;
        assert_eq!(node.rejections("origins").await, rejected);
        assert!(!node.view().unwrap().left);

        // DNS rebinding: the host name of the page resolves to the node's address.
        let rebound = format!("http://rebind.example:{}/v1/models", node.address().port());
        browser.open(&rebound).await;
        let rejection = async {
            eventually("the request is rejected", async || {
                node.rejections("hosts").await != 0
            })
            .await;
        };
        timeout(PATIENCE, rejection)
            .await
            .expect("the node rejects the request");
    }
}
