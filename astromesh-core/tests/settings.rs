//! Settings from profiles, files, variables and flags, and the order of precedence.

use astromesh_core::config::agent::Pattern;
use astromesh_core::config::settings::{
    Environment, FailureDetectorKind, Flags, HttpLimits, LogFormat, Origin, Service, Settings,
    Signed,
};
use log::LevelFilter;
use maia::Label;
use secrecy::ExposeSecret;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;

const HEAD: &str = "apiVersion: astromesh/v1\nkind: RuntimeConfig\n";

/// A folder with a `runtime.yaml` that has `spec`.
fn folder(spec: &str) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(
        folder.path().join("runtime.yaml"),
        format!("{HEAD}spec:\n{spec}"),
    )
    .expect("it can be written");
    folder
}

fn flags_for(folder: &TempDir) -> Flags {
    Flags {
        config: Some(folder.path().join("runtime.yaml")),
        ..Flags::default()
    }
}

fn load(flags: &Flags, environment: &Environment) -> Settings {
    Settings::load(flags, environment).expect("valid settings")
}

/// The settings of a file with `spec`, without variables and flags.
fn from_spec(spec: &str) -> Settings {
    load(&flags_for(&folder(spec)), &Environment::empty())
}

/// The settings of variables without a file.
fn from_variables(variables: &[(&str, &str)]) -> Settings {
    let start = Environment::empty();
    let environment = variables
        .iter()
        .fold(start, |all, (name, value)| all.with(name, value));
    load(&Flags::default(), &environment)
}

fn seeds(settings: &Settings) -> Vec<String> {
    let mesh = settings.mesh.as_ref().expect("the mesh is on");
    mesh.seeds.iter().map(ToString::to_string).collect()
}

#[test]
fn a_seed_on_the_command_line_turns_the_mesh_on() {
    let flags = Flags {
        seeds: vec!["10.0.0.1:8000".into(), "a:1,b:2".into()],
        ..Flags::default()
    };
    let worker = Environment::empty().with("ASTROMESH_ROLE", "worker");
    let overridden = Environment::empty()
        .with("ASTROMESH_MESH_ENABLED", "false")
        .with("ASTROMESH_SEEDS", "c:3");
    for (environment, profile) in [
        (Environment::empty(), "full"),
        (worker, "mesh-worker"),
        (overridden, "full"),
    ] {
        let settings = load(&flags, &environment);
        let expected = ["http://10.0.0.1:8000", "http://a:1", "http://b:2"];
        assert_eq!(seeds(&settings), expected);
        assert_eq!(settings.origin, Origin::BuiltIn(profile.into()));
        assert_eq!(settings.warnings, [""; 0]);
    }
}

#[test]
fn the_seeds_have_the_variable_of_release_0_40_too() {
    let on = ("ASTROMESH_MESH_ENABLED", "true");
    let old = ("ASTROMESH_MESH_SEEDS", "gateway:8000");
    let settings = from_variables(&[on, old]);
    assert_eq!(seeds(&settings), ["http://gateway:8000"]);
    assert_eq!(settings.warnings, [""; 0]);

    let settings = from_variables(&[on, old, ("ASTROMESH_SEEDS", "new:8000")]);
    assert_eq!(seeds(&settings), ["http://new:8000"]);
    let warning = "ASTROMESH_MESH_SEEDS is ignored, because ASTROMESH_SEEDS is set too";
    assert_eq!(settings.warnings, [warning]);

    let warning = "ASTROMESH_MESH_SEEDS is ignored, because the mesh is off; ASTROMESH_MESH_ENABLED=true turns it on";
    assert_eq!(from_variables(&[old]).warnings, [warning]);
}

#[test]
fn quoted_numbers_and_answers_are_read() {
    let settings =
        from_spec("  api: {port: '8001'}\n  mesh: {enabled: 'yes'}\n  limits: {headers: \"7\"}\n");
    assert_eq!(settings.api.port, 8001);
    assert!(settings.mesh.is_some());
    assert_eq!(settings.limits.headers, 7);
    let provider = "name: p, type: ollama, base_url: 'http://localhost:11434', parallel: '2'";
    let settings = from_spec(&format!("  providers: [{{{provider}}}]\n"));
    assert_eq!(settings.providers[0].parallel, Some(2));
}

#[test]
fn what_is_not_a_number_is_no_port() {
    for port in [".nan", "nan", "'nan'", ".inf", "'1.5'"] {
        let folder = folder(&format!("  api: {{port: {port}}}\n"));
        let error = Settings::load(&flags_for(&folder), &Environment::empty());
        let error = error.expect_err(port).to_string();
        assert!(error.contains("4: spec.api.port: expected"), "{error}");
    }
}

#[test]
fn each_profile_has_the_expected_services_and_peers() {
    use Service::{Agents, Api, Channels, Inference, Memory, Observability, Rag, Tools};
    let gateway = [Api, Channels, Observability].as_slice();
    let worker = &[Api, Agents, Memory, Tools, Rag, Observability];
    let inference = &[Api, Inference, Observability];
    for (role, mesh, services, peer, seed) in [
        ("full", false, Service::ALL.as_slice(), None, None),
        (
            "gateway",
            false,
            gateway,
            Some(("worker", "http://worker:8000")),
            None,
        ),
        (
            "worker",
            false,
            worker,
            Some(("inference", "http://inference:8000")),
            None,
        ),
        ("inference", false, inference, None, None),
        ("gateway", true, gateway, None, None),
        ("worker", true, worker, None, Some("http://gateway:8000")),
        (
            "inference",
            true,
            inference,
            None,
            Some("http://gateway:8000"),
        ),
    ] {
        let name = if mesh {
            format!("mesh-{role}")
        } else {
            role.to_owned()
        };
        let path =
            PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("../profiles/{name}.yaml"));
        let from_file = load(
            &Flags {
                config: Some(path),
                ..Flags::default()
            },
            &Environment::empty(),
        );
        let built_in = from_variables(&[
            ("ASTROMESH_ROLE", role),
            ("ASTROMESH_MESH_ENABLED", &mesh.to_string()),
        ]);
        assert_eq!(built_in.origin, Origin::BuiltIn(name.clone()));
        for settings in [from_file, built_in] {
            assert_eq!(settings.role.as_str(), role, "{name}");
            assert_eq!(
                settings.services.iter().copied().collect::<Vec<_>>(),
                services,
                "{name}"
            );
            let peers: Vec<_> = settings
                .peers
                .iter()
                .map(|peer| (peer.name.as_str(), peer.url.as_str()))
                .collect();
            assert_eq!(peers, peer.into_iter().collect::<Vec<_>>(), "{name}");
            assert_eq!(settings.mesh.is_some(), mesh, "{name}");
            if mesh {
                assert_eq!(
                    seeds(&settings),
                    seed.into_iter().collect::<Vec<_>>(),
                    "{name}"
                );
            }
            assert_eq!(
                (settings.api.host.to_string().as_str(), settings.api.port),
                ("127.0.0.1", 8000)
            );
            assert_eq!(settings.check_host().is_ok(), name == "full", "{name}");
            assert_eq!(settings.warnings, [""; 0], "{name}");
        }
    }
}

/// A reasoning model may be silent for minutes. The node that calls the provider gives up first, so that the error names its
/// setting.
#[test]
fn models_may_be_silent_for_ten_minutes() {
    let limits = HttpLimits::default();
    for (provider, node) in [
        (
            limits.inference_first_byte_timeout,
            limits.node_first_byte_timeout,
        ),
        (limits.inference_idle_timeout, limits.node_idle_timeout),
    ] {
        assert!(provider >= Duration::from_secs(600) && node > provider);
    }
}

/// `astromeshctl mesh invite` prints these variables.
#[test]
fn a_full_node_joins_a_mesh_without_a_file() {
    let settings = from_variables(&[
        ("ASTROMESH_MESH_ENABLED", "true"),
        ("ASTROMESH_SEEDS", "http://one:8000"),
    ]);
    assert_eq!(settings.origin, Origin::BuiltIn("full".to_owned()));
    assert_eq!(settings.role.as_str(), "full");
    assert_eq!(settings.services, Service::ALL.into());
    assert_eq!(seeds(&settings), ["http://one:8000"]);
    assert_eq!(settings.warnings, [""; 0]);
}

#[test]
fn a_missing_key_has_its_default() {
    let settings = from_spec("  mesh: {enabled: true}\n");
    let mesh = settings.mesh.expect("the mesh is on");
    assert_eq!(mesh.config, maia::Config::default());
    assert_eq!((mesh.advertise, mesh.bind_host), (None, None));
    // The default of this one depends on the machine, and the file shows its maximum.
    let all_bodies_bytes = 1 << 30;
    assert_eq!(
        settings.limits,
        HttpLimits {
            all_bodies_bytes,
            ..HttpLimits::default()
        }
    );
    assert_eq!(settings.node_name.as_str(), "localhost");
    assert_eq!(settings.role.as_str(), "custom");
    assert_eq!(settings.services.len(), 8);
    assert!(settings.defaults.echo);
    assert_eq!(
        (settings.log.level, settings.log.format),
        (LevelFilter::Info, LogFormat::Text)
    );
    assert!(
        settings
            .agents_dir
            .is_some_and(|dir| dir.ends_with("agents"))
    );
}

#[test]
fn a_key_without_a_value_has_its_default() {
    let settings = from_spec(
        "  api:\n    port:\n  peers:\n  services:\n  mesh:\n    node_name: ~\n    seeds:\n",
    );
    assert_eq!(settings.api.port, 8000);
    assert_eq!(settings.node_name.as_str(), "localhost");
    assert_eq!(
        load(&flags_for(&folder("")), &Environment::empty())
            .api
            .port,
        8000
    );
}

#[test]
fn every_key_of_the_file_is_read() {
    let folder = folder(
        "  api: {host: '::1', port: 9000, hosts: [maia.example.com], origins: ['https://app.example.com']}
  services: {rag: false, memory: false}
  defaults: {echo: false, orchestration: {pattern: react, max_iterations: 5, timeout_seconds: 30}}
  channels:
    chat: {agent: echo, secret_env: CHAT_SECRET, signed: body, tolerance: 1m, query: /text, session: /from/id,
      callback: {url: 'https://a.b/c', allow: [10.0.0.0/8]}}
  limits: {nodes: 10000, record_bytes: 1, new_ids_per_second: 2, new_ids_burst: 3, remembered: 4, remember_for: 1h,
    exchange_timeout: 750ms, gossip_body_bytes: 5, body_bytes: 6, header_bytes: 8192, headers: 7, concurrent_gossip: 8, concurrent_requests: 80, queued_requests: 0,
    all_bodies_bytes: 9, connections: 10, inference_body_bytes: 11, inference_answer_bytes: 12,
    inference_first_byte_timeout: 5, inference_idle_timeout: 6,
    node_first_byte_timeout: 7, node_idle_timeout: 8, node_answer_timeout: 9,
    first_byte_timeout: 1, headers_timeout: 2, body_timeout: 3, idle_timeout: 4,
    sessions: 11, session_messages: 12, session_bytes: 13, session_copies: 0, all_sessions_bytes: 14, session_timeout: 15,
    channel_body_bytes: 16, callbacks: 17, batch_disk_bytes: 50000000000, stop_timeout: 18, stop_delay: 1ms}
  mesh: {enabled: true, node_name: ana, bind: '0.0.0.0:9000', advertise: 'http://ana:9000', seeds: [bob:8000, 'srv://_maia._tcp.mesh'], name_servers: [10.0.0.10],
    heartbeat_interval: 1m, gossip_interval: 0.2, gossip_fanout: 4, failure_timeout: 600ms, dead_timeout: 2s,
    stable_after: 1.5, expected_nodes: 3}
",
    );
    let environment = Environment::empty().with("CHAT_SECRET", "hush");
    let settings = load(&flags_for(&folder), &environment);
    assert_eq!(
        (settings.api.host.to_string().as_str(), settings.api.port),
        ("::1", 9000)
    );
    assert_eq!(settings.api.hosts, ["maia.example.com"]);
    assert_eq!(settings.api.origins, ["https://app.example.com"]);
    assert!(
        !settings.services.contains(&Service::Rag) && settings.services.contains(&Service::Agents)
    );
    assert!(!settings.defaults.echo);
    let orchestration = &settings.defaults.orchestration;
    assert_eq!(orchestration.pattern, Some(Pattern::React));
    assert_eq!(orchestration.max_iterations, Some(5));
    assert_eq!(orchestration.timeout, Some(Duration::from_secs(30)));
    assert_eq!(
        settings
            .channels
            .keys()
            .map(Label::as_str)
            .collect::<Vec<_>>(),
        ["chat"]
    );
    let name = "chat".parse().expect("a plain name");
    let chat = settings.channels.get(&name).expect("it was set");
    assert_eq!((chat.agent.as_str(), chat.signed), ("echo", Signed::Body));
    assert_eq!(
        (chat.query.as_str(), chat.session.as_str()),
        ("/text", "/from/id")
    );
    assert_eq!(chat.tolerance, Duration::from_secs(60));
    let callback = chat.callback.as_ref().expect("it was set");
    assert_eq!(callback.url.to_string(), "https://a.b/c");
    assert_eq!(callback.allow.to_string(), "10.0.0.0/8");
    assert!(
        !format!("{settings:?}").contains("hush"),
        "a secret is not shown"
    );
    assert_eq!(
        settings.limits,
        HttpLimits {
            nodes: 10_000,
            record_bytes: 1,
            new_ids_per_second: 2,
            new_ids_burst: 3,
            remembered: 4,
            remember_for: Duration::from_secs(3_600),
            exchange_timeout: Duration::from_millis(750),
            gossip_body_bytes: 5,
            body_bytes: 6,
            all_bodies_bytes: 9,
            header_bytes: 8192,
            headers: 7,
            concurrent_gossip: 8,
            concurrent_requests: 80,
            queued_requests: 0,
            connections: 10,
            inference_body_bytes: 11,
            inference_answer_bytes: 12,
            inference_first_byte_timeout: Duration::from_secs(5),
            inference_idle_timeout: Duration::from_secs(6),
            node_first_byte_timeout: Duration::from_secs(7),
            node_idle_timeout: Duration::from_secs(8),
            node_answer_timeout: Duration::from_secs(9),
            first_byte_timeout: Duration::from_secs(1),
            headers_timeout: Duration::from_secs(2),
            body_timeout: Duration::from_secs(3),
            idle_timeout: Duration::from_secs(4),
            sessions: 11,
            session_messages: 12,
            session_bytes: 13,
            session_copies: 0,
            all_sessions_bytes: 14,
            session_timeout: Duration::from_secs(15),
            channel_body_bytes: 16,
            callbacks: 17,
            batch_disk_bytes: 50_000_000_000,
            stop_timeout: Duration::from_secs(18),
            stop_delay: Duration::from_millis(1),
        }
    );
    assert_eq!(settings.node_name.as_str(), "ana");
    let mesh = settings.mesh.expect("the mesh is on");
    assert_eq!(
        mesh.advertise.expect("it was set").as_str(),
        "http://ana:9000"
    );
    assert_eq!(mesh.bind_host.expect("it was set").to_string(), "0.0.0.0");
    let seeds: Vec<String> = mesh.seeds.iter().map(ToString::to_string).collect();
    assert_eq!(seeds, ["http://bob:8000", "srv://_maia._tcp.mesh"]);
    let servers: Vec<String> = mesh.name_servers.iter().map(ToString::to_string).collect();
    assert_eq!(servers, ["10.0.0.10:53"]);
    let defaults = maia::Config::default();
    assert_eq!(
        mesh.config,
        maia::Config {
            gossip_interval: Duration::from_millis(200),
            gossip_fanout: 4,
            heartbeat_interval: Duration::from_secs(60),
            failure_timeout: Duration::from_millis(600),
            dead_timeout: Duration::from_secs(2),
            stable_after: Duration::from_millis(1_500),
            expected_nodes: Some(3),
            exchange_timeout: Duration::from_millis(750),
            limits: maia::Limits {
                nodes: 10_000,
                record_bytes: 1,
                new_ids_per_second: 2,
                new_ids_burst: 3,
                remembered: 4,
                remember_for: Duration::from_secs(3_600),
            },
            ..defaults
        }
    );
}

#[test]
fn the_password_of_the_session_store_may_be_in_a_file() {
    let folder =
        folder("  memory: {url: 'redis://a', required: false}\n  mesh: {name: 'old,new'}\n");
    let password = folder.path().join("password");
    fs::write(&password, "hush\n").expect("the folder exists");
    let password = password.to_str().expect("a plain path");
    let environment = Environment::empty().with("ASTROMESH_MEMORY_PASSWORD_FILE", password);
    let settings = load(&flags_for(&folder), &environment);
    assert_eq!(settings.warnings, [""; 0]);
    let store = settings.session_store.expect("it was set");
    assert_eq!((store.url.as_str(), store.required), ("redis://a", false));
    assert_eq!(store.mesh, "old");
    assert_eq!(store.password.expect("it was set").expose_secret(), "hush");
    let environment = environment.with("ASTROMESH_MEMORY_URL", "redis://b");
    let store = load(&flags_for(&folder), &environment).session_store;
    assert_eq!(store.expect("it was set").url, "redis://b");
    assert!(
        from_spec("  services: {memory: false}\n")
            .session_store
            .is_none()
    );
    let ignored = from_spec("  services: {memory: false}\n  memory: {url: 'redis://a'}\n");
    assert!(ignored.session_store.is_none() && ignored.warnings[0].contains("spec.memory"));
}

#[test]
fn flags_override_variables_and_variables_override_the_file() {
    let folder = folder("  api: {port: 8001}\n");
    let file = flags_for(&folder);
    let environment = Environment::empty().with("ASTROMESH_PORT", "8002");
    let flags = Flags {
        port: Some("8003".into()),
        ..file.clone()
    };
    assert_eq!(from_spec("").api.port, 8000);
    assert_eq!(load(&file, &Environment::empty()).api.port, 8001);
    assert_eq!(load(&file, &environment).api.port, 8002);
    assert_eq!(load(&flags, &environment).api.port, 8003);
}

#[test]
fn flags_set_host_and_log_too() {
    let flags = Flags {
        host: Some("127.0.0.1".into()),
        log_level: Some("warn,router=trace".into()),
        seeds: Vec::new(),
        ..Flags::default()
    };
    let settings = load(&flags, &Environment::empty().with("ASTROMESH_LOG", "debug"));
    assert_eq!(settings.api.host.to_string(), "127.0.0.1");
    assert_eq!(settings.log.level, LevelFilter::Warn);
    assert_eq!(
        settings.log.targets,
        [("router".to_owned(), LevelFilter::Trace)]
    );
}

#[test]
fn every_documented_variable_is_read() {
    let settings = from_variables(&[
        ("ASTROMESH_ROLE", "worker"),
        ("ASTROMESH_MESH_ENABLED", "true"),
        ("ASTROMESH_NODE_NAME", "worker-7"),
        ("ASTROMESH_SEEDS", "http://one:8000,http://two:8000"),
        ("ASTROMESH_PORT", "9000"),
        ("ASTROMESH_AUTO_CONFIG", "true"),
        ("ASTROMESH_ADVERTISE", "worker-7:9000"),
        ("ASTROMESH_HOSTS", "maia.example.com, Other.example.com"),
        ("ASTROMESH_ORIGINS", "http://localhost:3000,*"),
        ("ASTROMESH_LOG", "debug"),
        ("ASTROMESH_LOG_FORMAT", "json"),
        ("ASTROMESH_STOP_TIMEOUT", "90s"),
        ("ASTROMESH_URL", "http://localhost:9000"),
        ("ASTROMESH_IMAGE", "astromesh:latest"),
        ("OPENAI_API_KEY", "key"),
        ("OPENAI_API_KEY_FILE", "/run/secrets/openai"),
        ("OPENAI_BASE_URL", "http://openai:80/v1"),
        ("ANTHROPIC_API_KEY", "key"),
        ("ANTHROPIC_BASE_URL", "http://anthropic:80"),
        ("OLLAMA_HOST", "ollama"),
    ]);
    assert_eq!(settings.origin, Origin::BuiltIn("mesh-worker".into()));
    assert_eq!(settings.role.as_str(), "worker");
    assert_eq!(settings.node_name.as_str(), "worker-7");
    assert_eq!(seeds(&settings), ["http://one:8000", "http://two:8000"]);
    assert_eq!(settings.api.port, 9000);
    let hosts = ["maia.example.com", "other.example.com"];
    assert_eq!(settings.api.hosts, hosts);
    assert_eq!(settings.api.origins, ["http://localhost:3000", "*"]);
    let advertise = settings
        .mesh
        .expect("the mesh is on")
        .advertise
        .expect("it was set");
    assert_eq!(advertise.as_str(), "http://worker-7:9000");
    assert_eq!(
        (settings.log.level, settings.log.format),
        (LevelFilter::Debug, LogFormat::Json)
    );
    assert_eq!(settings.limits.stop_timeout, Duration::from_secs(90));
    // A worker knows the variables of providers, and does not use them.
    let ignored = "ANTHROPIC_API_KEY, ANTHROPIC_BASE_URL, OLLAMA_HOST, OPENAI_API_KEY, OPENAI_API_KEY_FILE, OPENAI_BASE_URL are ignored";
    let warnings = settings.warnings;
    assert!(
        matches!(&warnings[..], [one] if one.starts_with(ignored)),
        "{warnings:?}"
    );
}

#[test]
fn there_is_memory_for_the_longest_body() {
    let default = HttpLimits::default().all_bodies_bytes;
    for (set, longest, all, is_warned) in [
        ("", 32 << 20, default, false),
        (
            "inference_body_bytes: 600000000",
            600_000_000,
            1_200_000_000,
            false,
        ),
        ("all_bodies_bytes: 1000", 1_000, 1_000, false),
        (
            "all_bodies_bytes: 1000, inference_body_bytes: 2000",
            2_000,
            1_000,
            true,
        ),
    ] {
        let folder = folder(&format!("  limits: {{{set}}}\n"));
        let settings = load(&flags_for(&folder), &Environment::empty());
        let limits = &settings.limits;
        let found = (limits.inference_body_bytes, limits.all_bodies_bytes);
        assert_eq!(found, (longest, all), "{set}");
        let mut warnings = settings.warnings.iter();
        let warned = warnings.any(|warning| warning.contains("all_bodies_bytes"));
        assert_eq!(warned, is_warned, "{set}");
    }
}

#[test]
fn the_effective_settings_can_be_written_to_a_file() {
    let environment = Environment::empty()
        .on_host("4f1c")
        .with("ASTROMESH_ROLE", "worker")
        .with("ASTROMESH_MESH_ENABLED", "true")
        .with("ASTROMESH_SEEDS", " gateway:8000/, http://two:9000/ ")
        .with("ASTROMESH_PORT", "9000");
    let text = Settings::as_file(&Flags::default(), &environment).expect("valid settings");
    for line in [
        "  name: mesh-worker",
        "    port: 9000",
        "    enabled: true",
        "    node_name: 4f1c",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}:\n{text}");
    }

    // The written file gives the same settings without the variables.
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(folder.path().join("runtime.yaml"), text).expect("it can be written");
    let (written, expected) = (
        load(&flags_for(&folder), &Environment::empty()),
        load(&Flags::default(), &environment),
    );
    assert_eq!(written.api, expected.api);
    assert_eq!(written.services, expected.services);
    assert_eq!(written.node_name, expected.node_name);
    assert_eq!(written.mesh, expected.mesh);
    assert_eq!(seeds(&written), ["http://gateway:8000", "http://two:9000"]);

    let wrong = environment.with("ASTROMESH_PORT", "eight thousand");
    let error = Settings::as_file(&Flags::default(), &wrong).expect_err("an invalid port");
    assert!(error.to_string().contains("ASTROMESH_PORT"), "{error}");
}

#[test]
fn an_empty_variable_is_not_set() {
    let settings = from_variables(&[
        ("ASTROMESH_ROLE", ""),
        ("ASTROMESH_MESH_ENABLED", ""),
        ("ASTROMESH_NODE_NAME", " "),
        ("ASTROMESH_SEEDS", ""),
        ("ASTROMESH_PORT", ""),
        ("ASTROMESH_AUTO_CONFIG", ""),
    ]);
    assert_eq!(settings.origin, Origin::BuiltIn("full".into()));
    assert_eq!(settings.node_name.as_str(), "localhost");
    assert_eq!(settings.warnings, [""; 0]);
}

#[test]
fn seeds_may_have_spaces_and_slashes() {
    let settings = from_variables(&[
        ("ASTROMESH_ROLE", "gateway"),
        ("ASTROMESH_MESH_ENABLED", "TRUE"),
        (
            "ASTROMESH_SEEDS",
            " http://one:8000/ , two:8000,, http://[::1]:80 ",
        ),
    ]);
    assert_eq!(
        seeds(&settings),
        ["http://one:8000", "http://two:8000", "http://[::1]:80"]
    );
}

#[test]
fn variables_override_the_file_but_the_role_changes_only_its_name() {
    let folder =
        folder("  services: {agents: false}\n  mesh: {seeds: [one:8000], node_name: ana}\n");
    let environment = Environment::empty()
        .with("ASTROMESH_ROLE", "edge")
        .with("ASTROMESH_MESH_ENABLED", "true")
        .with("ASTROMESH_NODE_NAME", "bob")
        .with("ASTROMESH_SEEDS", "two:8000");
    let settings = load(&flags_for(&folder), &environment);
    assert_eq!(settings.role.as_str(), "edge");
    assert_eq!(settings.node_name.as_str(), "bob");
    assert_eq!(seeds(&settings), ["http://two:8000"]);
    assert!(!settings.services.contains(&Service::Agents));

    let off = Environment::empty().with("ASTROMESH_MESH_ENABLED", "false");
    let settings = load(&flags_for(&self::folder("  mesh: {enabled: true}\n")), &off);
    assert!(settings.mesh.is_none());
}

#[test]
fn a_role_that_differs_from_the_file_causes_a_warning() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("runtime.yaml");
    fs::write(&path, format!("{HEAD}metadata: {{name: mesh-gateway}}\n"))
        .expect("it can be written");
    let role = |role| {
        load(
            &flags_for(&folder),
            &Environment::empty().with("ASTROMESH_ROLE", role),
        )
        .warnings
    };
    assert_eq!(role("gateway"), [""; 0]);
    assert_eq!(
        role("worker"),
        [format!(
            "ASTROMESH_ROLE changes only the name of the role; the settings are those of {}",
            path.display()
        )]
    );
}

#[test]
fn without_automatic_configuration_the_file_alone_counts() {
    let folder = folder("  mesh: {enabled: true, node_name: ana, seeds: [one:8000]}\n");
    let environment = Environment::empty()
        .with("ASTROMESH_AUTO_CONFIG", "false")
        .with("ASTROMESH_ROLE", "worker")
        .with("ASTROMESH_MESH_ENABLED", "nonsense")
        .with("ASTROMESH_NODE_NAME", "bob")
        .with("ASTROMESH_SEEDS", "two:8000")
        .with("ASTROMESH_PORT", "nonsense")
        .with("ASTROMESH_ADVERTISE", "ana:8000");
    let settings = load(&flags_for(&folder), &environment);
    assert_eq!(settings.role.as_str(), "custom");
    assert_eq!(settings.node_name.as_str(), "ana");
    assert_eq!(seeds(&settings), ["http://one:8000"]);
    assert_eq!(settings.api.port, 8000);
    assert!(settings.mesh.expect("the mesh is on").advertise.is_some());
    assert_eq!(
        settings.warnings,
        [
            "ASTROMESH_ROLE",
            "ASTROMESH_MESH_ENABLED",
            "ASTROMESH_NODE_NAME",
            "ASTROMESH_SEEDS",
            "ASTROMESH_PORT"
        ]
        .map(|name| format!("{name} is ignored, because ASTROMESH_AUTO_CONFIG is false"))
    );
}

#[test]
fn the_collector_is_read_from_opentelemetry_variables() {
    const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
    let collector = |variables: &[(&str, &str)]| {
        let settings = from_variables(variables);
        let uri = settings.traces.map(|uri| uri.to_string());
        (uri, settings.warnings)
    };
    assert_eq!(collector(&[]), (None, Vec::new()));
    for (value, uri) in [
        ("http://collector:4318", "http://collector:4318/v1/traces"),
        (
            "https://a.example/otlp/",
            "https://a.example/otlp/v1/traces",
        ),
    ] {
        let found = collector(&[(ENDPOINT, value)]);
        assert_eq!(found, (Some(uri.to_owned()), Vec::new()));
    }
    let traces_only = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://other:4318/x");
    let both = [(ENDPOINT, "http://collector:4318"), traces_only];
    assert_eq!(collector(&both).0.as_deref(), Some("http://other:4318/x"));
    for off in [
        ("OTEL_SDK_DISABLED", "true"),
        ("OTEL_TRACES_EXPORTER", "none"),
    ] {
        assert_eq!(collector(&[both[0], traces_only, off]), (None, Vec::new()));
    }
    // Traces are always sent with `http/protobuf`.
    for (name, value, instead) in [
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json", "http/protobuf"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc", "http/protobuf"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip", "not compressed"),
        ("OTEL_TRACES_SAMPLER", "xray", "parentbased_always_on"),
    ] {
        let (_, warnings) = collector(&[both[0], (name, value)]);
        let start = format!("{name}={value} is ignored: ");
        assert!(
            warnings[0].starts_with(&start) && warnings[0].contains(instead),
            "{warnings:?}"
        );
        assert_eq!(collector(&[(name, value)]), (None, Vec::new()));
    }

    let environment = Environment::empty().with(ENDPOINT, "collector:4318");
    let error = Settings::load(&Flags::default(), &environment).expect_err("an invalid URL");
    assert!(
        error
            .to_string()
            .starts_with("OTEL_EXPORTER_OTLP_ENDPOINT: expected an http or https URL"),
        "{error}"
    );
}

#[test]
fn an_unknown_variable_causes_a_warning_with_the_nearest_name() {
    let settings = from_variables(&[
        ("ASTROMESH_SEED", "one:8000"),
        ("ASTROMESHED", "other"),
        ("HOME", "/root"),
    ]);
    assert_eq!(
        settings.warnings,
        [r#"unknown variable ASTROMESH_SEED; did you mean "ASTROMESH_SEEDS"?"#]
    );
}

#[test]
fn seeds_without_a_mesh_cause_a_warning() {
    let settings = from_variables(&[("ASTROMESH_SEEDS", "one:8000")]);
    assert_eq!(
        settings.warnings,
        [
            "ASTROMESH_SEEDS is ignored, because the mesh is off; ASTROMESH_MESH_ENABLED=true turns it on"
        ]
    );
}

#[test]
fn with_a_mesh_peers_are_ignored_with_a_warning() {
    let settings = from_spec("  peers: [{name: a, url: 'a:1'}]\n  mesh: {enabled: true}\n");
    assert_eq!(settings.peers, []);
    assert_eq!(
        settings.warnings,
        [
            "spec.peers is ignored, because the mesh is on: remove it, or set spec.mesh.enabled to false"
        ]
    );
}

#[test]
fn peers_have_all_services_by_default() {
    let settings = from_spec(
        "  peers: [{name: a, url: 'a:1/'}, {name: b, url: 'http://b:2', services: [agents]}]\n",
    );
    assert_eq!(settings.peers[0].url.as_str(), "http://a:1");
    assert_eq!(settings.peers[0].services.len(), 8);
    assert_eq!(settings.peers[1].services, [Service::Agents].into());
}

#[test]
fn a_variable_or_a_flag_overrides_the_port_in_the_old_bind() {
    let environment = Environment::empty().with("ASTROMESH_PORT", "9000");
    let flags = |folder: &TempDir| Flags {
        port: Some("9001".into()),
        ..flags_for(folder)
    };
    let bound = folder("  mesh: {enabled: true, bind: '10.0.0.7:8000'}\n");
    assert_eq!(load(&flags_for(&bound), &environment).api.port, 9000);
    assert_eq!(load(&flags(&bound), &Environment::empty()).api.port, 9001);
    let mesh = load(&flags_for(&bound), &environment)
        .mesh
        .expect("the mesh is on");
    assert_eq!(mesh.bind_host.expect("it was set").to_string(), "10.0.0.7");

    assert_eq!(
        from_spec("  api: {port: 9000}\n  mesh: {enabled: true}\n")
            .api
            .port,
        9000
    );
    assert_eq!(
        from_spec("  api: {port: 9000}\n  mesh: {enabled: true, bind: 0.0.0.0}\n")
            .api
            .port,
        9000
    );
}

#[test]
fn config_may_name_a_folder() {
    let folder = folder("  api: {port: 9000}\n");
    fs::create_dir(folder.path().join("agents")).expect("it can be made");
    let flags = Flags {
        config: Some(folder.path().to_owned()),
        ..Flags::default()
    };
    let settings = load(&flags, &Environment::empty());
    assert_eq!(settings.api.port, 9000);
    assert_eq!(
        settings.origin,
        Origin::File(folder.path().join("runtime.yaml"))
    );
    assert_eq!(settings.agents_dir, Some(folder.path().join("agents")));
}

#[test]
fn the_first_existing_file_is_read() {
    let (first, second) = (
        folder("  api: {port: 9001}\n"),
        folder("  api: {port: 9002}\n"),
    );
    let files = [
        first.path().join("runtime.yaml"),
        second.path().join("runtime.yaml"),
    ];
    let environment = Environment::empty().searching(files.clone());
    let port = || load(&Flags::default(), &environment).api.port;
    assert_eq!(port(), 9001);
    fs::remove_file(&files[0]).expect("it is there");
    assert_eq!(port(), 9002);
    fs::remove_file(&files[1]).expect("it is there");
    assert_eq!(
        load(&Flags::default(), &environment).origin.to_string(),
        "built-in profile full"
    );
}

#[test]
fn the_file_of_the_user_is_read_last_and_not_with_a_profile() {
    let (own, other) = (
        folder("  api: {port: 9001}\n"),
        folder("  api: {port: 9002}\n"),
    );
    let files = [other.path().join("runtime.yaml")];
    let environment = Environment::empty().with_own_file(own.path().join("runtime.yaml"));
    let port = |environment: &Environment| load(&Flags::default(), environment).api.port;
    assert_eq!(port(&environment), 9001);
    assert_eq!(
        port(&environment.clone().with("OPENAI_API_KEY", "sk-1")),
        9001
    );
    assert_eq!(
        port(&environment.clone().with("ASTROMESH_ROLE", "gateway")),
        8000
    );
    assert_eq!(port(&environment.searching(files)), 9002);
}

/// With a package or a service, nobody can write the configuration by `--join`. So its own folder comes first, until somebody decides
/// something else.
#[test]
fn the_mesh_of_a_node_replaces_the_unchanged_file_of_its_package() {
    let of_package = include_str!("../../recipes/package/runtime.yaml");
    let (package, own) = (
        tempfile::tempdir().expect("a folder"),
        folder("  api: {port: 9001}\n"),
    );
    let file = package.path().join("runtime.yaml");
    let environment = Environment::empty()
        .searching([file.clone()])
        .with_own_file(own.path().join("runtime.yaml"));
    let flags = Flags {
        config: Some(package.path().to_owned()),
        ..Flags::default()
    };
    let changed = of_package.replace("port: 8000", "port: 9002");
    for (text, port) in [(of_package, 9001), (&changed, 9002)] {
        fs::write(&file, text).expect("it can be written");
        for flags in [&flags, &Flags::default()] {
            let settings = load(flags, &environment);
            assert_eq!(settings.api.port, port);
            let agents = package.path().join("agents");
            assert_eq!(
                settings.agents_dir,
                Some(agents),
                "they stay where they are"
            );
            assert!(!settings.is_new());
        }
    }
    fs::write(&file, of_package).expect("it can be written");
    assert!(load(&flags, &Environment::empty()).is_new());
}

#[test]
fn agents_from_before_the_package_are_read_or_named() {
    let [package, own] = [(); 2].map(|()| folder("  api: {port: 9001}\n"));
    let file = package.path().join("runtime.yaml");
    fs::write(&file, include_str!("../../recipes/package/runtime.yaml")).expect("it is written");
    let environment = Environment::empty()
        .searching([file])
        .with_own_file(own.path().join("runtime.yaml"));
    let [package, own] = [&package, &own].map(|it| it.path().join("agents"));
    for (agents, name, is_hidden) in [
        (&own, "helper", false),
        (&package, "other", true),
        (&package, "helper", false),
    ] {
        fs::create_dir_all(agents).expect("it can be made");
        fs::write(agents.join(format!("{name}.agent.yaml")), "").expect("it is written");
        let settings = load(&Flags::default(), &environment);
        assert_eq!(settings.agents_dir.as_ref(), Some(agents));
        let warnings = settings.warnings.concat();
        assert_eq!(
            warnings.contains("helper.agent.yaml is ignored"),
            is_hidden,
            "{warnings}"
        );
    }
}

#[test]
fn only_a_node_without_configuration_looks_for_model_servers() {
    let looks = |environment: Environment, host: Option<&str>| {
        let host = host.map(str::to_owned);
        let flags = Flags {
            host,
            ..Flags::default()
        };
        load(&flags, &environment).find_servers
    };
    let with = |name: &str, value: &str| Environment::empty().with(name, value);
    assert!(looks(Environment::empty(), None));
    assert!(looks(with("HOME", "/srv/ana"), None));
    assert!(!looks(Environment::empty(), Some("127.0.0.1")));
    for name in [
        "ASTROMESH_NODE_NAME",
        "OLLAMA_HOST",
        "OPENAI_API_KEY",
        "ANTHROPIC_BASE_URL",
    ] {
        assert!(!looks(with(name, "http://a:1"), None), "{name}");
        assert!(looks(with(name, ""), None), "{name} is empty");
    }
    let file = folder("  api: {port: 9001}\n");
    let searching = Environment::empty().searching([file.path().join("runtime.yaml")]);
    assert!(!looks(searching.clone(), None));
    assert!(looks(
        searching.with("ASTROMESH_FIND_SERVERS", "true"),
        None
    ));
    assert!(!looks(with("ASTROMESH_FIND_SERVERS", "false"), None));
}

#[test]
fn known_members_are_seeds() {
    let folder = TempDir::new().expect("a folder");
    let known = folder.path().join("members");
    let seeds = || {
        let text = format!(
            "  mesh: {{enabled: true, seeds: ['http://a:8000'], seeds_file: '{}'}}\n",
            known.display()
        );
        let file = self::folder(&text);
        let environment = Environment::empty().searching([file.path().join("runtime.yaml")]);
        let mesh = load(&Flags::default(), &environment)
            .mesh
            .expect("it is on");
        mesh.seeds
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    };
    assert_eq!(seeds(), ["http://a:8000"]);
    fs::write(&known, "http://b:8000\nhttp://a:8000\n\nnonsense here\n").expect("written");
    assert_eq!(seeds(), ["http://a:8000", "http://b:8000"]);
}

#[test]
fn the_quick_preset_sets_the_timeouts_that_the_file_does_not() {
    let timeouts = |more: &str| {
        let settings = from_spec(&format!("  mesh: {{enabled: true, {more}}}"));
        let config = settings.mesh.expect("it is enabled").config;
        [config.failure_timeout, config.dead_timeout].map(|time| time.as_secs())
    };
    assert_eq!(timeouts("preset: standard"), [15, 30]);
    assert_eq!(timeouts("preset: quick"), [6, 12]);
    assert_eq!(timeouts("preset: quick, dead_timeout: 20"), [6, 20]);
}

#[test]
fn variables_choose_the_preset_and_the_failure_detector() {
    let settings = from_variables(&[
        ("ASTROMESH_MESH_ENABLED", "true"),
        ("ASTROMESH_MESH_PRESET", "quick"),
        ("ASTROMESH_FAILURE_DETECTOR", "fast_fail"),
    ]);
    let mesh = settings.mesh.expect("it is enabled");
    assert_eq!(mesh.config.dead_timeout, Duration::from_secs(12));
    assert_eq!(mesh.failure_detector, FailureDetectorKind::FastFail);
}

#[test]
fn a_lease_needs_expected_nodes_and_a_duration_that_voters_grant() {
    let load = |keys: &str| {
        let folder = folder(&format!("  mesh: {{enabled: true, {keys}}}"));
        let settings = Settings::load(&flags_for(&folder), &Environment::empty());
        let lease = settings.map(|settings| settings.mesh.expect("it is enabled").lease_duration);
        lease.map_err(|error| error.to_string())
    };
    let lease = load("expected_nodes: 3, lease_duration: 1");
    assert_eq!(lease, Ok(Some(Duration::from_secs(1))));
    for (keys, reason) in [
        ("lease_duration: 1", "set expected_nodes too"),
        ("expected_nodes: 3, lease_duration: 1m", "100ms to 15s"),
    ] {
        let error = load(keys).expect_err("it cannot work");
        assert!(error.contains("spec.mesh.lease_duration"), "{error}");
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn an_unknown_failure_detector_is_rejected_with_the_known_ones() {
    let folder = folder("  mesh: {enabled: true, failure_detector: phi}");
    let error = Settings::load(&flags_for(&folder), &Environment::empty());
    let error = error.expect_err("there is no such detector").to_string();
    assert!(error.contains("spec.mesh.failure_detector"), "{error}");
    assert!(error.contains("fast_fail"), "{error}");
}

#[test]
fn the_variable_adds_to_the_revoked_clients_of_the_file() {
    let environment = Environment::empty().with("ASTROMESH_REVOKED", "bob, eve");
    let list = folder("  api: {revoked: [ana, bob]}\n");
    let revoked = load(&flags_for(&list), &environment).api.revoked;
    assert_eq!(Vec::from_iter(revoked), ["ana", "bob", "eve"]);
    let no_list = folder("  api: {revoked: ana}\n");
    Settings::load(&flags_for(&no_list), &environment).expect_err("ana would not be revoked");
}
