//! `docs/reference/metrics.md` lists the metrics as real nodes export them. After a change, `UPDATE_DOCS=1 cargo test reference` writes the lists.
//!
//! A node omits a metric that has no series yet. So the names come from the sources, and the test fails unless a node exports each of them.

use crate::mesh::key as mesh_key;
use crate::support::collector::collector;
use crate::support::{CHAT, TestNode, eventually, get, post, start_node, wait_for_members};
use astromeshd::Daemon;
use lab::servers::scripted::reply_json;
use lab::servers::vendors::ModelServer;
use maia::key::Key;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;

const PREFIX: &str = "astromesh_";

/// The metrics that may be missing on a node, and when it exports them. `export_all` brings each of these conditions about.
const CONDITIONS: [(&str, &str); 27] = [
    ("agent_slots", HAS_AGENTS),
    ("agent_slots_used", HAS_AGENTS),
    ("asleep", "while another member's machine is asleep"),
    (
        "attempts_total",
        "after the first request to an agent or a model",
    ),
    ("certificate_end_seconds", "with `spec.api.tls`"),
    ("client_tokens_total", FIRST_ANSWER),
    ("gossip_bytes_total", FIRST_GOSSIP),
    ("gossip_exchange_duration_seconds", FIRST_GOSSIP),
    ("gossip_messages_total", FIRST_GOSSIP),
    ("leader", "while the node sees a leader"),
    ("mesh_events_total", "after the first event"),
    (
        "model_cached_tokens_total",
        "after the first answer that reports them",
    ),
    (
        "model_copies",
        "if at least two members manage Ollama servers",
    ),
    (
        "model_first_token_seconds",
        "after the first streamed answer of one of its models",
    ),
    ("model_tokens_total", FIRST_ANSWER),
    ("provider_slots", "for each server with a limit"),
    ("provider_slots_guessed", HAS_MODELS),
    ("provider_slots_used", HAS_MODELS),
    (
        "queue_wait_seconds",
        "after the first request of a client to an agent or a model",
    ),
    ("replica_errors_total", FIRST_RUN),
    ("replica_requests_total", FIRST_RUN),
    ("request_duration_seconds", FIRST_RESPONSE),
    ("requests_total", FIRST_RESPONSE),
    ("service_replicas", KNOWS_SERVICES),
    ("service_state", KNOWS_SERVICES),
    ("trace_spans_total", "with [traces](logs.md#traces)"),
    ("turned_away_total", "after the first rejection"),
];
const FIRST_ANSWER: &str = "after the first answer of one of its models";
const FIRST_GOSSIP: &str = "after the first gossip request";
const FIRST_RESPONSE: &str = "after the first response";
const FIRST_RUN: &str = "after the first request to one of its agents or models";
const KNOWS_SERVICES: &str = "if it has the service `api`, and knows an agent or a model";
const HAS_AGENTS: &str = "if it hosts agents";
const HAS_MODELS: &str = "if it serves models";

/// Labels with a fixed set of values, all of which the page lists.
const ENUMERATED: [&str; 12] = [
    "at",
    "bound",
    "call",
    "cause",
    "direction",
    "event",
    "for",
    "kind",
    "outcome",
    "result",
    "status",
    "what",
];

/// A metric in the response of `/metrics`.
#[derive(Debug, Default)]
struct Metric {
    help: String,
    kind: String,
    /// The values of each label, including `le` of a histogram.
    labels: BTreeMap<String, BTreeSet<String>>,
}

/// Metrics by their names without the prefix.
type Metrics = BTreeMap<String, Metric>;

async fn scrape(node: &Daemon) -> Metrics {
    let answer = get(node, "/metrics").await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let text = String::from_utf8(answer.body).unwrap();
    let blocks = text.split("# HELP ").skip(1);
    blocks.map(parse_metric).collect()
}

/// Reads the lines of one metric, from after `# HELP `.
fn parse_metric(block: &str) -> (String, Metric) {
    let mut lines = block.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
    let mut metric = Metric {
        help: help.to_owned(),
        kind: kind.to_owned(),
        ..Metric::default()
    };
    let label_sets = lines.filter_map(|line| Some(line.split_once('{')?.1.rsplit_once("\"}")?.0));
    for pair in label_sets.flat_map(|set| set.split("\",")) {
        let (label, value) = pair.split_once("=\"").unwrap();
        let values = metric.labels.entry(label.to_owned()).or_default();
        values.insert(value.to_owned());
    }
    (name.strip_prefix(PREFIX).unwrap().to_owned(), metric)
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The Rust files in `folder` and below it, without those of tests.
fn sources(folder: &Path) -> Vec<String> {
    let paths = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    let read = |path: PathBuf| match path.extension() {
        Some(extension) if extension == "rs" => vec![fs::read_to_string(path).unwrap()],
        _ if path.is_dir() && !path.ends_with("tests") => sources(&path),
        _ => Vec::new(),
    };
    paths.flat_map(read).collect()
}

/// The names under which `sources` register metrics: directly, or with a method of `Reading`.
fn registered_names(sources: &[String]) -> BTreeSet<&str> {
    let reading = include_str!("../../../astromesh-core/telemetry/src/metrics/reading.rs");
    let methods = reading.split("pub fn ").skip(1);
    let methods = methods.filter_map(|rest| rest.split(['(', '<']).next());
    let methods: Vec<_> = methods.chain(["register"]).collect();
    let has_registry = |source: &&String| source.contains("Registry") || source.contains("Reading");
    let mut names = BTreeSet::new();
    for source in sources.iter().filter(has_registry) {
        for method in &methods {
            let arguments = source.split(&*format!(".{method}(")).collect::<Vec<_>>();
            let texts = arguments.into_iter().skip(1);
            let texts = texts.filter_map(|rest| rest.trim_start().strip_prefix('"'));
            names.extend(texts.filter_map(|rest| rest.split('"').next()));
        }
    }
    names
}

/// An exported name without the suffix that the registry adds.
fn registered_name(name: &str) -> &str {
    let stem = name.strip_suffix("_total");
    stem.or(name.strip_suffix("_info")).unwrap_or(name)
}

/// Uses all features that have metrics, until one node exports `names`. Returns its metrics at its start, and at that time.
async fn export_all(names: &BTreeSet<&str>) -> (Metrics, Metrics) {
    let (folder, key) = (TempDir::new().unwrap(), Key::generate());
    let certificate = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let private_key = certificate.signing_key.serialize_pem();
    fs::write(folder.path().join("tls.key"), private_key).unwrap();
    fs::write(folder.path().join("tls.crt"), certificate.cert.pem()).unwrap();
    let usage = json!({"prompt_tokens": 9, "prompt_tokens_details": {"cached_tokens": 8}});
    let choice =
        json!({"message": {"role": "assistant", "content": "hello"}, "finish_reason": "stop"});
    let completion = json!({"choices": [choice], "usage": usage});
    let ollama =
        ModelServer::Ollama.start_with(&["m:8b"], move |_, _| reply_json(200, &completion));
    let (ollama, collector) = (ollama.await, collector().await);
    let (key_text, traces) = (key.expose(), collector.url(""));
    let variables = [
        ("ASTROMESH_KEY", &*key_text),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &*traces),
    ];
    let member = |name| {
        TestNode::new(name)
            .mesh("gossip_interval: 0.2, stable_after: 1")
            .api("trust_local: true")
            .provider(&ModelServer::Ollama.provider("ollama", &ollama))
            .variables(&variables)
    };
    let place = folder.path().display();
    let tls = format!("tls: {{certificate: {place}/tls.crt, key: {place}/tls.key}}");
    let node = member("node").api(&tls).start().await;
    let at_start = scrape(&node).await;

    // The node is still alone, so it runs these requests itself.
    let chat = json!({
        "model": "echo", "messages": [{"role": "user", "content": "hello"}],
        "stream": true, "stream_options": {"include_usage": true},
    });
    let answer = post(&node, CHAT, &chat.to_string()).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let chat = json!({"model": "m:8b", "messages": [{"role": "user", "content": "hello"}]});
    let answer = post(&node, CHAT, &chat.to_string()).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let mut unreadable = lab::connect(node.address()).await;
    unreadable.write_all(b"no HTTP\r\n\r\n").await.unwrap();

    let awake = member("awake").seed(&node).start().await;
    let sleeper = member("sleeper").seed(&node).start().await;
    wait_for_members(&[&node, &awake, &sleeper]).await;
    let (member, url) = (mesh_key::client(&[&key]), sleeper.url());
    let announcement = json!({"asleep": true});
    let answer = member.post(&url, "/v1/mesh/sleep", &announcement).await;
    let _: Value = answer.unwrap();

    let what =
        "all metrics are exported: bring that about in `export_all`, and say when in `CONDITIONS`";
    let metrics = eventually(what, async || {
        let metrics = scrape(&node).await;
        let exported: BTreeSet<_> = metrics.keys().map(|name| registered_name(name)).collect();
        let unknown: Vec<_> = exported.difference(names).collect();
        assert!(unknown.is_empty(), "not found in the sources: {unknown:?}");
        let missing: Vec<_> = names.difference(&exported).collect();
        if missing.is_empty() {
            Ok(metrics)
        } else {
            Err(format!("{missing:?} are missing"))
        }
    })
    .await;
    (at_start, metrics)
}

fn condition(name: &str) -> Option<&'static str> {
    let found = CONDITIONS.iter().find(|(known, _)| *known == name);
    found.map(|(_, condition)| *condition)
}

impl Metric {
    /// The labels, without that of the buckets.
    fn own_labels(&self) -> impl Iterator<Item = (&String, &BTreeSet<String>)> {
        self.labels.iter().filter(|(label, _)| *label != "le")
    }
}

/// The table of the metrics whose names pass `is_listed`.
fn table(metrics: &Metrics, is_listed: impl Fn(&str) -> bool) -> String {
    let mut lines =
        vec!["| metric | type | labels | meaning |\n| --- | --- | --- | --- |".to_owned()];
    for (name, metric) in metrics.iter().filter(|(name, _)| is_listed(name)) {
        let labels = metric.own_labels().map(|(label, _)| format!("`{label}`"));
        let labels = labels.collect::<Vec<_>>().join(", ");
        let when = condition(name).map(|when| format!(" The node exports it {when}."));
        let (kind, help, when) = (&metric.kind, &metric.help, when.unwrap_or_default());
        lines.push(format!(
            "| `{PREFIX}{name}` | {kind} | {labels} | {help}{when} |"
        ));
    }
    lines.join("\n")
}

fn buckets(metrics: &Metrics) -> String {
    let limits = metrics.values().filter_map(|it| it.labels.get("le"));
    let limits: BTreeSet<_> = limits.collect();
    assert_eq!(limits.len(), 1, "the page has one list of buckets");
    let limits = limits.into_iter().flatten().map(|it| it.parse().unwrap());
    let mut limits: Vec<f64> = limits.filter(|it: &f64| it.is_finite()).collect();
    limits.sort_by(f64::total_cmp);
    let limits: Vec<_> = limits.iter().map(f64::to_string).collect();
    let limits = limits.join(", ");
    format!("All histograms have buckets with these upper limits, in seconds: {limits}.")
}

/// The words in backticks.
fn code_words(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The part of the page from `heading` to the next heading.
fn section<'a>(page: &'a str, heading: &str) -> Option<&'a str> {
    let (_, rest) = page.split_once(&format!("# {heading}\n"))?;
    rest.split("\n#").next()
}

/// Each label has a row on the page. An enumerated one has the values that the node has exported, and only values that the sources have.
fn check_labels(page: &str, metrics: &Metrics, sources: &[String]) {
    let rows = section(page, "Labels").unwrap();
    let is_in_sources = |value: &str| {
        // The value of `call` is the end of a path.
        let texts = [format!("\"{value}\""), format!("\"/v1/mesh/{value}\"")];
        let has_text = |source: &String| texts.iter().any(|text| source.contains(text));
        sources.iter().any(has_text)
    };
    for (name, metric) in metrics {
        for (label, exported) in metric.own_labels() {
            let (start, named) = (format!("| `{label}` |"), format!("`{name}`"));
            let is_its_row = |row: &&str| row.starts_with(&start) && row.contains(&named);
            let row = rows.lines().find(is_its_row);
            let row = row.unwrap_or_else(|| panic!("the labels lack {label} of {name}"));
            if !ENUMERATED.contains(&label.as_str()) {
                continue;
            }
            // Long lists of values have a table of their own.
            let cells: Vec<_> = match section(page, &format!("Values of {label}")) {
                Some(table) => table
                    .lines()
                    .filter_map(|it| it.split('|').nth(1))
                    .collect(),
                None => row.split('|').skip(3).collect(),
            };
            let listed: BTreeSet<_> = cells.into_iter().flat_map(code_words).collect();
            for value in exported {
                assert!(listed.contains(&**value), "{name}: {label} lacks {value}");
            }
            for value in listed {
                assert!(is_in_sources(value), "{name}: {label} is never {value}");
            }
        }
    }
}

/// Each metric that `text` names exists, and has the labels in the braces after it. `job` and `instance` are those of Prometheus.
fn check_names(file: &str, text: &str, metrics: &Metrics) {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut count = 0;
    for rest in text.split(PREFIX).skip(1) {
        let (name, rest) = rest.split_at(rest.find(|c| !is_in_name(c)).unwrap());
        if name.is_empty() {
            continue;
        }
        let suffixes = ["_bucket", "_sum", "_count"].into_iter();
        let mut stems = suffixes.filter_map(|suffix| metrics.get(name.strip_suffix(suffix)?));
        let histogram = stems.find(|metric| metric.kind == "histogram");
        let metric = metrics.get(name).or(histogram);
        let metric = metric.unwrap_or_else(|| panic!("{file}: there is no {PREFIX}{name}"));
        let matchers = rest.strip_prefix('{').and_then(|it| it.split('}').next());
        for matcher in matchers.into_iter().flat_map(|it| it.split("\",")) {
            let label = matcher.trim().split(|c| !is_in_name(c)).next().unwrap();
            let exists = metric.labels.contains_key(label) || ["job", "instance"].contains(&label);
            assert!(exists, "{file}: {PREFIX}{name} has no label {label}");
        }
        count += 1;
    }
    assert!(count > 0, "{file} names no metric");
}

#[tokio::test(start_paused = true)]
async fn the_page_has_all_metrics_and_queries_name_only_those() {
    let mut sources = sources(&repository().join("astromesh-core"));
    sources.extend(self::sources(&repository().join("astromeshd/src")));
    let (of_member, metrics) = export_all(&registered_names(&sources)).await;
    let gateway = start_node("alone", "services: {agents: false, inference: false}").await;
    let of_any_node = scrape(&gateway).await;
    for (name, _) in CONDITIONS {
        let is_conditional = metrics.contains_key(name) && !of_any_node.contains_key(name);
        assert!(is_conditional, "remove {name} from `CONDITIONS`");
    }
    let needs_mesh = |name: &str| !of_any_node.contains_key(name) && condition(name).is_none();
    for name in metrics.keys().filter(|name| needs_mesh(name)) {
        assert!(of_member.contains_key(name), "add {name} to `CONDITIONS`");
    }
    let parts = [
        ("node", table(&metrics, |it| of_any_node.contains_key(it))),
        ("member", table(&metrics, needs_mesh)),
        ("conditional", table(&metrics, |it| condition(it).is_some())),
        ("buckets", buckets(&metrics)),
    ];
    let page = lab::check_generated_page("reference/metrics.md", &parts);

    sources.extend(self::sources(&repository().join("maia/src")));
    check_labels(&page, &metrics, &sources);
    check_names("reference/metrics.md", &page, &metrics);
    for file in ["alerts.yml", "grafana/astromesh.json"] {
        let text = fs::read_to_string(repository().join("recipes/monitoring").join(file));
        check_names(file, &text.unwrap(), &metrics);
    }
}

#[test]
#[ignore = "needs promtool"]
fn prometheus_accepts_the_alerts_of_the_page() {
    let page = fs::read_to_string(repository().join("docs/reference/metrics.md")).unwrap();
    let (_, rest) = page.split_once("```yaml\n").unwrap();
    let (rules, _) = rest.split_once("```").unwrap();
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("rules.yml");
    fs::write(&path, rules).unwrap();
    let mut promtool = Command::new("promtool");
    let output = promtool.args(["check", "rules"]).arg(path).output();
    let output = output.expect("this test needs promtool");
    assert!(output.status.success(), "{output:?}");
}
