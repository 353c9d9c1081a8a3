//! The problems in the setup of one node are in the views of all nodes.

use super::mesh::Mesh;
use super::{FAILS, PASSES, assert_named, assert_well};
use lab::servers::scripted::{MockServer, text_response};
use serde_json::json;
use std::fs;
use std::time::Duration;
use tempfile::{NamedTempFile, TempDir};
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_expired_certificate_is_named_until_it_is_renewed() {
    let (mesh, folder) = (Mesh::start().await, TempDir::new().expect("a folder"));
    let file = folder.path().join("tls.pem");
    let write_certificate = |last_year| {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut fields = rcgen::CertificateParams::default();
        fields.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let certificate = fields.self_signed(&key).expect("a certificate");
        fs::write(&file, certificate.pem() + &key.serialize_pem()).expect("it can be written");
    };
    write_certificate(2001);
    let tls = format!("api: {{tls: {{certificate: {file:?}, key: {file:?}}}, ");
    mesh.worker().edit("runtime.yaml", "api: {", &tls);
    let line = "worker: the certificate for HTTPS ended";
    assert_named(&mesh, &[line], PASSES).await;
    let doctor = mesh.worker().cli("doctor").await.stdout;
    assert_eq!(doctor.matches("!   certificate").count(), 1, "{doctor}");
    write_certificate(3001);
    assert_well(&mesh).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_reload_adds_its_warnings_to_those_of_the_system_and_the_folder() {
    let (mesh, no_folder) = (Mesh::start().await, NamedTempFile::new().expect("a file"));
    let spare = mesh.start_spare("", |settings| {
        settings.system_warnings.push("few files".to_owned());
        let file = no_folder.path().join("runtime.yaml");
        settings.environment = settings.environment.clone().with_own_file(file);
    });
    let spare = spare.await;
    spare.edit("runtime.yaml", "api: {", "api: {plain: accepted, ");
    let lines = [
        "spare: few files",
        "spare: this node cannot write to its folder",
        "spare: spec.api.plain (ASTROMESH_PLAIN) lets this node start",
        "spare: spec.api.plain has changed",
    ];
    assert_named(&mesh, &lines, FAILS).await;
    let doctor = spare.cli("doctor").await.stdout;
    assert_eq!(doctor.matches("!   settings").count(), 4, "{doctor}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn data_that_cannot_be_written_is_named_until_the_disk_works() {
    let (mesh, home) = (Mesh::start().await, TempDir::new().expect("a folder"));
    let folder = home.path().join("node-spare");
    // Not even root can write a file whose temporary name is a folder.
    let obstacle = |data: &str| folder.join(data).with_extension("next");
    for data in ["sessions", "usage"] {
        fs::create_dir_all(obstacle(data)).expect("it can be made");
    }
    let agent = "apiVersion: astromesh/v1\nkind: Agent\nmetadata: {name: ana}\nspec: {model: {primary: {model: m}}}";
    let model = MockServer::new(|_, _| text_response("yes")).await;
    let provider = format!(
        "providers: [{{name: p, base_url: '{}', models: [m]}}]",
        model.url("/v1")
    );
    let spare = mesh.start_spare(&provider, |settings| {
        let file = home.path().join("runtime.yaml");
        settings.environment = settings.environment.clone().with_own_file(file);
        settings.usage_file = Some(folder.join("usage.json"));
        let agents = settings.agents_dir.as_ref().expect("a folder");
        fs::write(agents.join("ana.agent.yaml"), agent).expect("it can be written");
    });
    let spare = spare.await;
    // The node has nothing to store yet.
    assert_well(&mesh).await;
    let run = json!({"query": "hi", "session_id": "s"});
    assert_eq!(spare.post("/v1/agents/ana/run", &run).await, 200);
    // The usage is written once a minute.
    sleep(Duration::from_secs(60)).await;
    for data in ["sessions", "usage"] {
        let line = format!(
            "spare: this node cannot store {data} in {}",
            folder.display()
        );
        assert_named(&mesh, &[&line, "os error"], FAILS).await;
        fs::remove_dir(obstacle(data)).expect("it exists");
    }
    assert_well(&mesh).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_ignored_proxy_is_named_only_while_a_provider_fails() {
    let (mesh, closed) = (Mesh::start().await, lab::free_address());
    let spare = mesh.start_spare("providers: []", |settings| {
        let proxy = format!("http://{closed}");
        settings.environment = settings.environment.clone().with("HTTPS_PROXY", &proxy);
    });
    let spare = spare.await;
    assert_well(&mesh).await;
    let provider = format!("providers: [{{name: far, base_url: 'https://{closed}/v1'}}]");
    spare.edit("runtime.yaml", "providers: []", &provider);
    assert_named(&mesh, &["spare: HTTPS_PROXY is ignored"], FAILS).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_self_signed_provider_gets_a_hint() {
    let (mesh, file) = (Mesh::start().await, NamedTempFile::new().expect("a file"));
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem())
        .expect("it can be written");
    let tls = format!(
        "api: {{tls: {{certificate: {0:?}, key: {0:?}}}, ",
        file.path()
    );
    mesh.worker().edit("runtime.yaml", "api: {", &tls);
    let server = mesh.worker().daemon.address();
    let provider = format!("providers: [{{name: far, base_url: 'https://{server}/v1'}}]");
    let _spare = mesh.start_spare(&provider, |_| {}).await;
    assert_named(&mesh, &["far", "self-signed", "SSL_CERT_FILE"], FAILS).await;
}
