//! A node handles the events that arrive together at once. The end of a stream may arrive with them.

use super::{ask, beginning, in_order, json_of, provider, read, rest, text};
use crate::support::{QUICK, TestNode, settle};
use lab::servers::raw::{Mock, Step, end, part};
use serde_json::json;

/// These steps as one write.
fn at_once(steps: impl Iterator<Item = Step>) -> Step {
    let bytes = steps.flat_map(|step| match step {
        Step::Say(bytes) => bytes,
        _ => Vec::new(),
    });
    Step::Say(bytes.collect())
}

#[tokio::test(start_paused = true)]
async fn each_token_of_a_burst_before_a_failure_reaches_the_client_and_the_next_server() {
    let error = part("data: {\"error\":{\"code\":500,\"message\":\"out of memory\"}}\n\n");
    for failure in [Step::Cut, end(), error] {
        for (tokens, has_gateway) in [(1, true), (40, false), (40, true), (1_200, true)] {
            let words: Vec<_> = (0..tokens).map(|it| format!("\"{it}\"\n ")).collect();
            let burst = words.iter().map(|word| text("first", word));
            let mut steps = beginning(at_once(burst.chain([failure.clone()])));
            steps.push(Step::Cut);
            let servers = [Mock::with(&["m"]).await, Mock::with(&["m"]).await];
            for server in &servers {
                server.respond_with(steps.clone());
            }
            let providers = [provider("a", &servers[0]), provider("b", &servers[1])];
            let gateway = TestNode::new("gateway").mesh(QUICK).start().await;
            let worker = TestNode::new("worker").mesh(QUICK).seed(&gateway);
            let worker = worker.providers(&providers).start().await;
            settle(&[&gateway, &worker]).await;
            let node = if has_gateway { &gateway } else { &worker };
            let stream = ask(node, &json!({"stream_options": {"include_usage": true}})).await;
            let [first, second] = in_order(servers).await;
            second.respond_with(rest());
            first.go_on();
            let got = read(stream).await;
            let case = format!("{tokens} tokens, gateway: {has_gateway}, {failure:?}");
            let before = format!("One two {}", words.concat());
            assert_eq!(got.text, format!("{before}three"), "{case}");
            assert_eq!(got.usage["completion_tokens"], tokens + 3, "{case}");
            let asked = json_of(&second.only());
            assert_eq!(asked["messages"][1]["content"], before, "{case}");
        }
    }
}
