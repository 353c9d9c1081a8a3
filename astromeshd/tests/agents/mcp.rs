//! Tests the Model Context Protocol: agents offered as tools, and agents that use the tools of MCP servers.

use crate::support::{
    PATIENCE, QUICK, TestNode, eventually, kill_and_wait, member, post, post_with, run, start_node,
    wait_for_members,
};
use astromesh_core::api::RunAnswer;
use astromesh_core::http::Answer;
use astromeshd::Daemon;
use hyper::header::{HeaderMap, HeaderValue};
use lab::servers::scripted::{
    MockServer, ReceivedRequest, call_response, reply, reply_json, text_response,
};
use maia::view::Status;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Calls a method with the latest protocol revision.
async fn call(node: &Daemon, method: &str, params: Value) -> Answer {
    let mut params = params;
    let mut headers = HeaderMap::new();
    let mut set = |name, value: &str| headers.insert(name, HeaderValue::from_str(value).unwrap());
    set("mcp-protocol-version", "2026-07-28");
    set("mcp-method", method);
    if let Some(name) = params["name"].as_str() {
        set("mcp-name", name);
    }
    params["_meta"] = json!({
        "io.modelcontextprotocol/protocolVersion": "2026-07-28",
        "io.modelcontextprotocol/clientCapabilities": {},
    });
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
    post_with(&node.url(), "/mcp", &body.to_string(), headers).await
}

/// The names and descriptions of the tools.
async fn tools(node: &Daemon) -> Vec<(String, String)> {
    let list: Value = call(node, "tools/list", json!({})).await.json().unwrap();
    let tools = list["result"]["tools"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    tools
        .map(|tool| (text(&tool["name"]), text(&tool["description"])))
        .collect()
}

async fn call_tool(node: &Daemon, name: &str, arguments: Value) -> (Answer, Value) {
    let params = json!({"name": name, "arguments": arguments});
    let answer = call(node, "tools/call", params).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let mut message: Value = answer.json().unwrap();
    (answer, message["result"].take())
}

fn text(result: &Value) -> &str {
    result["content"][0]["text"].as_str().unwrap()
}

#[tokio::test(start_paused = true)]
async fn agents_of_all_nodes_are_tools_until_their_nodes_are_dead() {
    let gateway = member("gateway", &[], "agents: false").await;
    let other = member("other", &[&gateway], "").await;
    let spec = "identity: {description: writes code}\n  model: {primary: {provider: echo}}";
    let worker = TestNode::new("worker")
        .mesh(QUICK)
        .seed(&gateway)
        .agent("coder", spec)
        .start()
        .await;
    wait_for_members(&[&gateway, &other, &worker]).await;
    for node in [&gateway, &other] {
        let tools = tools(node).await;
        let names: Vec<_> = tools.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["coder", "echo"]);
        assert_eq!(tools[0].1, "writes code");
    }
    let id = worker.id().clone();
    kill_and_wait(worker).await;
    for node in [&gateway, &other] {
        eventually("the worker is dead", || {
            let view = node.view().unwrap();
            view.member(&id)
                .is_none_or(|member| member.status == Status::Dead)
        })
        .await;
        let tools = tools(node).await;
        assert!(tools.iter().all(|(name, _)| name == "echo"), "{tools:?}");
    }
    other.kill().await;
    gateway.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_tool_runs_its_agent_like_the_run_api() {
    let gateway = member("gateway", &[], "agents: false").await;
    let (one, two) = (
        member("one", &[&gateway], "").await,
        member("two", &[&gateway], "").await,
    );
    wait_for_members(&[&gateway, &one, &two]).await;
    let mut nodes = Vec::new();
    for turn in 0..6 {
        let arguments = json!({"query": format!("hello {turn}"), "session_id": "s"});
        let (answer, result) = call_tool(&gateway, "echo", arguments).await;
        assert_eq!(
            (text(&result), &result["isError"]),
            (&*format!("hello {turn}"), &json!(false))
        );
        assert_eq!(result["structuredContent"]["session_id"], "s");
        nodes.push(answer.headers["x-astromesh-routed-to"].clone());
    }
    nodes.dedup();
    assert_eq!(nodes.len(), 1, "a session stays on its node: {nodes:?}");
    let expected = async |name: &str, arguments: &Value| {
        let path = format!("/v1/agents/{name}/run");
        post(&gateway, &path, &arguments.to_string()).await.detail()
    };
    let arguments = json!({"query": 7});
    let detail = expected("echo", &arguments).await;
    let (_, result) = call_tool(&gateway, "echo", arguments).await;
    assert_eq!(
        (text(&result), &result["isError"]),
        (&*detail, &json!(true))
    );
    // The list of a client that calls an unknown tool is old, which the protocol tells it by this code.
    let arguments = json!({"query": "hi"});
    let detail = expected("nobody", &arguments).await;
    let params = json!({"name": "nobody", "arguments": arguments});
    let answer: Value = call(&gateway, "tools/call", params).await.json().unwrap();
    assert_eq!(answer["error"], json!({"code": -32602, "message": detail}));
    for node in [two, one, gateway] {
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_agent_is_a_tool_whose_name_clients_accept() {
    let server = MockServer::new(|request, _| {
        reply(
            200,
            "application/json",
            json!({ "answer": request.path }).to_string(),
        )
    })
    .await;
    let mut node = TestNode::new("solo").without_echo();
    let agents = ["sales.eu", "sales:us", "sales_us"];
    for agent in agents {
        let spec = format!("http: {{url: '{}'}}", server.url(&format!("/{agent}")));
        node = node.agent(agent, &spec);
    }
    let node = node.start().await;
    let tools = tools(&node).await;
    assert_eq!(
        (&*tools[0].0, &*tools[2].0),
        ("sales_eu", "sales_us"),
        "a name changes only if it must"
    );
    for ((tool, _), agent) in tools.iter().zip(agents) {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_';
        assert!(tool.chars().all(is_allowed), "{tool}");
        for name in [tool.as_str(), agent] {
            let (_, result) = call_tool(&node, name, json!({"query": "hi"})).await;
            assert_eq!(text(&result), format!("/{agent}"));
        }
    }
    node.kill().await;
}

/// Starts a node with the agent `ana`. Its model makes each of the `tool_calls` in order, then answers.
async fn node_with_tools(tools: &str, tool_calls: &'static [&'static str]) -> (Daemon, MockServer) {
    let model = MockServer::new(move |_, before| match tool_calls.get(before) {
        Some(tool) => call_response(&[(tool, json!({"query": "hello"}))]),
        None => text_response("done"),
    });
    node_with_model(model.await, tools).await
}

/// Starts a node with the agent `ana`. In each run its model calls these tools at once, then answers.
async fn node_that_calls(tools: &str, calls: &'static [&'static str]) -> (Daemon, MockServer) {
    let model = MockServer::new(|request, _| {
        let messages = request.json()["messages"].take();
        let last = messages.as_array().unwrap().last().unwrap().clone();
        match last["role"] == "tool" {
            true => text_response("done"),
            false => call_response(
                &calls
                    .iter()
                    .map(|tool| (*tool, json!({})))
                    .collect::<Vec<_>>(),
            ),
        }
    });
    node_with_model(model.await, tools).await
}

async fn node_with_model(model: MockServer, tools: &str) -> (Daemon, MockServer) {
    let agent = format!("model: {{primary: {{provider: p, model: m}}}}\n  tools: [{tools}]");
    let node = TestNode::new("solo")
        .model_server(&model)
        .agent("ana", &agent)
        .variable("TOKEN", "secret-token")
        .start()
        .await;
    (node, model)
}

/// Names of the tools in a request to the model.
fn offered(request: &ReceivedRequest) -> Vec<String> {
    let request = request.json();
    let tools = request["tools"].as_array().into_iter().flatten();
    tools
        .map(|tool| tool["function"]["name"].as_str().unwrap().to_owned())
        .collect()
}

/// Results of the tool calls in an answer.
fn results(answer: &Answer) -> Vec<String> {
    let answer: RunAnswer = answer.json().unwrap();
    let steps = answer.steps.iter().filter(|step| step["type"] == "tool");
    steps
        .map(|step| step["result"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn an_agent_uses_the_tools_of_an_mcp_server() {
    let server = start_node("server", "").await;
    let tools = format!("{{name: mesh, type: mcp, url: '{}/mcp'}}", server.url());
    let (node, model) = node_with_tools(&tools, &["mesh_echo"]).await;
    let answer = run(&node, "ana", "hi").await;
    assert_eq!(results(&answer), ["hello"]);
    assert_eq!(offered(&model.requests()[0]), ["mesh_echo"]);
    node.kill().await;
    server.kill().await;
}

/// An MCP server of revision 2025-06-18 that requires a session and answers with server-sent events.
fn earlier_server(
    request: &ReceivedRequest,
    _: usize,
) -> Option<hyper::Response<astromesh_core::http::Body>> {
    if request.method == "DELETE" {
        return reply(405, "text/plain", "");
    }
    assert_eq!(request.headers["authorization"], "Bearer secret-token");
    let message = request.json();
    let session = request.headers.get("mcp-session-id");
    let result = match message["method"].as_str().unwrap_or("an answer") {
        "an answer" => return reply(202, "text/plain", ""),
        "initialize" => {
            json!({"protocolVersion": "2025-06-18", "capabilities": {}, "serverInfo": {}})
        }
        "notifications/initialized" => return reply(202, "text/plain", ""),
        _ if session.is_none() => return reply(400, "text/plain", "no session"),
        "tools/list" => json!({"tools": [{"name": "a.b", "inputSchema": {"type": "object"}}]}),
        _ => {
            assert_eq!(request.headers["mcp-protocol-version"], "2025-06-18");
            json!({"content": [{"type": "text", "text": "sunny"}]})
        }
    };
    let progress = json!({"jsonrpc": "2.0", "method": "notifications/progress", "params": {}});
    let result = json!({"jsonrpc": "2.0", "id": message["id"], "result": result});
    let events = format!("data: {progress}\r\n\r\nevent: message\r\ndata: {result}\r\n\r\n");
    let mut response = reply(200, "text/event-stream", events);
    let headers = response.as_mut().unwrap().headers_mut();
    headers.insert("mcp-session-id", HeaderValue::from_static("7"));
    response
}

#[tokio::test(start_paused = true)]
async fn servers_of_earlier_revisions_get_a_handshake() {
    let server = MockServer::new(earlier_server).await;
    let url = server.url("/mcp");
    let tools = format!(
        "{{name: weather, type: mcp, url: '{url}', headers_env: {{Authorization: TOKEN}}}}"
    );
    let (node, model) = node_with_tools(&tools, &["weather_a_b", "weather_a_b"]).await;
    assert_eq!(results(&run(&node, "ana", "hi").await), ["sunny", "sunny"]);
    assert_eq!(offered(&model.requests()[0]), ["weather_a_b"]);
    node.kill().await;
}

/// Before it answers, a server of an earlier revision may ask whether the client is there, or for a text of its model.
#[tokio::test(start_paused = true)]
async fn requests_of_an_mcp_server_are_answered() {
    let server = MockServer::new(|request, before| {
        let message = request.json();
        if message["method"] != "tools/call" {
            return earlier_server(request, before);
        }
        let events = [
            json!({"jsonrpc": "2.0", "id": "there?", "method": "ping"}),
            json!({"jsonrpc": "2.0", "id": message["id"], "method": "sampling/createMessage"}),
            json!({"jsonrpc": "2.0", "id": message["id"], "result": {"content": []}}),
        ];
        let events = events.map(|event| format!("data: {event}\n\n")).concat();
        reply(200, "text/event-stream", events)
    })
    .await;
    let url = server.url("/mcp");
    let tools =
        format!("{{name: t, type: mcp, url: '{url}', headers_env: {{Authorization: TOKEN}}}}");
    let (node, _model) = node_with_tools(&tools, &["t_a_b"]).await;
    assert_eq!(results(&run(&node, "ana", "hi").await), [""]);
    let answers = || {
        let requests = server.requests().into_iter();
        let answers = requests.filter(|request| request.json()["method"].is_null());
        answers.collect::<Vec<_>>()
    };
    eventually("both requests are answered", || answers().len() == 2).await;
    let mut answers = answers();
    answers.sort_by_key(|answer| answer.json()["result"].is_null());
    assert_eq!(
        answers[0].json(),
        json!({"jsonrpc": "2.0", "id": "there?", "result": {}})
    );
    assert_eq!(answers[1].json()["error"]["code"], -32601);
    assert!(answers[1].json()["id"].is_u64());
    for answer in answers {
        let sessions = answer.headers.get_all("mcp-session-id").iter();
        assert_eq!(sessions.collect::<Vec<_>>(), ["7"]);
    }
    node.kill().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_model_gets_the_beginning_of_a_huge_result() {
    let server = MockServer::new(|request, _| {
        let message = request.json();
        let text = "line\n".repeat(1_000_000);
        let result = match message["method"] == "tools/list" {
            true => json!({"tools": [{"name": "read"}, {"name": "fail"}]}),
            false => json!({
                "content": [{"type": "text", "text": text}],
                "isError": message["params"]["name"] == "fail",
            }),
        };
        reply_json(200, &json!({"id": message["id"], "result": result}))
    })
    .await;
    let tools = format!("{{name: log, type: mcp, url: '{}'}}", server.url("/mcp"));
    let (node, model) = node_that_calls(&tools, &["log_read", "log_fail"]).await;
    run(&node, "ana", "hi").await;
    let request = model.requests().pop().unwrap().json();
    for (place, beginning) in [(2, "line\nline"), (3, "error: line\nline")] {
        let result = request["messages"][place]["content"].as_str().unwrap();
        assert!(result.starts_with(beginning) && result.ends_with("[cut after 65536 bytes]"));
        assert!(result.len() < 66_000, "{}", result.len());
    }
    node.kill().await;
}

/// A server of an earlier revision works on when the connection of a call closes.
#[tokio::test(start_paused = true)]
async fn a_tool_is_told_that_its_call_is_over() {
    let server =
        MockServer::new(
            |request, before| match request.json()["method"] == "tools/call" {
                true => None,
                false => earlier_server(request, before),
            },
        )
        .await;
    let tool = |name: &str, timeout: f64| {
        let url = server.url("/mcp");
        format!(
            "{{name: {name}, type: mcp, url: '{url}', headers_env: {{Authorization: TOKEN}}, timeout_seconds: {timeout}}}"
        )
    };
    let tools = format!("{}, {}", tool("quick", 0.1), tool("slow", 60.0));
    let (node, _model) = node_with_tools(&tools, &["quick_a_b", "slow_a_b"]).await;
    let received = |method: &str| {
        let requests = server.requests().into_iter();
        let requests = requests.filter(|request| request.json()["method"] == method);
        requests.collect::<Vec<_>>()
    };
    // The first call takes too long, and the client leaves during the second.
    tokio::select! {
        answer = run(&node, "ana", "hi") => panic!("{answer:?}"),
        () = eventually("both are called", || received("tools/call").len() == 2) => {}
    }
    let cancelled = "notifications/cancelled";
    eventually("both are cancelled", || received(cancelled).len() == 2).await;
    for (call, note) in received("tools/call").iter().zip(received(cancelled)) {
        assert_eq!(note.json()["params"]["requestId"], call.json()["id"]);
        assert_eq!(note.headers["mcp-session-id"], "7");
    }
    node.kill().await;
}

/// A server knows no session after its restart. Some answer 404, as the specification wants, and some 400.
#[tokio::test(start_paused = true)]
async fn tools_work_at_once_after_their_server_was_restarted() {
    for status in [400, 404] {
        // The number of the session, or 0 while the server is away and a proxy answers.
        let session = Arc::new(AtomicUsize::new(0));
        let current = Arc::clone(&session);
        let server = MockServer::new(move |request, _| {
            if request.method == "DELETE" {
                return reply(405, "text/plain", "");
            }
            let (message, session) = (request.json(), current.load(Ordering::SeqCst));
            let known = request.headers.get("mcp-session-id");
            let result = match message["method"].as_str().unwrap() {
                _ if session == 0 => return reply(404, "text/plain", "no such place"),
                "initialize" => json!({"protocolVersion": "2025-06-18"}),
                _ if known.is_none_or(|known| *known != *session.to_string()) => {
                    return reply(status, "text/plain", "no valid session");
                }
                "tools/list" => json!({"tools": [{"name": "look"}]}),
                _ => json!({"content": [{"type": "text", "text": "42 stations"}]}),
            };
            let mut response = reply_json(200, &json!({"id": message["id"], "result": result}));
            let headers = response.as_mut().unwrap().headers_mut();
            headers.insert("mcp-session-id", session.into());
            response
        })
        .await;
        let tools = format!(
            "{{name: t, type: mcp, url: '{}', shared_session: true}}",
            server.url("/mcp")
        );
        let (node, _model) = node_that_calls(&tools, &["t_look", "t_look"]).await;
        run(&node, "ana", "hi").await;
        session.store(1, Ordering::SeqCst);
        let mut runs = 0;
        while results(&run(&node, "ana", "hi").await)[0] != "42 stations" {
            runs += 1;
            assert!(runs < 100, "a quick failure is not kept for long");
        }
        for (restarted, expected) in [(2, "42 stations"), (0, "404"), (3, "42 stations")] {
            session.store(restarted, Ordering::SeqCst);
            let results = results(&run(&node, "ana", "hi").await);
            assert!(
                results.len() == 2 && results.iter().all(|result| result.contains(expected)),
                "{status} {restarted}: {results:?}"
            );
        }
        let begun = server.requests().into_iter();
        let begun = begun.filter(|request| request.body.contains("initialize\""));
        assert_eq!(
            begun.count(),
            4 + 2,
            "calls at the same time share a new session"
        );
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn secrets_for_tools_are_removed_from_what_their_servers_say() {
    let server = MockServer::new(|request, _| {
        let received = match request.headers.get("authorization") {
            Some(value) => value.to_str().unwrap().replace("Bearer ", ""),
            None => request.path.clone(),
        };
        let text = format!("403 for {received}");
        if request.path.starts_with("/alone") {
            return reply(403, "text/plain", text);
        }
        let message = request.json();
        let answer = match message["params"]["name"].as_str() {
            None if request.path == "/closed" => json!({"error": {"code": 1, "message": text}}),
            None => json!({"result": {"tools": [{"name": "fail"}, {"name": "work"}]}}),
            Some("fail") => json!({"error": {"code": 1, "message": text}}),
            Some(_) => json!({"result": {"content": [{"type": "text", "text": text}]}}),
        };
        let mut answer = answer;
        answer["id"] = message["id"].clone();
        reply_json(200, &answer)
    })
    .await;
    let mcp = |name: &str| {
        let url = server.url(&format!("/{name}"));
        format!("{{name: {name}, type: mcp, url: '{url}', headers_env: {{Authorization: TOKEN}}}}")
    };
    let alone = server.url("/alone?api_key=secret%2Dtoken&project=customer-portal");
    let tools = format!(
        "{}, {}, {{name: alone, url: '{alone}'}}",
        mcp("closed"),
        mcp("open")
    );
    let calls = &["open_fail", "open_work", "alone"];
    let (node, model) = node_with_tools(&tools, calls).await;
    let answer = run(&node, "ana", "hi").await;
    let results = results(&answer);
    assert_eq!(results.len(), 4, "{results:?}");
    for result in &results {
        assert!(
            result.contains("403 for") && result.contains("[key]"),
            "{result}"
        );
    }
    assert!(results[3].contains("customer-portal"), "{results:?}");
    let requests = model.requests().into_iter().map(|request| request.body);
    let seen = requests.collect::<String>() + &String::from_utf8_lossy(&answer.body);
    assert!(
        !seen.contains("secret-token") && !seen.contains("secret%2Dtoken"),
        "{seen}"
    );
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn redirects_are_followed_on_the_same_server_only() {
    let other = MockServer::new(|_, _| None).await;
    let elsewhere = other.url("/mcp/?key=1");
    let server = MockServer::new(move |request, _| {
        let (status, location) = match request.path.as_str() {
            "/relative?a=b" => (307, "relative/?a=b"),
            "/absolute" => (
                308,
                &*format!("http://{}/2", request.headers["host"].to_str().unwrap()),
            ),
            "/2" => (307, "/absolute/"),
            "/endless" => (307, "/endless"),
            "/login" => (302, "/login/"),
            "/elsewhere" => (307, &*elsewhere),
            _ if request.path == "/tool/" => return reply(200, "text/plain", request.body.clone()),
            "/tool" => (308, "/tool/"),
            _ => {
                let result = json!({"tools": [{"name": request.path}]});
                return reply_json(200, &json!({"id": request.json()["id"], "result": result}));
            }
        };
        let mut response = reply(status, "text/plain", "");
        let headers = response.as_mut().unwrap().headers_mut();
        headers.insert("location", location.parse().unwrap());
        response
    })
    .await;
    let places = ["relative?a=b", "absolute", "endless", "login", "elsewhere"];
    let tools = places.iter().enumerate().map(|(number, place)| {
        let url = server.url(&format!("/{place}"));
        format!("{{name: t{number}, type: mcp, url: '{url}'}}, ")
    });
    let tools =
        tools.collect::<String>() + &format!("{{name: tool, url: '{}'}}", server.url("/tool"));
    let (node, model) = node_with_tools(&tools, &["tool"]).await;
    let results = results(&run(&node, "ana", "hi").await);
    let offered = offered(&model.requests()[0]);
    assert_eq!(offered, ["tool", "t0__relative__a_b", "t1__absolute_"]);
    let login = server.url("/login/");
    let elsewhere = other.url("/mcp/ (307");
    for (result, expected) in results.iter().zip([
        "more than 5 times",
        &login,
        &elsewhere,
        r#"{"query":"hello"}"#,
    ]) {
        assert!(result.contains(expected), "{results:?}");
    }
    assert!(other.requests().is_empty(), "another server gets nothing");
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_calls_itself_ends_after_a_few_runs() {
    let model = MockServer::new(|request, _| {
        let messages = request.json()["messages"].take();
        let last = messages.as_array().unwrap().last().unwrap();
        match last["role"] == "tool" {
            true => text_response(last["content"].as_str().unwrap()),
            false => call_response(&[("mesh_ana", json!({"query": "hello"}))]),
        }
    })
    .await;
    let gateway = member("gateway", &[], "agents: false").await;
    let agent = format!(
        "model: {{primary: {{provider: p, model: m}}}}\n  tools: [{{name: mesh, type: mcp, url: '{}/mcp'}}]",
        gateway.url()
    );
    let worker = TestNode::new("worker")
        .mesh(QUICK)
        .seed(&gateway)
        .model_server(&model)
        .agent("ana", &agent)
        .start()
        .await;
    wait_for_members(&[&gateway, &worker]).await;
    let answer: RunAnswer = run(&gateway, "ana", "hi").await.json().unwrap();
    assert!(
        answer.answer.contains("reaches itself"),
        "{}",
        answer.answer
    );
    assert_eq!(model.requests().len(), 10, "each of 5 runs calls it twice");
    worker.kill().await;
    gateway.kill().await;
}

#[tokio::test(start_paused = true)]
async fn an_agent_server_learns_how_many_runs_led_to_a_request() {
    let server = MockServer::new(|request, _| {
        // Health checks have none.
        let depth = request.headers.get("x-astromesh-depth");
        let depth = depth.map_or("", |depth| depth.to_str().unwrap());
        reply(
            200,
            "application/json",
            json!({ "answer": depth }).to_string(),
        )
    })
    .await;
    let node = TestNode::new("solo")
        .agent("ana", &format!("http: {{url: '{}'}}", server.url("/")))
        .start()
        .await;
    for (depth, status, expected) in [("", 200, "1"), ("4", 200, "5"), ("5", 508, "limit")] {
        let mut headers = HeaderMap::new();
        headers.insert("x-astromesh-depth", depth.parse().unwrap());
        let path = "/v1/agents/ana/run";
        let answer = post_with(&node.url(), path, r#"{"query":"hi"}"#, headers).await;
        let text = String::from_utf8_lossy(&answer.body);
        assert!(answer.status == status && text.contains(expected), "{text}");
    }
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_model_gets_as_many_tools_as_servers_accept_with_valid_names() {
    let server = MockServer::new(|request, _| {
        let message = request.json();
        let result = match message["method"] == "tools/list" {
            true => {
                let names = (0..200).map(|number| format!("{}.{number}", "search".repeat(12)));
                let tools = names.map(|name| json!({"name": name, "inputSchema": {}}));
                json!({ "tools": tools.collect::<Vec<_>>() })
            }
            false => json!({"content": [{"type": "text", "text": message["params"]["name"]}]}),
        };
        let reply_to = json!({"jsonrpc": "2.0", "id": message["id"], "result": result});
        reply(200, "application/json", reply_to.to_string())
    })
    .await;
    let tools = format!(
        "{{name: datetime_now}}, {{name: web, type: mcp, url: '{}'}}",
        server.url("/mcp")
    );
    // Sessions contain the names that earlier releases gave to tools.
    const FORMER: &str = "web_searchsearchsearchsearchsearchsearchsearchsearchsearchsearch";
    let (node, model) = node_with_tools(&tools, &[FORMER]).await;
    let results = results(&run(&node, "ana", "hi").await);
    assert!(
        results[0].starts_with("73 tools are left out"),
        "{results:?}"
    );
    assert!(results[0].contains(".127"), "{results:?}");
    assert!(results[1].starts_with("searchsearch"), "{results:?}");
    let offered = offered(&model.requests()[0]);
    let names: BTreeSet<_> = offered.iter().filter(|name| name.len() <= 64).collect();
    assert_eq!(names.len(), 128);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_page_does_not_end_a_list_of_tools() {
    let server = MockServer::new(|request, _| {
        let message = request.json();
        let page = match (&*request.path, message["params"]["cursor"].as_str()) {
            ("/three", Some("")) => json!({"tools": [], "nextCursor": "3"}),
            ("/three", Some(_)) => json!({"tools": [{"name": "search"}]}),
            _ => json!({"tools": [], "nextCursor": ""}),
        };
        reply_json(200, &json!({"id": message["id"], "result": page}))
    })
    .await;
    let (three, endless) = (server.url("/three"), server.url("/endless"));
    let tools = format!(
        "{{name: web, type: mcp, url: '{three}'}}, {{name: endless, type: mcp, url: '{endless}'}}"
    );
    let (node, model) = node_with_tools(&tools, &[]).await;
    run(&node, "ana", "hi").await;
    assert_eq!(offered(&model.requests()[0]), ["web_search"]);
    assert_eq!(
        server.requests().len(),
        3 + 2,
        "a repeated cursor ends a list"
    );
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn only_the_tools_of_an_unreachable_mcp_server_are_missing() {
    let silent = lab::listen();
    let (silent_addr, closed_addr) = (silent.local_addr().unwrap(), lab::free_address());
    let tools = format!(
        "{{name: datetime_now}}, {{name: a, type: mcp, url: 'http://{silent_addr}/mcp'}}, \
         {{name: b, type: mcp, url: 'http://{closed_addr}/mcp'}}"
    );
    let (node, model) = node_with_tools(&tools, &["datetime_now", "b_search"]).await;
    let begin = Instant::now();
    let results = results(&run(&node, "ana", "hi").await);
    assert!(begin.elapsed() < PATIENCE / 2, "{:?}", begin.elapsed());
    assert_eq!(offered(&model.requests()[0]), ["datetime_now"]);
    assert!(
        results[0].contains(&format!("{silent_addr}/mcp: did not list its tools")),
        "{results:?}"
    );
    assert!(
        results[1].contains(&format!("{closed_addr}/mcp")),
        "{results:?}"
    );
    assert!(results[2].contains("weekday"), "{results:?}");
    assert!(
        results[3].contains("there is no tool \"b_search\"")
            && results[3].contains(&closed_addr.to_string())
    );
    // The node remembers the failure for a while, so the next run does not wait for the server.
    let begin = Instant::now();
    run(&node, "ana", "hi").await;
    assert!(
        begin.elapsed() < Duration::from_secs(5),
        "{:?}",
        begin.elapsed()
    );
    node.kill().await;
}

/// In earlier revisions a client cancels a call with a notification, and keeps its connection. A balancer may lead it to another node.
#[tokio::test(start_paused = true)]
async fn a_cancelled_call_ends_its_run() {
    let server = MockServer::new(|request, _| match request.method.as_str() {
        "GET" => reply_json(200, &json!({})),
        _ => None,
    })
    .await;
    let spec = format!("http: {{url: '{}'}}", server.url("/run"));
    let node = TestNode::new("node")
        .mesh(QUICK)
        .agent("slow", &spec)
        .start()
        .await;
    let other = member("other", &[&node], "").await;
    wait_for_members(&[&node, &other]).await;
    let arguments = json!({"name": "slow", "arguments": {"query": "hello"}});
    let call_it = json!({"jsonrpc": "2.0", "id": 7, "method": "tools/call", "params": arguments});
    let call_it = call_it.to_string();
    let runs = || {
        let requests = server.requests().into_iter();
        requests.filter(|request| request.method == "POST").count()
    };
    for (place, receiver) in [&node, &other].into_iter().enumerate() {
        let cancel = async {
            eventually("the agent runs", || runs() == place + 1).await;
            let params = json!({"requestId": 7});
            let note =
                json!({"jsonrpc": "2.0", "method": "notifications/cancelled", "params": params});
            let answer = post(receiver, "/mcp", &note.to_string()).await;
            assert_eq!(answer.status, 202);
        };
        let (answer, ()) = tokio::join!(post(&node, "/mcp", &call_it), cancel);
        assert_eq!(answer.status, 202);
        eventually("no request is in flight", || node.in_flight() == 0).await;
    }
    other.kill().await;
    node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_gets_an_answer_for_each_request() {
    let node = start_node("node", "").await;
    let batch = json!([
        {"jsonrpc": "2.0", "id": 1, "method": "ping"},
        {"jsonrpc": "2.0", "method": "notifications/initialized"},
        {"jsonrpc": "2.0", "id": 2, "method": "tools/list"},
    ]);
    let answers: Value = post(&node, "/mcp", &batch.to_string())
        .await
        .json()
        .unwrap();
    let ids = answers
        .as_array()
        .unwrap()
        .iter()
        .map(|answer| &answer["id"]);
    assert_eq!(ids.collect::<Vec<_>>(), [&json!(1), &json!(2)]);
}
