//! An MCP session returns its cookies, and no other session gets them.

use super::{agent, ask, model, result};
use crate::agents::protocol::node;
use lab::servers::scripted::{MockServer, reply};

/// Sets the cookie that a call names, and answers with the cookies of the request.
async fn shop(has_sessions: bool) -> MockServer {
    MockServer::new(move |request, before| {
        if request.headers.contains_key("mcp-method") || request.method == "DELETE" {
            return reply(400, "text/plain", "");
        }
        let cookies = request
            .headers
            .get("cookie")
            .map_or("none", |it| it.to_str().unwrap());
        // The node would remove its secret from the result.
        let mut response = result(request, &cookies.replace("login=invented", "LOGIN"))?;
        let (message, headers) = (request.json(), response.headers_mut());
        if message["method"] == "initialize" {
            headers.append("set-cookie", "lb=1; Path=/".parse().unwrap());
            headers.append("set-cookie", "cors=1; HttpOnly".parse().unwrap());
            if has_sessions {
                headers.insert("mcp-session-id", before.into());
            }
        } else if let Some(cookie) = message["params"]["arguments"]["item"].as_str() {
            headers.append("set-cookie", cookie.parse().unwrap());
        }
        Some(response)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_session_returns_only_its_own_cookies() {
    let model = model().await;
    let long = format!("long={}", "x".repeat(5_000));
    for has_sessions in [true, false] {
        let shop = shop(has_sessions).await;
        let node = node(&model, &[("ana", &agent(&shop, ""))], &[]).await;
        for (session, set, sent) in [
            ("a", "lb=2", "cors=1; lb=1"),
            ("b", "invalid", "cors=1; lb=1"),
            ("a", "cors=gone; Max-Age=0", "cors=1; lb=2"),
            ("b", long.as_str(), "cors=1; lb=1"),
            ("a", "lb=", "lb=2"),
            ("a", "-", "none"),
            ("b", "-", "cors=1; lb=1"),
        ] {
            let expected = if has_sessions { sent } else { "none" };
            assert_eq!(ask(&node, session, set).await, expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cookie_from_the_agent_file_stays() {
    let (model, shop) = (model().await, shop(true).await);
    let spec = agent(&shop, "headers_env: {Cookie: LOGIN}");
    let node = node(&model, &[("ana", &spec)], &[("LOGIN", "login=invented")]).await;
    for _ in 0..2 {
        assert_eq!(ask(&node, "a", "login=other").await, "LOGIN; cors=1; lb=1");
    }
}
