//! Tests the web page of a node: mesh status, agent runs and escaping of names.

use crate::mock::{self, KEY, Mock, Step};
use crate::support::browser::Browser;
use crate::support::{get, kill_and_wait, member, start_node, wait_for_members};
use serde_json::json;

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

#[tokio::test]
async fn names_are_escaped_and_only_the_scripts_of_the_page_may_run() {
    let node = start_node(&format!("{NAME}\u{202e}"), "mesh: {enabled: true}").await;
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
        .eventually("document.querySelectorAll('tbody tr').length === 3")
        .await;
    browser
        .eventually("!document.forms[0].checkVisibility()")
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
        .evaluate("window.isSamePage = true; document.forms[0].query.focus()")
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
        "document.forms[0].agent.value = 'models/echo'; document.forms[0].requestSubmit()";
    browser.evaluate(ask_model).await;
    browser
        .eventually("document.querySelector('output').textContent.includes('answered')")
        .await;
    browser
        .evaluate("window.before = document.querySelector('#state').textContent")
        .await;
    browser
        .eventually("document.querySelector('#state').textContent !== window.before")
        .await;
    let chosen = "document.forms[0].agent.value === 'models/echo'";
    assert_eq!(browser.evaluate(chosen).await, true);

    for (width, height) in [(360, 640), (1_280, 800), (2_560, 1_440)] {
        set_size(&mut browser, width, height).await;
        assert_eq!(browser.evaluate(FITS).await, true, "{width}");
    }

    kill_and_wait(lost).await;
    browser
        .eventually("document.querySelector('h1').textContent.endsWith('1 dead')")
        .await;
    browser
        .eventually("document.querySelector('td.dead') !== null")
        .await;
    for expected in [
        "window.isSamePage",
        "document.activeElement === document.forms[0].query",
        "document.forms[0].query.value === 'hello'",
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
    let event = |event: serde_json::Value| mock::part(&format!("data: {event}\n\n"));
    let delta = |field: &str, text: &str| {
        event(json!({"model": "small", "choices": [{"index": 0, "delta": {field: text}}]}))
    };
    let begin = vec![
        mock::stream(),
        delta("reasoning_content", "hm"),
        Step::Await,
        delta("content", "<b>one "),
        Step::Await,
    ];
    let rest = [delta("content", "two"), mock::part("data: [DONE]\n\n")];
    server.respond_with([begin.clone(), rest.into(), vec![mock::end()]].concat());
    let node = mock::node(&[mock::openai("p", &server)], &[KEY]).await;
    browser.open(node.url().as_str()).await;
    let ask = "document.forms[0].query.value = 'hello'; document.forms[0].agent.value = 'models/large'; document.forms[0].requestSubmit()";
    browser
        .eventually("document.forms[0]?.agent.options.length > 0 && !document.forms[0].hidden")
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
    server.respond_with([begin, vec![error, mock::end()]].concat());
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
async fn many_nodes_are_tiles_that_show_their_rows() {
    let mut browser = Browser::start().await;
    let gateway = member("gateway", &[], "agents: false").await;
    let mut nodes = Vec::new();
    for number in 1..=12 {
        nodes.push(member(&format!("box{number}"), &[&gateway], "api: false").await);
    }
    let all: Vec<_> = [&gateway].into_iter().chain(&nodes).collect();
    wait_for_members(&all).await;

    browser.open(gateway.url().as_str()).await;
    browser
        .eventually("document.querySelectorAll('.tiles a').length === 13")
        .await;
    // A phone shows 20 nodes, and a desktop 200. The further tiles are copies, which are removed again.
    for (width, height, count) in [(360, 640, 20), (1_280, 800, 200), (2_560, 1_440, 200)] {
        set_size(&mut browser, width, height).await;
        let fits = format!(
            "(() => {{
                const tiles = [...document.querySelectorAll('.tiles')].pop(), before = tiles.cloneNode(true);
                while (tiles.children.length < {count}) tiles.append(tiles.firstElementChild.cloneNode(true));
                const fits = tiles.offsetHeight < innerHeight && {FITS};
                tiles.replaceWith(before);
                return fits;
            }})()"
        );
        assert_eq!(browser.evaluate(&fits).await, true, "{width} {count}");
    }
    let shown = "[...document.querySelectorAll('tbody tr')].filter(row => row.checkVisibility())";
    assert_eq!(browser.evaluate(&format!("{shown}.length")).await, 0);
    browser
        .evaluate("document.querySelector('.tiles a[title^=\"box10:\"]').click()")
        .await;
    let one =
        format!("{shown}.map(row => row.querySelector('bdi').textContent).join() === 'box10'");
    browser.eventually(&one).await;
    // The page is loaded again, and the row stays.
    browser
        .evaluate("window.before = document.querySelector('#state').textContent")
        .await;
    browser
        .eventually("document.querySelector('#state').textContent !== window.before")
        .await;
    assert_eq!(browser.evaluate(&one).await, true);
    browser
        .evaluate("document.querySelector('#nodes p a').click()")
        .await;
    browser.eventually(&format!("{shown}.length === 13")).await;
    assert_eq!(browser.errors, [""; 0]);
}
