//! The attempt at a fallback provider, after two servers have failed a request.

use super::{ENGINE_DIED, GOOD, WHOLE, runs};
use crate::models::tls::authority;
use crate::program;
use crate::support::chats::CHAT;
use lab::servers::raw::{Mock, Step, answer};
use lab::{DaemonProcess, free_port, spec};

/// Asks a node that has so many failing local servers, and two paid services with this `reply`. Returns the client's status, and the runs
/// at both kinds of servers.
async fn ask(local_count: usize, reply: Step) -> (u16, usize, usize) {
    let (trusted, acceptor) = authority();
    let (local, paid) = (
        Mock::with(&["m"]).await,
        Mock::with_tls(&["m"], acceptor).await,
    );
    local.respond_with(vec![answer(500, ENGINE_DIED)]);
    paid.respond_with(vec![reply]);
    let mut urls = vec![format!("http://{}", local.address); local_count];
    urls.extend(vec![
        format!("https://localhost:{}", paid.address.port());
        2
    ]);
    let provider =
        |(number, url)| format!("{{name: s{number}, base_url: '{url}/{number}/v1', models: [m]}}");
    let providers: Vec<_> = urls.iter().enumerate().map(provider).collect();

    // Only a process can be told which certificates to trust.
    let mut command = program();
    command.env("SSL_CERT_FILE", trusted.path());
    let port = free_port(&["127.0.0.1"]);
    let spec = spec(
        "solo",
        &format!("host: 127.0.0.1, port: {port}"),
        "",
        "",
        &[],
    );
    let spec = format!(
        "{}\n  providers: [{}]\n",
        spec.trim_end(),
        providers.join(", ")
    );
    let node =
        DaemonProcess::start(command, "solo", &format!("http://127.0.0.1:{port}"), &spec).await;
    let answer = node.post(CHAT, WHOLE).await;
    if answer.status != 200 {
        assert_eq!(answer.headers["x-should-retry"], "false");
    }
    (answer.status.as_u16(), runs(&local), runs(&paid))
}

#[tokio::test]
async fn a_fallback_gets_one_attempt() {
    assert_eq!(ask(4, answer(200, GOOD)).await, (200, 2, 1));
    assert_eq!(ask(4, answer(502, "bad gateway")).await, (502, 2, 1));
    assert_eq!(ask(4, answer(429, "{}")).await, (500, 2, 1));
}

#[tokio::test]
async fn a_second_fallback_gets_none() {
    assert_eq!(ask(1, answer(502, "bad gateway")).await, (502, 1, 1));
}
