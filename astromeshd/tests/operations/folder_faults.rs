//! Each file in the folder of a node is damaged, unreadable, unwritable and slow. A real node writes the folder, and the faults come from the
//! operating system, so a new file joins the sweep by itself.

use crate::agents::channels;
use crate::support::child_process::ChildProcess;
use crate::support::{
    CHAT, Reports, STEADY, TestNode, bearer, eventually, folder_with_agent, post_with,
};
use astromesh_client::status::first_problem;
use astromesh_core::api::{DeletionReceipt, RevocationReceipt};
use astromesh_core::http::Answer;
use astromeshd::Daemon;
use futures_util::StreamExt;
use futures_util::stream;
use lab::DaemonProcess;
use lab::servers::scripted::MockServer;
use maia::key::{Key, Keys, Scope};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::timeout;

/// The client whose data is deleted. All its texts contain its name.
const CLIENT: &str = "ana-lindqvist";

/// How long a request that needs the disk gets before the test goes on without its response.
const RECEIPT_WAIT: Duration = Duration::from_millis(500);

/// How many nodes run at the same time.
const AT_ONCE: usize = 3;

/// By their paths below the folder of the node.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// A machine with a key, an agent, and a channel whose callback never responds.
struct Machine {
    home: TempDir,
    key: Key,
    callback: MockServer,
}

impl Machine {
    async fn new(key: &Key, files: &Files) -> Self {
        let machine = Self {
            home: TempDir::new().unwrap(),
            key: key.clone(),
            callback: MockServer::new(|_, _| None).await,
        };
        for (file, bytes) in files {
            let path = machine.folder().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
        machine
    }

    fn folder(&self) -> PathBuf {
        self.home.path().join(".astromesh/node-desk")
    }

    fn files(&self) -> Files {
        let (mut files, mut rest) = (Files::new(), vec![self.folder()]);
        while let Some(path) = rest.pop() {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            rest.extend(entries.map(|entry| entry.path()));
            if let Ok(bytes) = fs::read(&path) {
                files.insert(path.strip_prefix(self.folder()).unwrap().into(), bytes);
            }
        }
        files
    }

    /// The same without the files that are being written.
    fn finished_files(&self) -> Files {
        let mut files = self.files();
        files.retain(|file, _| file.extension().is_none_or(|it| it != "next"));
        files
    }

    fn files_with(&self, text: &str) -> Vec<PathBuf> {
        let mut files = self.files();
        files.retain(|_, bytes| String::from_utf8_lossy(bytes).contains(text));
        files.into_keys().collect()
    }

    /// The daemon, for which the permissions of files apply although it is root's.
    fn command(&self) -> Command {
        let mut command = crate::program();
        command.env("HOME", self.home.path());
        command.env("CHAT_SECRET", channels::SECRET);
        let capabilities = "--bounding-set=-dac_override,-dac_read_search";
        lab::wrap(&["setpriv", capabilities], &command)
    }

    async fn start(&self) -> DaemonProcess {
        let mut command = self.command();
        command.env("ASTROMESH_KEY", self.key.expose());
        let address = lab::free_address();
        // With one thread, a write that blocks it stops all requests.
        let api = format!("host: 127.0.0.1, port: {}, threads: 1", address.port());
        let callback = format!("{{url: '{}', allow: [127.0.0.1]}}", self.callback.url("/"));
        let spec = lab::spec("desk", &api, "", STEADY, &[])
            + &format!(
                "  channels: {{chat: {{agent: echo, secret_env: CHAT_SECRET, callback: {callback}}}}}\n"
            );
        let agents = folder_with_agent("helper", "model: {primary: {provider: echo}}");
        let url = format!("http://{address}");
        DaemonProcess::start_in(agents, command, "desk", &url, &spec).await
    }

    async fn ask(&self, node: &DaemonProcess, path: &str, body: &Value) -> Answer {
        let keys = Keys::from(self.key.clone());
        let token = keys.sign_token(CLIENT, [Scope::Run, Scope::Models]);
        post_with(&node.url, path, &body.to_string(), bearer(&token.unwrap())).await
    }

    /// Sends a chat and a turn of a session.
    async fn chat(&self, node: &DaemonProcess) {
        let chat = json!({"model": "echo", "messages": [{"role": "user", "content": CLIENT}]});
        let turn = json!({"query": CLIENT, "session_id": "s"});
        for (path, body) in [(CHAT, chat), ("/v1/agents/helper/run", turn)] {
            let answer = self.ask(node, path, &body).await;
            assert_eq!(answer.status, 200, "{}", answer.detail());
        }
    }

    /// Lets the node store all that it can, and checks each receipt that comes within `wait`. Returns another member.
    async fn fill(&self, node: &DaemonProcess, wait: Duration) -> Daemon {
        let member = TestNode::new("mini").mesh(STEADY).seed_url(&node.url);
        let member = member.key(&self.key.expose());
        let member = member.services("agents: false, inference: false");
        let member = member.start().await;
        eventually("they meet", || crate::support::alive(&member) == 2).await;
        self.chat(node).await;
        let background = json!({"query": CLIENT, "background": true});
        let accepted = self.ask(node, "/v1/agents/helper/run", &background);
        drop(timeout(wait, accepted).await);

        let carl = r#"{"client": "carl"}"#;
        if let Some(answer) = receipt(node, "/v1/mesh/revocations", carl, wait).await {
            let receipt: RevocationReceipt = answer.json().unwrap();
            let is_confirmed = receipt.nodes[0].trouble.is_none();
            assert!(!is_confirmed || !self.files_with("carl").is_empty());
        }
        receipt(node, "/v1/mesh/deletion", carl, wait).await;
        let message = channels::send_to(&node.url, "chat", r#"{"query": "a message"}"#).await;
        assert_eq!(message.status, 202);
        member
    }

    /// Drains the node, and checks the receipt if it comes within `wait`.
    async fn drain(&self, node: &DaemonProcess, wait: Duration) {
        let drain = r#"{"node_id": "self", "drain": true, "persist": true, "reason": "bad GPU"}"#;
        if let Some(answer) = receipt(node, "/v1/mesh/drain", drain, wait).await {
            let is_stored = self.files_with("bad GPU").contains(&"drain.json".into());
            assert_eq!(answer.status == 200, is_stored, "{}", answer.detail());
        }
    }

    /// Deletes the data of the client. Returns why that has failed.
    async fn forget_client(&self, node: &DaemonProcess) -> Option<String> {
        let trouble = forget(node, CLIENT).await;
        if trouble.is_none() {
            let left = self.files_with(CLIENT);
            assert!(left.is_empty(), "the deletion has left {left:?}");
        }
        trouble
    }
}

/// The response, if it comes within `wait`. The request stays open, because a busy node may not have begun with it.
async fn receipt(
    node: &DaemonProcess,
    path: &'static str,
    body: &str,
    wait: Duration,
) -> Option<Answer> {
    let answer = timeout(wait, node.spawn_post(path, body)).await.ok()?;
    Some(answer.unwrap().expect("the node answers"))
}

async fn forget(node: &DaemonProcess, client: &str) -> Option<String> {
    let body = json!({"client": client}).to_string();
    let receipt: DeletionReceipt = node.post("/v1/mesh/deletion", &body).await.json().unwrap();
    receipt.nodes.into_iter().next().unwrap().trouble
}

/// What `doctor` reports about the folder of the node.
async fn problems(node: &DaemonProcess) -> String {
    let problems = node.status().await.problems.into_iter().map(|it| it.text);
    problems.filter(|text| text.contains("node-desk")).collect()
}

/// The key and the files of a node that has stored all that it can.
async fn record() -> (Key, Files) {
    let machine = Machine::new(&Key::generate(), &Files::new()).await;
    let mut node = machine.start().await;
    let member = machine.fill(&node, lab::PATIENCE).await;
    machine.drain(&node, lab::PATIENCE).await;
    for name in [
        "sessions",
        "usage",
        "revoked",
        "members",
        "machines",
        "last_seen",
        "message",
        "head",
    ] {
        eventually(name, || {
            machine
                .finished_files()
                .keys()
                .any(|file| stem(file).starts_with(name))
        })
        .await;
    }
    node.kill();
    member.kill().await;
    let files = machine.finished_files();
    (machine.key, files)
}

fn stem(file: &Path) -> &str {
    file.file_stem().unwrap().to_str().unwrap()
}

/// Whether a node can tell that the file is damaged. It does not parse the input of a finished batch, for example.
fn is_parsed(file: &Path) -> bool {
    file.extension()
        .is_some_and(|extension| extension != "lock")
}

/// Starts a node whose `file` cannot be used, and has these bytes.
async fn check_start(machine: &Machine, file: &Path, bytes: &[u8]) {
    let mut keyless = machine.command();
    keyless.env("ASTROMESH_NODE_NAME", "desk");
    keyless.args(["--port", &lab::free_address().port().to_string()]);
    let mut keyless = ChildProcess::spawn(keyless.stderr(Stdio::null()));
    eventually("a node without the key ends", || {
        keyless.try_wait().unwrap().is_some()
    })
    .await;
    assert_eq!(keyless.wait().unwrap().code(), Some(2));

    // The second process must still know what the first one has found.
    drop(machine.start().await);
    let node = machine.start().await;
    assert!(node.mesh().await.draining);
    let undrain = r#"{"node_id": "self", "drain": false}"#;
    let name = match file.parent().unwrap().file_name() {
        Some(batch) => batch.to_str().unwrap(),
        None => stem(file).trim_suffix(".resumed"),
    };
    if is_parsed(file) {
        let problems = problems(&node).await;
        assert!(problems.contains(name), "{name}: {problems}");
        assert!(machine.files().values().any(|kept| kept == bytes));
    }
    assert_eq!(node.post("/v1/mesh/drain", undrain).await.status, 200);
    machine.chat(&node).await;

    let trouble = machine.forget_client(&node).await;
    assert!(trouble.iter().all(|it| it.contains(name)), "{trouble:?}");
    if !is_parsed(file) {
        return;
    }
    // The operator deletes what the node names.
    for (kept, _) in machine.files().iter().filter(|(_, kept)| *kept == bytes) {
        let path = machine.folder().join(kept);
        match kept.starts_with("batches") {
            true => fs::remove_dir_all(path.parent().unwrap()).unwrap(),
            false => fs::remove_file(path).unwrap(),
        }
    }
    assert_eq!(machine.forget_client(&node).await, None);
    eventually("the problem ends", async || {
        problems(&node).await.is_empty()
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root and setpriv"]
async fn each_file_is_damaged_or_unreadable() {
    let (key, files) = record().await;
    let with_content = files.iter().filter(|(_, bytes)| !bytes.is_empty());
    let cases = with_content.flat_map(|(file, _)| [(file, true), (file, false)]);
    let check = async |(file, is_damaged): (&PathBuf, bool)| {
        eprintln!("{}, damaged: {is_damaged}", file.display());
        let machine = Machine::new(&key, &files).await;
        let (path, mut bytes) = (machine.folder().join(file), files[file].clone());
        if is_damaged {
            bytes[0] = b'#';
        } else {
            // No file that the node writes has the same bytes then.
            bytes.extend(b"  \n ");
            fs::set_permissions(&path, Permissions::from_mode(0o000)).unwrap();
        }
        fs::write(&path, &bytes).unwrap();
        if !is_damaged && stem(file) == "usage" {
            drop(machine.start().await);
            assert_eq!(fs::read(&path).ok().as_ref(), Some(&bytes), "it stays");
        }
        check_start(&machine, file, &bytes).await;
    };
    stream::iter(cases)
        .for_each_concurrent(AT_ONCE, check)
        .await;
}

/// A fault of each sync of one file, or of all files. It ends when this is dropped.
struct SyncFault {
    _strace: ChildProcess,
    trace: PathBuf,
}

impl SyncFault {
    async fn begin(
        machine: &Machine,
        node: &DaemonProcess,
        file: Option<&Path>,
        fault: &str,
    ) -> Self {
        let (trace, log) = ["trace", "log"]
            .map(|it| machine.home.path().join(it))
            .into();
        let mut strace = Command::new("strace");
        strace.args(["-f", "-p", &node.pid().to_string(), "--trace=/f.*sync"]);
        strace.arg(format!("--inject=/f.*sync:{fault}"));
        for path in file.map(|file| machine.folder().join(file)).iter() {
            strace.arg("-P").arg(path);
            strace.arg("-P").arg(path.with_extension("next"));
        }
        strace.arg("-o").arg(&trace);
        let strace = ChildProcess::spawn(strace.stderr(fs::File::create(&log).unwrap()));
        eventually("strace is attached", || {
            fs::read_to_string(&log).unwrap().contains("attached")
        })
        .await;
        Self {
            _strace: strace,
            trace,
        }
    }

    fn has_occurred(&self) -> bool {
        fs::read_to_string(&self.trace).unwrap().contains("sync(")
    }

    /// Waits until the node has tried to write `file`. It writes some files only at its start.
    async fn wait_for_write(&self, machine: &Machine, file: Option<&Path>) {
        eventually("the node writes the file", || {
            self.has_occurred() || file.is_some_and(|file| machine.folder().join(file).exists())
        })
        .await;
    }
}

/// Each file whose name is the same on each node, and then all files together.
fn written_files(files: &Files) -> impl Iterator<Item = Option<&Path>> {
    let is_fixed = |file: &&PathBuf| file.iter().count() == 1 && !stem(file).contains('-');
    let fixed = files.keys().filter(is_fixed).filter(|file| is_parsed(file));
    fixed.map(|file| Some(file.as_path())).chain([None])
}

#[tokio::test]
#[ignore = "needs root, setpriv and strace"]
async fn each_file_is_slow() {
    let (key, files) = record().await;
    let check = async |file: Option<&Path>| {
        eprintln!("{file:?}");
        let machine = Machine::new(&key, &Files::new()).await;
        let node = machine.start().await;
        let fault = SyncFault::begin(&machine, &node, file, "delay_enter=600s").await;
        let member = machine.fill(&node, RECEIPT_WAIT).await;
        if file != Some(Path::new("drain.json")) {
            fault.wait_for_write(&machine, file).await;
        }
        machine.chat(&node).await;
        machine.drain(&node, RECEIPT_WAIT).await;
        fault.wait_for_write(&machine, file).await;
        assert_eq!(node.get("/healthz").await.status, 200);
        member.kill().await;
    };
    let cases = stream::iter(written_files(&files));
    cases.for_each_concurrent(AT_ONCE, check).await;
}

#[tokio::test]
#[ignore = "needs root, setpriv and strace"]
async fn each_file_is_unwritable() {
    let (key, files) = record().await;
    let check = async |file: Option<&Path>| {
        eprintln!("{file:?}");
        let machine = Machine::new(&key, &Files::new()).await;
        let node = machine.start().await;
        let fault = SyncFault::begin(&machine, &node, file, "error=ENOSPC").await;
        let member = machine.fill(&node, lab::PATIENCE).await;
        machine.drain(&node, lab::PATIENCE).await;
        fault.wait_for_write(&machine, file).await;
        let fails_check = async || {
            let problem = first_problem(&node.mesh().await);
            problem.is_some_and(|problem| problem.contains("cannot store"))
        };
        if fault.has_occurred() {
            eventually("the problem is reported", async || {
                let name = file.map_or("cannot store", stem);
                problems(&node).await.contains(name) && fails_check().await
            })
            .await;
        }
        machine.forget_client(&node).await;

        drop(fault);
        eventually("the node stores its data again", async || {
            let is_written = file.is_none_or(|file| machine.folder().join(file).exists());
            is_written && problems(&node).await.is_empty() && !fails_check().await
        })
        .await;
        assert_eq!(machine.forget_client(&node).await, None);
        member.kill().await;
    };
    let cases = stream::iter(written_files(&files));
    cases.for_each_concurrent(AT_ONCE, check).await;
}

/// A socket stands in for `/dev/null`.
#[tokio::test(start_paused = true)]
async fn a_device_as_the_file_of_usage_stays_in_its_place() {
    let (home, devices) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let device = devices.path().join("null");
    let _socket = std::os::unix::net::UnixListener::bind(&device).unwrap();
    let mut settings = TestNode::new("desk").home(&home).settings();
    settings.usage_file = Some(device.clone());
    let node = Daemon::start(settings).await.unwrap();
    assert_eq!(node.status().await.problems, []);
    node.stop().await;
    assert_eq!(fs::read_dir(&devices).unwrap().count(), 1);
    assert!(!device.is_file());
}
