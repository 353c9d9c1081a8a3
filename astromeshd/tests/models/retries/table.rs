//! Each way in which five servers or their nodes can fail, for each kind of request.
//!
//! A cell has the number of servers that got the request, and the client's status. `final` stands for `x-should-retry: false`.

use super::{ABORTED, ENGINE_DIED, Fleet, LAYOUTS, Layout, UNFINISHED, WHOLE, runs};
use crate::support::{CHAT, eventually, open};
use astromeshd::Daemon;
use futures_util::future::join_all;
use http_body_util::BodyExt;
use lab::servers::raw::{Step, answer, answer_with, end, part, stream};
use std::mem::take;

const STREAM: &str =
    r#"{"model":"m","stream":true,"messages":[{"role":"user","content":"hello"}]}"#;
const ACTING: &str =
    r#"{"model":"m","tools":[{"type":"mcp"}],"messages":[{"role":"user","content":"hello"}]}"#;
const COLUMNS: [&str; 3] = [WHOLE, STREAM, ACTING];

/// The status that the client sees, and the body.
async fn seen(gateway: &Daemon, request: &str) -> (String, String) {
    let (head, mut body) = open(gateway, CHAT, request).await.into_parts();
    let mut text = String::new();
    while let Some(Ok(frame)) = body.frame().await {
        text += &String::from_utf8_lossy(&frame.into_data().unwrap_or_default());
    }
    let mut status = head.status.as_u16().to_string();
    if head
        .headers
        .get("x-should-retry")
        .is_some_and(|it| it == "false")
    {
        status += " final";
    }
    (status, text)
}

/// Checks a row. `scripts` are for a whole answer and for a stream, and `reasons` are words that their clients must get.
async fn check(scripts: [Vec<Step>; 2], reasons: [&str; 2], expected: [&str; 3]) {
    for layout in LAYOUTS {
        let (mut cells, mut unexplained) = (Vec::new(), Vec::new());
        for request in COLUMNS {
            let form = usize::from(request == STREAM);
            let fleet = Fleet::start(layout, 5).await;
            fleet.respond_with(&scripts[form]);
            let (status, body) = seen(&fleet.gateway, request).await;
            cells.push(format!("{}: {status}", fleet.reached()));
            if !body.contains(reasons[form]) {
                unexplained.push(body);
            }
            fleet.stop().await;
        }
        assert_eq!(cells, expected, "{layout:?}");
        assert_eq!(unexplained, [""; 0], "{layout:?}");
    }
}

/// A failure that looks the same for both forms of answers.
fn before_answer(step: Step) -> [Vec<Step>; 2] {
    [vec![step.clone()], vec![step]]
}

/// A failure in a body with the status 200.
fn in_answer(json: &str) -> [Vec<Step>; 2] {
    let event = format!("data: {json}\n\n").replace(r#"[{"message""#, r#"[{"delta""#);
    [vec![answer(200, json)], vec![stream(), part(&event), end()]]
}

fn error(status: u16, message: &str) -> [Vec<Step>; 2] {
    before_answer(answer(
        status,
        &format!(r#"{{"error":{{"message":"{message}"}}}}"#),
    ))
}

macro_rules! rows {
    ($($(#[$attribute:meta])* $name:ident: $scripts:expr, $reasons:expr => $cells:expr;)*) => {$(
        #[tokio::test(start_paused = true)]
        $(#[$attribute])*
        async fn $name() {
            check($scripts, $reasons, $cells).await;
        }
    )*};
}

rows! {
    // The server has taken the request, and still passes its health check.
    a_500: error(500, "the engine has died"), ["has died"; 2]
        => ["4: 500", "4: 500", "1: 502 final"];
    #[ignore = "slow"]
    a_502_of_a_proxy: before_answer(answer(502, "bad gateway")), ["bad gateway"; 2]
        => ["4: 503", "4: 503", "1: 502 final"];
    #[ignore = "slow"]
    a_503_of_a_proxy: before_answer(answer(503, "connection termination")), ["termination"; 2]
        => ["4: 503", "4: 503", "1: 502 final"];
    #[ignore = "slow"]
    a_closed_connection: before_answer(Step::Cut), ["did not answer"; 2]
        => ["2: 502 final", "2: 502 final", "1: 502 final"];
    #[ignore = "slow"]
    an_error_with_the_status_200: in_answer(ENGINE_DIED), ["has died"; 2]
        => ["4: 500", "2: 200", "1: 502 final"];
    #[ignore = "slow"]
    an_aborted_answer: in_answer(ABORTED), ["MALFORMED_FUNCTION_CALL", "error"]
        => ["2: 502 final", "2: 200", "1: 502 final"];
    #[ignore = "slow"]
    an_unfinished_answer: in_answer(UNFINISHED), ["half", "error"]
        => ["2: 200 final", "2: 200", "1: 200"];
    #[ignore = "slow"]
    a_timeout: error(504, "timed out"), ["timed out"; 2]
        => ["1: 504 final"; 3];

    // It has run nothing. A refusal of a request with tools may mean that only this server lacks that ability.
    #[ignore = "slow"]
    an_invalid_request: error(400, "bad role"), ["bad role"; 2]
        => ["1: 400"; 3];
    #[ignore = "slow"]
    a_refused_ability: error(400, "does not support tools"), ["support tools"; 2]
        => ["1: 400", "1: 400", "5: 400"];
    #[ignore = "slow"]
    a_refused_size: error(400, "maximum context length is 8"), ["context length"; 2]
        => ["5: 400"; 3];
    #[ignore = "slow"]
    a_refused_key: error(401, "wrong key"), ["wants a key"; 2]
        => ["5: 503"; 3];
    #[ignore = "slow"]
    a_429: error(429, "slow down"), ["slow down"; 2]
        => ["5: 429"; 3];
    #[ignore = "slow"]
    a_529: error(529, "Overloaded"), ["Overloaded"; 2]
        => ["5: 503"; 3];
    #[ignore = "slow"]
    a_503_with_json: error(503, "Loading model"), ["Loading model"; 2]
        => ["5: 503"; 3];
    #[ignore = "slow"]
    a_503_with_retry_after: before_answer(answer_with(503, "retry-after: 30\r\n", "later")), ["later"; 2]
        => ["5: 503"; 3];
    #[ignore = "slow"]
    a_503_of_a_full_proxy: before_answer(answer(503, "Service Unavailable")), ["Service Unavailable"; 2]
        => ["5: 503", "5: 503", "1: 502 final"];
    #[ignore = "slow"]
    a_model_that_cannot_be_loaded: error(500, "model requires more system memory"), ["system memory"; 2]
        => ["5: 500", "5: 500", "1: 502 final"];
    #[ignore = "slow"]
    a_model_that_lm_studio_cannot_load: error(400, "Failed to load model m"), ["Failed to load"; 2]
        => ["5: 400"; 3];
    #[ignore = "slow"]
    a_refusal_that_quotes_such_words: error(400, "bad input: failed to load model"), ["bad input"; 2]
        => ["1: 400"; 3];
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_death_of_the_node() {
    let mut cells = Vec::new();
    for request in COLUMNS {
        let mut fleet = Fleet::start(Layout::Mesh, 5).await;
        fleet.respond_with(&[Step::Hang]);
        let nodes = take(&mut fleet.nodes).into_iter().zip(&fleet.servers);
        let deaths = join_all(nodes.map(async |(node, server)| {
            eventually("the server has the request", || runs(server) > 0).await;
            node.kill().await;
        }));
        let status = tokio::select! {
            (status, _) = seen(&fleet.gateway, request) => status,
            _ = deaths => "all nodes are dead".to_owned(),
        };
        cells.push(format!("{}: {status}", fleet.reached()));
    }
    assert_eq!(cells, ["2: 502 final", "2: 502 final", "1: 502 final"]);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_were_already_gone() {
    let mut fleet = Fleet::start(Layout::Mesh, 5).await;
    // The gateway then has an open connection to each node.
    join_all((0..10).map(|_| fleet.ask(WHOLE))).await;
    join_all(fleet.nodes.drain(1..).map(Daemon::kill)).await;
    for answer in join_all((0..4).map(|_| fleet.ask(WHOLE))).await {
        assert_eq!(answer.status, 200, "{}", answer.detail());
    }
}
