//! Tests the web page of a node: mesh status, agent runs and escaping of names.

use crate::support::agent_nodes::{agent_worker, gateway, http_agent};
use crate::support::browser::Browser;
use crate::support::provider_node::{self, KEY};
use crate::support::{
    TestNode, get, kill_and_wait, member, run, start_node, steady_member, wait_for_members,
};
use hyper::Method;
use lab::servers::raw::{self, Mock, Step};
use lab::servers::scripted::{MockServer, reply_json};
use maia::key::{Key, Keys, Scope};
use serde_json::json;
use std::fs;
use tempfile::TempDir;

/// A node name that would run a script if the page did not escape it.
const NAME: &str = "<img src=x onerror=alert(1)>";

/// Whether nothing is wider than the window.
const FITS: &str = "document.documentElement.scrollWidth <= innerWidth";

async fn set_size(browser: &mut Browser, width: u32, height: u32) {
    let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
    browser
        .call("Emulation.setDeviceMetricsOverride", size)
        .await;
}

async fn press(browser: &mut Browser, key: &str, code: u32, text: &str) {
    let event = json!({"type": "keyDown", "key": key, "windowsVirtualKeyCode": code, "text": text});
    browser.call("Input.dispatchKeyEvent", event).await;
}

/// An expression for the texts of all elements that match `selector`, with commas between them.
fn texts(selector: &str) -> String {
    format!("[...document.querySelectorAll('{selector}')].map(it => it.textContent).join()")
}

#[tokio::test]
async fn a_name_in_the_query_stays_text_and_one_that_nobody_has_is_not_found() {
    let node = TestNode::new("solo").in_mesh().start().await;
    for (query, status) in [
        ("node=solo", 200),
        ("agent=echo", 200),
        ("model=echo", 200),
        ("view=events&filter=%22%3E%3Cimg", 200),
        ("view=nodes&filter=%22%3E%3Cimg", 200),
        ("filter=%22%3E%3Cimg%ff", 200),
        ("node=%3Cimg", 404),
        ("node=", 404),
        ("agent=%3Cimg", 404),
        ("model=%3Cimg", 404),
        (
            "view=requests&for=%3Cimg&on=%3Cimg&filter=%22%3E%3Cimg",
            200,
        ),
        ("request=%3Cimg", 404),
    ] {
        let page = get(&node, &format!("/?{query}")).await;
        assert_eq!(page.status, status, "{query}");
        assert!(
            !String::from_utf8(page.body).unwrap().contains("<img"),
            "{query}"
        );
    }
}

#[tokio::test]
async fn names_are_escaped_and_only_the_scripts_of_the_page_may_run() {
    let node = TestNode::new(&format!("{NAME}\u{202e}"))
        .in_mesh()
        .start()
        .await;
    let page = get(&node, "/").await;
    assert_eq!(page.status, 200);
    assert_eq!(page.headers["content-type"], "text/html; charset=utf-8");
    let html = String::from_utf8(page.body).unwrap();
    assert!(
        html.contains("img src=x onerror") && !html.contains("<img"),
        "{html}"
    );
    assert!(
        html.contains("\\u202e") && !html.contains('\u{202e}'),
        "{html}"
    );
    let policy = page.headers["content-security-policy"].to_str().unwrap();
    assert!(
        policy.starts_with("default-src 'none';") && !policy.contains("unsafe"),
        "{policy}"
    );
}

#[tokio::test]
async fn the_page_works_without_a_mesh_but_not_without_the_api() {
    let single = start_node("single", "mesh: {enabled: false}").await;
    let page = get(&single, "/").await;
    let html = String::from_utf8(page.body).unwrap();
    assert!(
        html.contains("The mesh is off") && html.contains("<option>echo</option>"),
        "{html}"
    );
    let worker = start_node("worker", "services: {api: false}").await;
    assert_eq!(get(&worker, "/").await.status, 404);
}

#[tokio::test]
#[ignore = "needs chromium"]
async fn the_page_shows_mesh_changes_and_runs_agents() {
    let mut browser = Browser::start().await;
    let gateway = member("gateway", &[], "agents: false").await;
    let worker = member("worker", &[&gateway], "api: false").await;
    let lost = member(NAME, &[&gateway], "api: false").await;
    wait_for_members(&[&gateway, &worker, &lost]).await;

    // The page shows the mesh status without scripts too.
    let url = gateway.url().to_string();
    browser
        .call(
            "Emulation.setScriptExecutionDisabled",
            json!({"value": true}),
        )
        .await;
    browser.open(&url).await;
    browser
        .eventually("document.querySelectorAll('.card').length === 3")
        .await;
    browser
        .eventually("!document.forms.ask.checkVisibility()")
        .await;
    browser
        .call(
            "Emulation.setScriptExecutionDisabled",
            json!({"value": false}),
        )
        .await;

    browser.open(&url).await;
    browser
        .eventually("document.getElementById('connection').textContent === 'Live'")
        .await;
    browser
        .evaluate("window.isSamePage = true; document.forms.ask.query.focus()")
        .await;
    browser
        .call("Input.insertText", json!({"text": "hello"}))
        .await;
    let enter =
        json!({"type": "keyDown", "key": "Enter", "windowsVirtualKeyCode": 13, "text": "\r"});
    browser.call("Input.dispatchKeyEvent", enter).await;
    browser
        .eventually("document.querySelector('output').textContent.includes('answered')")
        .await;

    // The model has the name of an agent, and stays chosen when the page is loaded again.
    let ask_model =
        "document.forms.ask.agent.value = 'models/echo'; document.forms.ask.requestSubmit()";
    browser.evaluate(ask_model).await;
    browser
        .eventually("document.querySelector('output').textContent.includes('answered')")
        .await;
    browser
        .evaluate("window.before = document.querySelector('#source').textContent")
        .await;
    browser
        .eventually("document.querySelector('#source').textContent !== window.before")
        .await;
    let chosen = "document.forms.ask.agent.value === 'models/echo'";
    assert_eq!(browser.evaluate(chosen).await, true);

    for (width, height) in [(360, 640), (1_280, 800), (2_560, 1_440)] {
        set_size(&mut browser, width, height).await;
        assert_eq!(browser.evaluate(FITS).await, true, "{width}");
    }

    kill_and_wait(lost).await;
    browser
        .eventually("document.querySelector('.figures').textContent.includes('1 dead')")
        .await;
    browser
        .eventually("document.querySelector('.card.bad .name').textContent.endsWith('dead')")
        .await;
    for expected in [
        "window.isSamePage",
        "document.activeElement === document.forms.ask.query",
        "document.forms.ask.query.value === 'hello'",
        "document.querySelector('output').textContent.startsWith('hello')",
        "document.querySelector('img') === null",
    ] {
        assert_eq!(browser.evaluate(expected).await, true, "{expected}");
    }
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test]
#[ignore = "needs chromium"]
async fn the_page_shows_each_word_when_the_model_has_written_it() {
    let mut browser = Browser::start().await;
    let server = Mock::with(&["large"]).await;
    let event = |event: serde_json::Value| raw::part(&format!("data: {event}\n\n"));
    let delta = |field: &str, text: &str| {
        event(json!({"model": "small", "choices": [{"index": 0, "delta": {field: text}}]}))
    };
    let begin = vec![
        raw::stream(),
        delta("reasoning_content", "hm"),
        Step::Await,
        delta("content", "<b>one "),
        Step::Await,
    ];
    let rest = [delta("content", "two"), raw::part("data: [DONE]\n\n")];
    server.respond_with([begin.clone(), rest.into(), vec![raw::end()]].concat());
    let node = provider_node::node(&[provider_node::openai("p", &server)], &[KEY]).await;
    browser.open(node.url().as_str()).await;
    let ask = "document.forms.ask.query.value = 'hello'; document.forms.ask.agent.value = 'models/large'; document.forms.ask.requestSubmit()";
    browser
        .eventually("document.forms.ask?.agent.options.length > 0 && !document.forms.ask.hidden")
        .await;
    let is = |answer: &str, note: &str| {
        format!(
            "(([answer, note]) => answer.textContent === '{answer}' && note.textContent.startsWith('{note}'))
             (document.querySelector('output').children)"
        )
    };

    browser.evaluate(ask).await;
    browser.eventually(&is("", "large is thinking")).await;
    server.go_on();
    browser
        .eventually(&is("<b>one ", "large is answering"))
        .await;
    server.go_on();
    browser
        .eventually(&is("<b>one two", "small on solo answered in "))
        .await;

    // The next question takes the place of one that is not answered yet.
    browser.evaluate(ask).await;
    browser.eventually(&is("", "large is thinking")).await;
    let error = event(json!({"error": {"message": "mini is gone"}}));
    server.respond_with([begin, vec![error, raw::end()]].concat());
    browser.evaluate(ask).await;
    browser.eventually(&is("", "large is thinking")).await;
    (0..4).for_each(|_| server.go_on());
    browser
        .eventually(&is("<b>one ", "The answer is incomplete: mini is gone"))
        .await;
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test]
#[ignore = "needs chromium"]
async fn the_keyboard_leads_from_a_problem_to_its_agent_and_its_node() {
    let mut browser = Browser::start().await;
    let server = MockServer::new(|request, _| match request.method {
        Method::POST => reply_json(500, &json!({"detail": NAME})),
        _ => reply_json(200, &json!({})),
    })
    .await;
    let gateway = gateway().await;
    let agents = [("billing", http_agent(&server, "/run", ""))];
    let worker = agent_worker("worker", Some(&gateway), &agents).await;
    wait_for_members(&[&gateway, &worker]).await;
    browser.open(gateway.url().as_str()).await;
    browser
        .eventually(&format!("{} === 'No problems'", texts("h1")))
        .await;
    let base_url = format!("{} === '{}/v1'", texts("#base-url"), gateway.url());
    browser.eventually(&base_url).await;

    for _ in 0..5 {
        assert_eq!(run(&gateway, "billing", "hi").await.status, 500);
    }
    let problem = texts(".problems .bad");
    browser
        .eventually(&format!("{problem}.startsWith('agent billing is down')"))
        .await;
    browser
        .evaluate("document.getElementById('content').focus()")
        .await;
    press(&mut browser, "Tab", 9, "").await;
    press(&mut browser, "Enter", 13, "\r").await;
    browser
        .eventually(&format!("{} === 'billing'", texts("h1")))
        .await;
    for (selector, expected) in [
        ("#replicas tbody .state", "failing".to_owned()),
        ("#errors code", format!("HTTP 500: {NAME}")),
        ("#errors em", "5×".to_owned()),
    ] {
        browser
            .eventually(&format!("{} === '{expected}'", texts(selector)))
            .await;
    }
    let event = "fails the requests for agent billing";
    browser
        .eventually(&format!("{}.includes('{event}')", texts("#events li")))
        .await;
    browser
        .evaluate("document.querySelector('#replicas tbody a').click()")
        .await;
    browser
        .eventually(&format!("{} === 'worker'", texts("h1")))
        .await;
    browser
        .eventually(&format!(
            "{}.startsWith('billing')",
            texts("#replicas tbody a")
        ))
        .await;

    let dark = json!({"features": [{"name": "prefers-color-scheme", "value": "dark"}]});
    browser.call("Emulation.setEmulatedMedia", dark).await;
    let is_dark = "getComputedStyle(document.documentElement).backgroundColor.match(/\\d+/g).every(it => it < 50)";
    assert_eq!(browser.evaluate(is_dark).await, true);
    for query in [
        "view=overview",
        "view=nodes",
        "view=agents",
        "view=models",
        "view=events",
        "agent=billing",
        "node=worker",
    ] {
        browser.open(&format!("{}/?{query}", gateway.url())).await;
        let is_loaded = format!(
            "location.search === '?{query}' && {} === 'Live'",
            texts("#connection")
        );
        browser.eventually(&is_loaded).await;
        for width in [320, 768, 1_000, 1_280] {
            set_size(&mut browser, width, 800).await;
            assert_eq!(browser.evaluate(FITS).await, true, "{query} {width}");
        }
        assert_eq!(browser.evaluate("document.images.length").await, 0);
    }
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test]
#[ignore = "needs chromium"]
async fn many_healthy_nodes_are_grouped_and_the_filter_finds_one() {
    let mut browser = Browser::start().await;
    let gateway = gateway().await;
    let mut nodes = Vec::new();
    for number in 1..=10 {
        nodes.push(steady_member(&format!("box{number}"), &[&gateway], "api: false").await);
    }
    let all: Vec<_> = [&gateway].into_iter().chain(&nodes).collect();
    wait_for_members(&all).await;

    // The leader keeps its card.
    browser.open(gateway.url().as_str()).await;
    let count = |selector| format!("document.querySelectorAll('{selector}').length");
    let (tiles, cards) = (count(".tiles a"), count(".card"));
    browser
        .eventually(&format!("{tiles} + {cards} === 11 && {cards} <= 2"))
        .await;
    browser
        .eventually(&format!("{} === 'Live'", texts("#connection")))
        .await;
    browser.evaluate("window.isSamePage = true").await;
    press(&mut browser, "/", 191, "/").await;
    browser
        .call("Input.insertText", json!({"text": "BOX10"}))
        .await;
    browser
        .eventually(&format!(
            "{tiles} === 0 && {} === 'box10'",
            texts(".card .name a")
        ))
        .await;
    let is_kept = "window.isSamePage && location.search.endsWith('filter=BOX10') && document.activeElement.name === 'filter'";
    assert_eq!(browser.evaluate(is_kept).await, true);

    // Without scripts, the filter is a form.
    let without_scripts = json!({"value": true});
    browser
        .call("Emulation.setScriptExecutionDisabled", without_scripts)
        .await;
    browser
        .open(&format!("{}/?view=nodes", gateway.url()))
        .await;
    browser
        .eventually(&format!(
            "location.search === '?view=nodes' && {} === 11",
            count("tbody tr")
        ))
        .await;
    browser
        .evaluate("document.forms.search.filter.focus()")
        .await;
    browser
        .call("Input.insertText", json!({"text": "box1 alive"}))
        .await;
    press(&mut browser, "Enter", 13, "\r").await;
    browser
        .eventually(&format!("{} === 'box1,box10'", texts("tbody th a")))
        .await;
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test]
#[ignore = "needs chromium"]
async fn the_page_says_that_its_token_is_revoked() {
    let (folder, keys) = (TempDir::new().unwrap(), Keys::from(Key::generate()));
    let (key, token) = (
        keys.expose(),
        keys.sign_token("ana", [Scope::Read]).unwrap(),
    );
    let node = TestNode::new("solo")
        .api("revoked: []")
        .folder(&folder)
        .key(&key)
        .start()
        .await;
    let mut browser = Browser::start().await;
    browser
        .open(&format!("http://ana:{token}@{}/", node.address()))
        .await;
    let connection = "document.getElementById('connection').textContent";
    browser
        .eventually(&format!("{connection} === 'Live'"))
        .await;

    let path = folder.path().join("runtime.yaml");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replace("[]", "[ana]")).unwrap();
    browser
        .eventually(&format!("{connection}.startsWith('Access denied since')"))
        .await;
}

#[tokio::test]
#[ignore = "needs chromium"]
async fn the_list_of_requests_updates_itself_and_leads_to_one_request_on_a_phone() {
    let mut browser = Browser::start().await;
    let node = TestNode::new(NAME).in_mesh().start().await;
    set_size(&mut browser, 360, 740).await;
    browser
        .open(&format!("{}/?view=requests", node.url()))
        .await;
    browser
        .eventually(&format!("{} === 'None'", texts(".empty")))
        .await;

    assert_eq!(run(&node, "echo", "hi").await.status, 200);
    browser
        .eventually(&format!("{} === '200'", texts(".requests .state")))
        .await;
    assert_eq!(browser.evaluate(FITS).await, true);
    browser
        .evaluate("document.querySelector('.requests tbody a').click()")
        .await;
    browser
        .eventually(&format!("{}.startsWith('{NAME}')", texts(".steps p")))
        .await;
    assert_eq!(browser.evaluate(FITS).await, true);
    assert_eq!(browser.evaluate("document.images.length").await, 0);
}
