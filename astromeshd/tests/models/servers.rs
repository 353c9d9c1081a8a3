//! Tests of what nodes know about the servers of other nodes.

use crate::support::provider_node::{KEY, openai};
use crate::support::{
    CHAT, QUICK, Reports, TestNode, eventually, get, post, steady_member, wait_for_members,
};
use astromeshd::Daemon;
use lab::ok_if;
use lab::servers::raw::{Mock, Step, answer};
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;

/// A node in a mesh, with these providers.
fn with_providers(name: &str, providers: &[String]) -> TestNode {
    TestNode::new(name)
        .mesh(QUICK)
        .without_echo()
        .providers(providers)
        .variables(&[KEY])
}

/// The servers that fail, as `node` knows them, each as `node/name: reason`.
async fn troubles(node: &Daemon) -> Vec<String> {
    let members = node.mesh_status().await.members.into_iter();
    let troubles = members.flat_map(|member| {
        let troubles = member.troubles.into_iter();
        let name = member.name;
        troubles.map(move |server| format!("{name}/{}: {}", server.name, server.reason))
    });
    troubles.collect()
}

async fn wait_for_troubles(node: &Daemon, expected: &[&str]) {
    eventually(&format!("{} knows {expected:?}", node.name()), async || {
        let found = troubles(node).await;
        let is_expected = |(found, expected): (&String, &&str)| found.contains(*expected);
        ok_if(
            found.len() == expected.len() && found.iter().zip(expected).all(is_expected),
            found,
        )
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_fails_is_named_on_every_node_without_a_request() {
    let (hung, loading) = (Mock::with(&["a"]).await, Mock::with(&["b"]).await);
    let gone = lab::listen();
    let address = gone.local_addr().unwrap();
    let agent = format!("http: {{url: 'http://{address}/run'}}");
    let gateway = with_providers("gateway", &[]).start().await;
    let both = [openai("hung", &hung), openai("loading", &loading)];
    let one = with_providers("one", &both)
        .seed(&gateway)
        .agent("yes", &agent)
        .start()
        .await;
    wait_for_members(&[&gateway, &one]).await;
    drop(gone);
    hung.respond_to_list_with(vec![Step::Hang]);
    loading.respond_to_list_with(vec![answer(503, "")]);
    let expected = [
        "one/yes: its server at",
        "one/hung: did not",
        "one/loading: answered 503",
    ];
    for node in [&gateway, &one] {
        wait_for_troubles(node, &expected).await;
    }
    assert_eq!(hung.requests().len() + loading.requests().len(), 0);
    hung.lists(&["a"]);
    loading.lists(&["b"]);
    for node in [&gateway, &one] {
        wait_for_troubles(node, &expected[..1]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_hangs_during_a_request_is_named() {
    let mock = Mock::with(&["a"]).await;
    mock.respond_with(vec![Step::Await, answer(200, "{}")]);
    let node = with_providers("node", &[openai("p", &mock)]).start().await;
    let hello = json!({"model": "a", "messages": [{"role": "user", "content": "hello"}]});
    let hello = hello.to_string();
    let hang = async {
        eventually("the server has the request", || mock.requests().len() == 1).await;
        let listed = mock.listed();
        eventually("the server is checked", || mock.listed() > listed + 1).await;
        assert_eq!(troubles(&node).await, [""; 0]);
        mock.respond_to_list_with(vec![Step::Hang]);
        wait_for_troubles(&node, &["node/p: did not"]).await;
        mock.go_on();
    };
    let (answer, ()) = tokio::join!(post(&node, CHAT, &hello), hang);
    assert_eq!(answer.status, 200);
}

#[tokio::test(start_paused = true)]
async fn every_node_lists_the_servers_with_their_requests_in_flight() {
    let mock = Mock::with(&["a"]).await;
    mock.respond_with(vec![Step::Await, answer(200, "{}")]);
    let gateway = with_providers("gateway", &[]).start().await;
    let one = with_providers("one", &[openai("p", &mock)])
        .seed(&gateway)
        .start()
        .await;
    wait_for_members(&[&gateway, &one]).await;
    let servers = async || -> Vec<String> {
        let list = gateway.servers().await;
        let models = list.by_model();
        let models = models.iter().flat_map(|(model, servers)| {
            servers
                .iter()
                .map(move |server| format!("{model} {server}"))
        });
        models.collect()
    };
    let hello = json!({"model": "a", "messages": [{"role": "user", "content": "hello"}]});
    let hello = hello.to_string();
    let look = async {
        eventually("the server has the request", || mock.requests().len() == 1).await;
        eventually("the request is listed", async || {
            servers().await == ["a one/p (1 running)"]
        })
        .await;
        mock.go_on();
    };
    let (answer, ()) = tokio::join!(post(&gateway, CHAT, &hello), look);
    assert_eq!(answer.status, 200);
}

#[tokio::test(start_paused = true)]
async fn the_servers_of_a_dead_node_are_not_listed_as_healthy() {
    let mock = Mock::with(&["a"]).await;
    let gateway = with_providers("gateway", &[]).start().await;
    let one = with_providers("one", &[openai("p", &mock)])
        .seed(&gateway)
        .start()
        .await;
    wait_for_members(&[&gateway, &one]).await;
    let wait_for = async |expected: Option<&str>| {
        eventually("the server has that state", async || {
            let list = gateway.servers().await;
            let models = list.by_model();
            ok_if(
                models
                    .get("a")
                    .is_some_and(|servers| servers[0].trouble == expected),
                format!("{list:?}"),
            )
        })
        .await;
    };
    wait_for(None).await;
    one.kill().await;
    wait_for(Some("its node is dead")).await;
}

#[tokio::test(start_paused = true)]
async fn changed_providers_are_used_without_a_restart() {
    let (old, new) = (Mock::with(&["a"]).await, Mock::with(&["b"]).await);
    for mock in [&old, &new] {
        mock.respond_with(vec![answer(200, "{}")]);
    }
    let folder = TempDir::new().unwrap();
    let node = with_providers("node", &[openai("old", &old)])
        .folder(&folder)
        .start()
        .await;
    let status = async |model: &str| {
        let body = json!({"model": model, "messages": [{"role": "user", "content": "hello"}]});
        post(&node, CHAT, &body.to_string()).await
    };
    assert_eq!(status("a").await.status, 200);
    // A file with an error changes nothing.
    let file = folder.path().join("runtime.yaml");
    let valid = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, valid.replace("providers", "provider")).unwrap();
    eventually("the file is read", async || {
        let metrics = node.metrics().await;
        metrics.contains("configuration_loads_total{result=\"refused\"} 1")
    })
    .await;
    assert_eq!(status("a").await.status, 200);
    let (old, new) = (openai("old", &old), openai("new", &new));
    std::fs::write(&file, valid.replace(&old, &format!("{old}, {new}"))).unwrap();
    eventually("the new provider is used", async || {
        status("b").await.status == 200
    })
    .await;
    assert_eq!(status("a").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_misspelled_name_is_answered_with_a_similar_one() {
    let mock = Mock::with(&["llama3.2:3b", "phi4:latest"]).await;
    let agent = "model: {primary: {provider: p, model: m}}";
    let gateway = with_providers("gateway", &[]).start().await;
    let one = with_providers("one", &[openai("p", &mock)])
        .seed(&gateway)
        .agent("coder", agent)
        .start()
        .await;
    wait_for_members(&[&gateway, &one]).await;
    let question = r#"{"query": "hello"}"#;
    for node in [&gateway, &one] {
        let answer = post(node, "/v1/agents/codr/run", question).await;
        assert_eq!(answer.status, 404);
        assert!(answer.detail().ends_with("did you mean \"coder\"?"));
    }
    for (model, similar) in [
        ("lama3.2:3b", "llama3.2:3b"),
        ("llama3.2", "llama3.2:3b"),
        ("phi", "phi4"),
    ] {
        let body = json!({"model": model, "messages": [{"role": "user", "content": "hello"}]});
        for node in [&gateway, &one] {
            let answer = post(node, CHAT, &body.to_string()).await;
            let error: Value = answer.json().unwrap();
            let message = error["error"]["message"].as_str().unwrap();
            let expected = format!("did you mean {similar:?}?");
            assert!(message.ends_with(&expected), "{message}");
        }
    }
}

/// How often these nodes have asked each other for lists: the owner for its own, and anybody for all.
async fn lists_asked_for(nodes: &[Daemon]) -> [usize; 2] {
    let mut asked = [0; 2];
    for node in nodes {
        let metrics = node.metrics().await;
        for (asked, call) in asked.iter_mut().zip(["servers", "lists"]) {
            let series = format!("requests_total{{route=\"/v1/mesh/{call}\"");
            let counts = metrics.lines().filter(|line| line.contains(&series));
            let counts = counts.map(|line| line.rsplit(' ').next().unwrap());
            *asked += counts
                .map(|count| count.parse::<usize>().unwrap())
                .sum::<usize>();
        }
    }
    asked
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_node_gets_the_lists_of_many_members_from_a_few() {
    const MEMBERS: usize = 12;
    let mut nodes = vec![steady_member("node-0", &[], "").await];
    for n in 1..MEMBERS {
        nodes.push(steady_member(&format!("node-{n}"), &[&nodes[0]], "").await);
    }
    wait_for_members(&nodes.iter().collect::<Vec<_>>()).await;
    let before = lists_asked_for_until_all_are_known(&nodes, &nodes).await;
    // Nodes that start in the same instant have few lists to pass on, but even they need not all ask each other.
    let [of_owners, of_anybody] = before;
    let pairs = MEMBERS * (MEMBERS - 1);
    assert!(of_owners < pairs && of_anybody > 0, "{before:?}");

    let new = [steady_member("new", &[&nodes[0]], "").await];
    eventually("it asks for all lists", async || {
        lists_asked_for(&nodes).await[1] != before[1]
    })
    .await;
    let after = lists_asked_for_until_all_are_known(&new, &nodes).await;
    assert!(after[0] - before[0] < MEMBERS / 2, "{before:?} {after:?}");
}

/// How often the `asked` nodes have been asked for lists when the `asking` ones know all.
async fn lists_asked_for_until_all_are_known(asking: &[Daemon], asked: &[Daemon]) -> [usize; 2] {
    eventually("they stop asking", async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let before = lists_asked_for(asked).await;
        // For this, a node asks for what it does not know.
        for node in asking {
            assert_eq!(get(node, "/v1/system/status").await.status, 200);
        }
        ok_if(lists_asked_for(asked).await == before, before)
    })
    .await
}
