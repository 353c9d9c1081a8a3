//! Requests from browsers and proxies: allowed origins and host names, and headers that are not forwarded.

use crate::support::backend::{Backend, message};
use crate::support::{PATIENCE, QUICK, TestNode, wait_for_members};
use astromeshd::Daemon;
use maia::key::{Key, Keys, Scope};
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

const RUN: &str = "POST /v1/agents/echo/run";
const CHAT: &str = "POST /v1/chat/completions";
const LEAVE: &str = "POST /v1/mesh/leave";
const JOIN: &str = "POST /v1/mesh/join";
const FORGET: &str = "POST /v1/mesh/forget";
const STATUS: &str = "GET /v1/system/status";

/// A header that web pages cannot set.
const CLIENT_HEADER: &str = "Sec-Astromesh-Client: test";

/// Starts the only node of a mesh, with additional settings.
async fn node(spec: &str) -> Daemon {
    TestNode::new("node.example.com")
        .mesh(QUICK)
        .spec(spec)
        .start()
        .await
}

/// Sends a request with these headers, one per line. Returns the answer.
async fn ask(daemon: &Daemon, call: &str, fields: &str) -> String {
    let body = match call {
        _ if call.ends_with("/run") => r#"{"query": "hi"}"#,
        CHAT => r#"{"model": "echo", "messages": [{"role": "user", "content": "hi"}]}"#,
        LEAVE | JOIN => r#"{"node_id": "self"}"#,
        FORGET => r#"{"node_id": "nobody"}"#,
        _ => "",
    };
    let fields = fields.lines().map(|field| format!("{}\r\n", field.trim()));
    let fields = fields.collect::<String>();
    let length = body.len();
    let version = if fields.contains("Host:") {
        "1.1"
    } else {
        "1.0"
    };
    send_raw(
        daemon,
        &format!("{call} HTTP/{version}\r\n{fields}Content-Length: {length}\r\n\r\n{body}"),
    )
    .await
}

async fn send_raw(daemon: &Daemon, request: &str) -> String {
    let mut stream = lab::connect(daemon.address()).await;
    stream.write_all(request.as_bytes()).await.unwrap();
    let answer = timeout(PATIENCE, message(&mut stream)).await;
    answer.expect("in time").expect("an answer")
}

fn status(answer: &str) -> u16 {
    answer.split(' ').nth(1).unwrap().parse().unwrap()
}

/// The value of a header field.
fn field<'a>(answer: &'a str, name: &str) -> Option<&'a str> {
    let (head, _) = answer.split_once("\r\n\r\n").unwrap();
    let mut fields = head.lines().filter_map(|line| line.split_once(": "));
    fields
        .find(|(field, _)| field.eq_ignore_ascii_case(name))
        .map(|(_, value)| value)
}

#[tokio::test(start_paused = true)]
async fn a_web_page_of_another_origin_may_only_read() {
    let node = node("").await;
    let own = format!("Origin: http://{}", node.address());
    let cross_site = "Sec-Fetch-Site: cross-site\nOrigin: https://evil.example";
    for (fields, is_allowed) in [
        ("", true),
        ("Sec-Fetch-Site: same-origin", true),
        ("Sec-Fetch-Site: none", true),
        (&own, true),
        (&own.replace("http:", "https:"), true),
        (&format!("{cross_site}\n{CLIENT_HEADER}"), true),
        (cross_site, false),
        ("Sec-Fetch-Site: same-site", false),
        ("Origin: https://evil.example", false),
        ("Origin: http://127.0.0.1:1", false),
        ("Origin: http://127.0.0.1", false),
        ("Origin: null", false),
        ("Origin:", false),
    ] {
        let fields = format!("Host: {}\n{fields}", node.address());
        for call in [RUN, CHAT, STATUS, "GET /v1/mesh/state"] {
            let answer = ask(&node, call, &fields).await;
            let expected = if is_allowed || call.starts_with("GET") {
                200
            } else {
                403
            };
            assert_eq!(status(&answer), expected, "{call} {fields}: {answer}");
            assert_eq!(answer.contains("ASTROMESH_ORIGINS"), expected == 403);
        }
        if !is_allowed {
            for call in [
                LEAVE,
                JOIN,
                FORGET,
                "POST /v1/mesh/gossip",
                "OPTIONS /v1/mesh/leave",
            ] {
                let answer = ask(&node, call, &fields).await;
                assert_eq!(status(&answer), 403, "{call} {fields}: {answer}");
                assert!(answer.contains("spec.api.origins"), "{answer}");
            }
        }
    }
    assert!(!node.view().unwrap().left);
}

/// Headers that browsers send, one of them with each `POST`.
const BROWSER_HEADERS: [&str; 4] = [
    "Origin: null",
    "Origin: http://rebind.example",
    "Referer: http://rebind.example/",
    "Sec-Fetch-Site: same-origin",
];

#[tokio::test(start_paused = true)]
async fn browsers_need_a_private_or_configured_host_name() {
    let node = node("api: {hosts: [maia.example.com]}").await;
    for (host, is_allowed) in [
        ("127.0.0.1:8000", true),
        ("10.0.0.1", true),
        ("[::1]:8000", true),
        ("[::ffff:10.0.0.1]", true),
        ("localhost:8000", true),
        ("LOCALHOST.", true),
        ("gateway:8000", true),
        ("laptop.local:8000", true),
        ("maia.localhost", true),
        ("host.docker.internal:8000", true),
        ("maia.default.svc:8000", true),
        ("maia.default.svc.cluster.local:8000", true),
        ("maia.default.svc.cluster.local.:8000", true),
        ("gpu.lan:8000", true),
        ("nas.home.arpa", true),
        ("nas.home", true),
        ("ai.corp", true),
        ("ai.intranet", true),
        ("node.example.com:8000", true),
        ("Maia.Example.com.:8000", true),
        ("rebind.example:8000", false),
        ("rebind.example.:8000", false),
        ("127.0.0.1.rebind.example", false),
        ("127.0.0.1:8000.rebind.example", false),
        ("[::1].rebind.example", false),
        ("localhost.rebind.example", false),
        ("evil-maia.example.com", false),
        ("example.com", false),
        ("notlocal.alocal", false),
        ("home.arpa.example", false),
        ("box.fritz.box", false),
        ("gpu.tail1234.ts.net", false),
        ("nas.private", false),
        ("", true),
    ] {
        for call in [STATUS, "GET /v1/models", "GET /metrics", "GET /"] {
            let answer = ask(&node, call, &format!("Host: {host}")).await;
            let is_rejected = status(&answer) == 403;
            assert_eq!(is_rejected, !is_allowed, "{call} {host}: {answer}");
            if is_rejected {
                let (_, body) = answer.split_once("\r\n\r\n").unwrap();
                let body: Value = serde_json::from_str(body).unwrap();
                let message = body["error"]["message"].as_str().unwrap();
                assert!(message.contains("ASTROMESH_HOSTS"), "{answer}");
                assert_eq!(body["detail"], message);
            }
        }
        for header in BROWSER_HEADERS {
            let answer = ask(&node, RUN, &format!("Host: {host}\n{header}")).await;
            let is_rejected = answer.contains("ASTROMESH_HOSTS");
            assert_eq!(is_rejected, !is_allowed, "{header} {host}: {answer}");
        }
        for call in [RUN, CHAT, STATUS] {
            let answer = ask(&node, call, &format!("Host: {host}\n{CLIENT_HEADER}")).await;
            assert_ne!(status(&answer), 403, "{call} {host}: {answer}");
        }
        for path in ["/healthz", "/readyz", "/v1/health"] {
            let answer = ask(&node, &format!("GET {path}"), &format!("Host: {host}")).await;
            assert_ne!(status(&answer), 403, "{path} {host}: {answer}");
        }
    }
}

/// OpenAI's clients, and nodes of release 0.40, which do not send the header of later ones.
#[tokio::test(start_paused = true)]
async fn other_programs_than_browsers_may_use_any_host_name() {
    let node = node("").await;
    for call in [RUN, CHAT] {
        let answer = ask(&node, call, "Host: maia.example.com").await;
        assert_eq!(status(&answer), 200, "{call}: {answer}");
    }
    let answer = ask(&node, "POST /v1/mesh/gossip", "Host: maia.example.com").await;
    assert_eq!(status(&answer), 400, "only the body is wrong: {answer}");
}

#[tokio::test(start_paused = true)]
async fn a_request_with_conflicting_host_names_is_rejected() {
    let node = node("").await;
    for (request, expected) in [
        (
            "GET http://127.0.0.1:8000/v1/models HTTP/1.1\r\nHost: 127.0.0.1:8000\r\n\r\n",
            200,
        ),
        (
            "GET http://rebind.example/v1/models HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n",
            403,
        ),
        (
            "GET http://127.0.0.1/v1/models HTTP/1.1\r\nHost: rebind.example\r\n\r\n",
            403,
        ),
        (
            "GET /v1/models HTTP/1.1\r\nHost: 127.0.0.1\r\nHost: rebind.example\r\n\r\n",
            400,
        ),
        ("GET /v1/models HTTP/1.0\r\n\r\n", 200),
        ("GET /healthz HTTP/1.0\r\n\r\n", 200),
        ("GET /v1/health HTTP/1.0\r\n\r\n", 200),
    ] {
        let answer = send_raw(&node, request).await;
        assert_eq!(status(&answer), expected, "{request}{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_accepts_the_host_name_that_it_advertises() {
    let node = TestNode::new("node")
        .mesh(QUICK)
        .advertise("http://node-7.example.com:8000")
        .start()
        .await;
    for (host, expected) in [
        ("node-7.example.com:9000", 200),
        ("node-8.example.com", 403),
    ] {
        let answer = ask(&node, STATUS, &format!("Host: {host}")).await;
        assert_eq!(status(&answer), expected, "{host}: {answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn listed_origins_may_call_but_not_administer() {
    let page = "https://app.example.com";
    for (origins, origin, is_listed) in [
        (page, page, true),
        (page, "https://other.example.com", false),
        (page, "null", false),
        // The windows of desktop programs.
        (page, "app://obsidian.md", true),
        (page, "vscode-webview://0f3a", true),
        ("*", page, true),
        ("*", "null", true),
    ] {
        let node = node(&format!("api: {{origins: ['{origins}']}}")).await;
        let from_page = format!("Host: 127.0.0.1\nOrigin: {origin}\nSec-Fetch-Site: cross-site");
        let allowed =
            |answer: &str| field(answer, "access-control-allow-origin").map(str::to_owned);
        let expected = is_listed.then(|| origin.to_owned());

        let preflight = format!(
            "{from_page}\nAccess-Control-Request-Method: POST\nAccess-Control-Request-Headers: authorization,content-type"
        );
        let answer = ask(&node, "OPTIONS /v1/chat/completions", &preflight).await;
        assert_eq!(
            status(&answer),
            if is_listed { 204 } else { 403 },
            "{answer}"
        );
        assert_eq!(allowed(&answer), expected, "{answer}");
        if is_listed {
            assert_eq!(
                field(&answer, "access-control-allow-methods"),
                Some("GET, POST, DELETE")
            );
            assert_eq!(
                field(&answer, "access-control-allow-headers"),
                Some("authorization,content-type")
            );
            assert_eq!(field(&answer, "vary"), Some("Origin"));
        }
        for call in [RUN, CHAT] {
            let answer = ask(&node, call, &from_page).await;
            assert_eq!(
                status(&answer),
                if is_listed { 200 } else { 403 },
                "{answer}"
            );
            assert_eq!(allowed(&answer), expected, "{answer}");
        }
        let answer = ask(&node, STATUS, &from_page).await;
        assert_eq!(
            (status(&answer), allowed(&answer)),
            (200, expected),
            "{answer}"
        );

        // A page can have the node's own origin if a proxy serves both. It is rejected too.
        let same_origin = from_page.replace("cross-site", "same-origin");
        for call in [LEAVE, JOIN, FORGET] {
            let answer = ask(&node, call, &from_page).await;
            assert_eq!(status(&answer), 403, "{call}: {answer}");
            if is_listed {
                let answer = ask(&node, call, &same_origin).await;
                assert_eq!(status(&answer), 403, "{call}: {answer}");
            }
        }
        let rebound = from_page.replace("127.0.0.1", "rebind.example");
        assert_eq!(status(&ask(&node, RUN, &rebound).await), 403);
        assert!(!node.view().unwrap().left);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_from_a_proxy_is_not_treated_as_local() {
    let node = node("").await;
    for header in [
        "Forwarded: for=10.0.0.9",
        "X-Forwarded-For: 10.0.0.9",
        "X-Real-IP: 10.0.0.9",
        "Via: 1.1 caddy",
    ] {
        for call in [LEAVE, JOIN, FORGET] {
            let answer = ask(&node, call, &format!("Host: 127.0.0.1\n{header}")).await;
            assert_eq!(status(&answer), 403, "{call} {header}: {answer}");
            let name = header.split(':').next().unwrap();
            assert!(
                answer.contains(name) && answer.contains("astromeshctl"),
                "{answer}"
            );
        }
        let answer = ask(&node, RUN, &format!("Host: 127.0.0.1\n{header}")).await;
        assert_eq!(status(&answer), 200, "{answer}");
    }
    assert!(!node.view().unwrap().left);
    for (call, expected) in [(FORGET, 404), (LEAVE, 200), (JOIN, 200)] {
        let answer = ask(&node, call, "Host: 127.0.0.1").await;
        assert_eq!(status(&answer), expected, "{call}: {answer}");
    }
}

/// An answer with headers for browsers. A node must not forward these headers from an agent or another node.
const PAGE: &str = "HTTP/1.1 200 OK\r\ndate: today\r\ncontent-type: text/html\r\nset-cookie: a=b\r\nSet-Cookie: c=d\r\naccess-control-allow-origin: *\r\nAccess-Control-Allow-Credentials: true\r\nContent-Security-Policy: default-src *\r\nx-custom: kept\r\ncontent-length: 2\r\n\r\nhi";

#[tokio::test(start_paused = true)]
async fn only_an_open_node_serves_public_clients_of_a_proxy() {
    let worker = node("").await;
    let gateway = TestNode::new("gateway")
        .mesh(QUICK)
        .seed(&worker)
        .api("open: true")
        .services("agents: false")
        .start()
        .await;
    wait_for_members(&[&gateway, &worker]).await;
    let fields = "Host: x\nX-Forwarded-For: 203.0.113.9";
    for call in [RUN, CHAT, STATUS, "GET /"] {
        let answer = ask(&worker, call, fields).await;
        assert_eq!(status(&answer), 403, "{call}: {answer}");
        assert!(answer.contains("ASTROMESH_OPEN"), "{answer}");
    }
    assert_eq!(status(&ask(&worker, "GET /healthz", fields).await), 200);
    // The worker does not repeat this check for requests from the gateway.
    let answer = ask(&gateway, RUN, fields).await;
    assert_eq!(status(&answer), 200, "{answer}");
    assert_eq!(
        field(&answer, "x-astromesh-routed-to"),
        Some("node.example.com")
    );
}

/// A browser adds the saved password for a node to the requests of every web page.
#[tokio::test(start_paused = true)]
async fn other_web_pages_cannot_use_a_token_saved_in_the_browser() {
    let key = Key::generate();
    let node = TestNode::new("node")
        .mesh(QUICK)
        .key(&key.expose())
        .start()
        .await;
    let token = Keys::from(key).sign_token("browser", [Scope::Run]).unwrap();
    let token = format!("Authorization: Bearer {token}");
    for (fields, expected) in [
        ("Host: x".to_owned(), 401),
        ("Host: rebind.example".to_owned(), 401),
        (
            "Host: rebind.example\nSec-Fetch-Site: same-origin".to_owned(),
            403,
        ),
        (format!("Host: x\n{token}"), 200),
        // Browsers save tokens by host name, so they have none for a name that the user does not trust.
        (format!("Host: maia.example\n{token}"), 200),
        (
            format!("Host: x\nSec-Fetch-Site: same-origin\n{token}"),
            200,
        ),
        (format!("Host: x\nSec-Fetch-Site: cross-site\n{token}"), 403),
        (
            format!("Host: x\nOrigin: https://evil.example\n{token}"),
            403,
        ),
    ] {
        let answer = ask(&node, RUN, &fields).await;
        assert_eq!(status(&answer), expected, "{fields}: {answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_answer_can_run_scripts_or_set_cookies_in_a_browser() {
    let backend = Backend::with_response(PAGE).await;
    let own = TestNode::new("own")
        .agent("page", &format!("http: {{url: '{}/run'}}", backend.url))
        .start()
        .await;
    let gateway = TestNode::new("gateway")
        .services("agents: false")
        .peer("a", &backend.url)
        .start()
        .await;
    let run = "POST /v1/agents/page/run";
    for (node, call, fields, expected) in [
        (&own, run, "Host: x", 200),
        (&gateway, run, "Host: x", 200),
        (&gateway, "POST /v1/messages", "Host: x", 400),
        (&own, STATUS, "Host: x", 200),
        (&own, "GET /healthz", "Host: x", 200),
        (&own, "GET /nothing", "Host: x", 404),
        (&own, STATUS, "Host: rebind.example", 403),
        (&own, STATUS, "Host: x\nHost: y", 400),
    ] {
        let answer = ask(node, call, fields).await;
        assert_eq!(status(&answer), expected, "{call} {fields}: {answer}");
        assert_eq!(
            field(&answer, "x-content-type-options"),
            Some("nosniff"),
            "{answer}"
        );
        let policy = field(&answer, "content-security-policy");
        assert_eq!(policy, Some("default-src 'none'; sandbox"), "{answer}");
        let head = answer.to_lowercase();
        assert!(
            !head.contains("set-cookie") && !head.contains("access-control"),
            "{answer}"
        );
        assert_eq!(
            field(&answer, "x-custom").is_some(),
            call == run,
            "{answer}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn credentials_are_not_forwarded_to_other_nodes() {
    let backend = Backend::with_response(PAGE).await;
    let gateway = TestNode::new("gateway")
        .services("agents: false")
        .peer("a", &backend.url)
        .start()
        .await;
    for header in [
        "Authorization: Bearer secret",
        "Proxy-Authorization: Basic secret",
        "Cookie: session=secret",
        "X-Api-Key: secret",
        "api-key: secret",
        "x-goog-api-key: secret",
    ] {
        for more in ["X-Custom: kept", "X-Custom: kept\nExpect: nothing"] {
            let answer = ask(&gateway, RUN, &format!("Host: x\n{header}\n{more}")).await;
            assert_eq!(status(&answer), 200, "{answer}");
            let request = backend.request();
            assert!(
                request.to_lowercase().contains("x-custom: kept"),
                "{request}"
            );
            assert!(!request.contains("secret"), "{request}");
        }
    }
}
