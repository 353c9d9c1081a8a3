//! Agent files: valid files, errors, and changes while a node runs.

use astromesh_core::config::agent::folder::Folder;
use astromesh_core::config::agent::tool::ToolKind;
use astromesh_core::config::agent::{Agent, AgentKind, Pattern};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

fn file(spec: &str) -> String {
    format!("apiVersion: astromesh/v1\nkind: Agent\nmetadata:\n  name: coder\nspec:\n{spec}")
}

fn model(spec: &str) -> String {
    file(&format!(
        "  model: {{primary: {{provider: ollama, model: qwen}}}}\n{spec}"
    ))
}

fn agent(spec: &str) -> Agent {
    Agent::parse(Path::new("coder.agent.yaml"), &file(spec)).expect("a valid agent")
}

#[test]
fn an_agent_file_with_a_model_is_parsed() {
    let agent = agent(
        "  identity: {display_name: Coder, description: writes code}
  model:
    primary: {provider: ollama, model: qwen, endpoint: 'http://ollama:11434', parameters: {temperature: 0.1}}
  prompts: {system: You write code.}
  orchestration: {pattern: react, max_iterations: 5, timeout_seconds: 30}
  tools:
    - {name: datetime_now}
    - {name: http_request, allow: [api.example.com, 10.0.0.0/8], timeout_seconds: 5}
    - {name: search, url: 'http://127.0.0.1:9000/search', description: finds things, parameters: {type: object}}
  idempotent: true
",
    );
    assert_eq!(agent.name.as_str(), "coder");
    assert_eq!(agent.description.as_deref(), Some("writes code"));
    assert!(agent.idempotent);
    let AgentKind::Llm(llm) = agent.kind else {
        panic!("the agent must have a model");
    };
    assert_eq!(
        (llm.provider.as_deref(), llm.model.as_str()),
        (Some("ollama"), "qwen")
    );
    assert_eq!(
        llm.endpoint.expect("it was set").to_string(),
        "http://ollama:11434/"
    );
    assert_eq!(llm.parameters["temperature"], 0.1);
    assert_eq!(llm.system_prompt.as_deref(), Some("You write code."));
    assert_eq!(llm.orchestration.max_iterations, Some(5));
    assert_eq!(llm.orchestration.timeout, Some(Duration::from_secs(30)));
    assert_eq!(llm.orchestration.pattern, Some(Pattern::React));
    let names: Vec<_> = llm.tools.iter().map(|tool| tool.name.as_str()).collect();
    assert_eq!(names, ["datetime_now", "http_request", "search"]);
    assert_eq!(llm.tools[0].timeout, None);
    assert_eq!(llm.tools[1].timeout, Some(Duration::from_secs(5)));
    let ToolKind::HttpRequest { allow } = &llm.tools[1].kind else {
        panic!("the tool must send HTTP requests");
    };
    assert_eq!(allow.to_string(), "api.example.com, 10.0.0.0/8");
    let ToolKind::Remote {
        url, parameters, ..
    } = &llm.tools[2].kind
    else {
        panic!("the tool must have a URL");
    };
    assert_eq!(url.path(), "/search");
    assert_eq!(parameters["type"], "object");
}

#[test]
fn the_provider_echo_needs_no_model() {
    let agent = agent("  model: {primary: {provider: echo}}\n");
    assert!(!agent.idempotent);
    let AgentKind::Llm(llm) = agent.kind else {
        panic!("the agent must have a model");
    };
    assert_eq!(
        (llm.provider.as_deref(), llm.model.as_str()),
        (Some("echo"), "echo")
    );
}

#[test]
fn an_agent_file_with_a_server_is_parsed() {
    let agent = agent("  http: {url: 'http://127.0.0.1:9000/run?fast=1', health: /healthz}\n");
    let AgentKind::Http { url, health, .. } = agent.kind else {
        panic!("the agent must have a server");
    };
    assert_eq!(url.to_string(), "http://127.0.0.1:9000/run?fast=1");
    assert_eq!(health.path.expect("it was set").path(), "/healthz");
    assert_eq!(
        (health.timeout.as_secs(), health.interval.as_secs()),
        (5, 1)
    );
}

#[test]
fn the_health_check_has_a_timeout_and_an_interval() {
    let agent = agent("  http: {url: 'http://a', health_timeout: 20, health_interval: 1m}\n");
    let AgentKind::Http { health, .. } = agent.kind else {
        panic!("the agent must have a server");
    };
    assert_eq!(
        (health.timeout.as_secs(), health.interval.as_secs()),
        (20, 60)
    );
}

#[test]
fn an_error_has_its_line_and_key() {
    for (text, message) in [
        (
            file("  http: {url: /run}\n"),
            "6: spec.http.url: expected an http or https URL",
        ),
        (
            file("  model: {primary: {provider: ollama}}\n"),
            r#"6: spec.model.primary: missing key "model""#,
        ),
        (
            file("  idempotent: true\n"),
            "5: spec: expected either model.primary or http.url",
        ),
        (
            file("  http: {url: 'http://a'}\n  model: {primary: {provider: echo}}\n"),
            "5: spec: expected either model.primary or http.url",
        ),
        (
            file("  model: qwen3:8b\n"),
            r#"6: spec.model: expected a map, as in model: {primary: {model: "qwen3:8b"}}"#,
        ),
        (
            file("  model: {primary: fox}\n"),
            r#"6: spec.model.primary: expected a map, as in model: {primary: {model: "fox"}}"#,
        ),
        (
            file("  model:\n    primary:\n      model:fox\n"),
            "7: spec.model.primary: write a space after the colon",
        ),
        (
            file("  orchestraton: {}\n"),
            r#"6: spec.orchestraton: unknown key; did you mean "orchestration"?"#,
        ),
        (
            file("  http: {url: 'http://a', health: healthz}\n"),
            "6: spec.http.health: expected a path, such as /healthz",
        ),
        (
            file("  http: {url: 'http://a'}\n  tools: [{name: datetime_now}]\n"),
            "7: spec.tools: remove them",
        ),
        (
            model("  orchestration: {pattern: herd}\n"),
            r#"7: spec.orchestration.pattern: unknown value; expected one of react, plan_and_execute"#,
        ),
        (
            model("  orchestration: {max_iterations: 0}\n"),
            "7: spec.orchestration.max_iterations: expected at least 1",
        ),
        (
            model("  tools: [{name: datetime}]\n"),
            "7: spec.tools.0: expected datetime_now alone, http_request with allow, or another name with url",
        ),
        (
            model("  tools: [{name: http_request}]\n"),
            "7: spec.tools.0: expected",
        ),
        (
            model("  tools: [{name: datetime_now, url: 'http://a'}]\n"),
            "7: spec.tools.0: expected",
        ),
        (
            model("  tools:\n    - name: http_request\n      allow: [http://a]\n"),
            "9: spec.tools.0.allow.0: expected a host, *.domain, an address",
        ),
        (
            model("  tools: [{name: a, url: 'http://a'}, {name: a, url: 'http://a'}]\n"),
            r#"7: spec.tools.1.name: the name "a" is already in use"#,
        ),
        (
            model("  tools: [{name: a b, url: 'http://a'}]\n"),
            "7: spec.tools.0: expected a name of 1 to 64 characters",
        ),
        (
            model("").replace("coder", "two words"),
            "4: metadata.name: expected 1 to 64 characters of A-Z a-z 0-9 . _ : -, found \"two words\"",
        ),
        (
            file("").replace("Agent", "RuntimeConfig"),
            r#"2: kind: expected "Agent""#,
        ),
        (
            model("").replace("name: coder", "version: 1"),
            "3: metadata.name: expected",
        ),
    ] {
        let path = Path::new("coder.agent.yaml");
        let error = Agent::parse(path, &text)
            .expect_err("an invalid file")
            .to_string();
        let expected = format!("coder.agent.yaml:{message}");
        assert!(error.starts_with(&expected), "{error}\n{expected}\n{text}");
    }
}

/// A folder of agent files, and the agents read from it.
struct TestFolder {
    dir: tempfile::TempDir,
    folder: Folder,
}

impl TestFolder {
    fn with(files: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        for (file_name, name) in files {
            write(dir.path(), file_name, name);
        }
        let folder = Folder::open(dir.path()).expect("valid agent files");
        Self { dir, folder }
    }

    fn path(&self, file_name: &str) -> PathBuf {
        self.dir.path().join(file_name)
    }

    fn names(&self) -> Vec<&str> {
        let agents = self.folder.agents().into_iter();
        agents.map(|agent| agent.name.as_str()).collect()
    }

    /// Polls twice, because changes are read at the second poll. Returns the new errors and whether the agents changed.
    fn poll(&mut self) -> (Vec<String>, bool) {
        let polls = [self.folder.poll(), self.folder.poll()];
        let errors = match polls.iter().any(|poll| poll.files) {
            true => self.folder.rejected(),
            false => &[],
        };
        let errors = errors.iter().map(|file| file.reason.clone()).collect();
        (errors, polls.iter().any(|poll| poll.agents))
    }
}

fn write(dir: &Path, file_name: &str, name: &str) {
    let text = file("  model: {primary: {provider: echo}}\n").replace("coder", name);
    fs::write(dir.join(file_name), text).expect("it can be written");
}

fn read_error(dir: &Path) -> String {
    let opened = Folder::open(dir);
    opened.expect_err("the folder must be rejected").to_string()
}

#[test]
fn agents_are_sorted_by_name_and_duplicates_are_rejected() {
    let folder = TestFolder::with(&[("a.agent.yaml", "zoe"), ("b.agent.yaml", "ana")]);
    fs::write(folder.path("README.md"), "not an agent").expect("it can be written");
    assert_eq!(folder.names(), ["ana", "zoe"]);

    write(folder.dir.path(), "c.agent.yaml", "zoe");
    assert_eq!(
        read_error(folder.dir.path()),
        format!(
            "{}: metadata.name: {} has an agent zoe too",
            folder.path("c.agent.yaml").display(),
            folder.path("a.agent.yaml").display()
        )
    );
}

#[cfg(unix)]
#[test]
fn files_that_editors_and_copies_leave_are_not_read() {
    let folder = TestFolder::with(&[("coder.agent.yaml", "coder")]);
    let link = folder.path(".#coder.agent.yaml");
    std::os::unix::fs::symlink("ana@laptop.4711:1700000000", link).expect("it can be made");
    fs::write(folder.path("._coder.agent.yaml"), b"\0\x05\x16\x07\xff").expect("it can be written");
    let opened = Folder::open(folder.dir.path()).expect("hidden files are not read");
    assert_eq!(opened.agents().len(), 1);
}

#[test]
fn a_folder_may_be_created_later() {
    let dir = tempfile::tempdir().expect("a folder");
    let later = dir.path().join("agents");
    let mut folder = Folder::open(&later).expect("a missing folder is allowed");
    assert!(folder.agents().is_empty());
    fs::create_dir(&later).expect("it can be made");
    write(&later, "a.agent.yaml", "ana");
    assert!(!folder.poll().agents, "the file may be incomplete");
    assert!(folder.poll().agents);
    assert_eq!(folder.agents().len(), 1);
    fs::write(dir.path().join("file"), "").expect("it can be written");
    assert!(read_error(&dir.path().join("file")).starts_with("cannot read"));
}

#[test]
fn added_changed_and_removed_agent_files_are_noticed() {
    let mut folder = TestFolder::with(&[("a.agent.yaml", "ana")]);
    assert_eq!(folder.poll(), (vec![], false));
    write(folder.dir.path(), "b.agent.yaml", "bob");
    assert_eq!(folder.poll(), (vec![], true));
    assert_eq!(folder.names(), ["ana", "bob"]);
    write(folder.dir.path(), "a.agent.yaml", "anastasia");
    assert_eq!(folder.poll(), (vec![], true));
    assert_eq!(folder.names(), ["anastasia", "bob"]);
    fs::rename(folder.path("b.agent.yaml"), folder.path("c.agent.yaml")).expect("it can be moved");
    folder.poll();
    assert_eq!(folder.names(), ["anastasia", "bob"]);
    fs::remove_file(folder.path("c.agent.yaml")).expect("it can be removed");
    assert_eq!(folder.poll(), (vec![], true));
    assert_eq!(folder.names(), ["anastasia"]);
}

#[test]
fn an_invalid_file_causes_one_error_and_keeps_its_agent() {
    let mut folder = TestFolder::with(&[("a.agent.yaml", "ana")]);
    let path = folder.path("a.agent.yaml");
    fs::write(&path, file("  http: {}\n")).expect("it can be written");
    let (errors, changed) = folder.poll();
    let named = format!(
        r#"{}:6: spec.http: missing key "url"; the previous version of this agent stays in use"#,
        path.display()
    );
    assert_eq!((errors, changed), (vec![named], false));
    assert_eq!(folder.poll(), (vec![], false));
    assert_eq!(folder.names(), ["ana"]);
    assert_eq!(folder.folder.rejected()[0].name, "ana");
    write(folder.dir.path(), "a.agent.yaml", "ana");
    assert_eq!(folder.poll(), (vec![], false), "the agent has not changed");
    assert!(folder.folder.rejected().is_empty());
}

/// The name is that in the file, as far as it can be read, because people run the agent by it.
#[test]
fn a_file_that_is_not_used_is_reported_with_the_name_of_its_agent() {
    let mut folder = TestFolder::with(&[
        ("a.agent.yaml", "ana"),
        ("b.yaml", "bob"),
        ("c.agent.yml", "coder"),
        ("d.agent.yaml.txt", "dora"),
        ("E.Agent.YAML", "eve"),
        (".f.yaml", "fay"),
        ("notes.txt", "nobody"),
    ]);
    let rejected = |folder: &TestFolder| {
        let files = folder.folder.rejected().iter();
        let files = files.map(|file| (file.name.clone(), file.reason.clone()));
        files.collect::<Vec<_>>()
    };
    let misnamed = |name: &str, file_name: &str| {
        let reason = "agent files end with .agent.yaml; rename it";
        let path = folder.path(file_name);
        (name.to_owned(), format!("{}: {reason}", path.display()))
    };
    let expected = [
        misnamed("eve", "E.Agent.YAML"),
        misnamed("bob", "b.yaml"),
        misnamed("coder", "c.agent.yml"),
        misnamed("dora", "d.agent.yaml.txt"),
    ];
    assert_eq!(rejected(&folder), expected);
    assert_eq!(folder.names(), ["ana"]);

    for (file_name, _) in [
        ("E.Agent.YAML", ""),
        ("b.yaml", ""),
        ("d.agent.yaml.txt", ""),
    ] {
        fs::remove_file(folder.path(file_name)).expect("it can be removed");
    }
    fs::rename(folder.path("c.agent.yml"), folder.path("c.agent.yaml")).expect("it can be moved");
    fs::write(folder.path("x.agent.yaml"), file("  modle: {}\n")).expect("it can be written");
    fs::write(folder.path("y.agent.yaml"), "kind: [").expect("it can be written");
    assert!(folder.poll().1);
    assert_eq!(folder.names(), ["ana", "coder"]);
    let names: Vec<String> = rejected(&folder)
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    assert_eq!(names, ["coder", "y"]);
}

#[test]
fn a_folder_that_cannot_be_read_any_more_is_reported_once() {
    let mut folder = TestFolder::with(&[("a.agent.yaml", "ana")]);
    let (dir, away) = (
        folder.dir.path().to_owned(),
        tempfile::tempdir().expect("a folder"),
    );
    let away = away.path().join("agents");
    fs::rename(&dir, &away).expect("it can be moved");
    fs::write(&dir, "").expect("it can be written");
    let (errors, changed) = folder.poll();
    assert!(!changed && errors.len() == 1, "{errors:?}");
    assert!(errors[0].starts_with("cannot read "), "{errors:?}");
    assert_eq!(folder.poll(), (vec![], false));
    assert_eq!(folder.names(), ["ana"]);
    fs::remove_file(&dir).expect("it can be removed");
    fs::rename(&away, &dir).expect("it can be moved");
    assert_eq!(folder.poll(), (vec![], false));
    assert!(folder.folder.rejected().is_empty());
}

#[test]
fn a_name_can_be_used_again_when_its_file_was_removed() {
    let mut folder = TestFolder::with(&[("a.agent.yaml", "ana")]);
    write(folder.dir.path(), "b.agent.yaml", "ana");
    let (errors, changed) = folder.poll();
    assert!(!changed && errors.len() == 1, "{errors:?}");
    assert!(errors[0].contains("has an agent ana too"), "{errors:?}");
    fs::remove_file(folder.path("a.agent.yaml")).expect("it can be removed");
    folder.poll();
    assert_eq!(folder.names(), ["ana"]);
}

/// Reading a pipe waits for somebody who writes to it.
#[test]
fn only_ordinary_files_are_read() {
    let mut folder = TestFolder::with(&[("a.agent.yaml", "ana")]);
    let pipe = folder.path("pipe.agent.yaml");
    let made = Command::new("mkfifo").arg(&pipe).status();
    assert!(made.expect("it runs").success());
    fs::write(folder.path("long.agent.yaml"), " ".repeat(2_000_000)).expect("it can be written");
    write(folder.dir.path(), "b.agent.yaml", "bob");
    let (errors, has_changed) = folder.poll();
    assert!(has_changed);
    assert_eq!(folder.names(), ["ana", "bob"]);
    assert!(errors[0].ends_with("at most 1048576 bytes"), "{errors:?}");
    assert!(
        errors[1].ends_with("expected an ordinary file"),
        "{errors:?}"
    );
}

#[test]
fn a_quoted_number_is_a_number_only_where_models_expect_one() {
    let parameters = "{temperature: '0.2', max_tokens: '50', top_p: high, user: '123'}";
    let spec = format!("  model: {{primary: {{provider: echo, parameters: {parameters}}}}}");
    let AgentKind::Llm(llm) = agent(&spec).kind else {
        panic!("the agent must have a model");
    };
    let expected =
        serde_json::json!({"temperature": 0.2, "max_tokens": 50, "top_p": "high", "user": "123"});
    assert_eq!(Some(&llm.parameters), expected.as_object());
}
