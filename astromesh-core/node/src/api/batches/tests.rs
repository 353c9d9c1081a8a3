//! The batches of one node on a disk that fails, and with clients that give up.

use crate::app::App;
use crate::daemon::Daemon;
use astromesh_batches::{BackgroundRun, Batches, RunRequest};
use astromesh_core::http::response::{Response, json};
use astromesh_core::http::{Body, full, read_bounded};
use hyper::header::CONTENT_TYPE;
use hyper::{HeaderMap, Method, Request, StatusCode};
use maia::key::MachineId;
use maia::store::{Disk, Operation};
use serde_json::{Value, json};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use wait::{drop_after, eventually};

/// Is in each prompt and each answer.
const SECRET: &str = "my diagnosis";

/// A machine with a folder, and with a model and an agent that answer at once.
struct Machine {
    app: Arc<App>,
    id: MachineId,
    folder: TempDir,
    /// How often the agent has run.
    runs: Arc<AtomicUsize>,
}

/// A process of that machine.
struct Node {
    batches: Arc<Batches>,
    run: RunRequest,
    work: JoinHandle<()>,
}

/// In memory if the system has such a folder, because these tests sync thousands of times.
fn new_folder() -> TempDir {
    let folder = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new());
    folder.expect("a folder")
}

impl Machine {
    async fn new() -> Self {
        let settings = Daemon::settings(&[("ASTROMESH_MESH_ENABLED", "false")]);
        let daemon = Daemon::start(settings).await.expect("it starts");
        let id = daemon.app.context.node.machine_key.get().machine_id();
        let app = Arc::clone(&daemon.app);
        daemon.kill().await;
        Self {
            app,
            id,
            folder: new_folder(),
            runs: Arc::default(),
        }
    }

    fn start_locked(&self, disk: Disk) -> Node {
        let runs = Arc::clone(&self.runs);
        let run: RunRequest = Arc::new(move |request| {
            let run = request.extensions().get::<BackgroundRun>();
            runs.fetch_add(usize::from(run.is_some()), SeqCst);
            let never_ends = run.is_some_and(|run| run.agent == "slow");
            Box::pin(async move {
                if never_ends {
                    std::future::pending::<()>().await;
                }
                json(StatusCode::OK, &json!({ "answer": SECRET }))
            })
        });
        let App {
            context,
            router,
            models,
            ..
        } = &*self.app;
        let batches = Arc::new(Batches::open(
            disk,
            self.folder.path(),
            self.id,
            context.clone(),
            router.clone(),
            models.clone(),
        ));
        let work = tokio::spawn(Arc::clone(&batches).work(Arc::clone(&run)));
        Node { batches, run, work }
    }

    async fn start(&self, disk: Disk) -> Node {
        let node = self.start_locked(disk);
        eventually("the folder is open", || node.batches.problem().is_none()).await;
        node
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
        let folders = entries(&self.folder.path().join("batches"));
        let files = folders.flat_map(|folder| entries(&folder.path()));
        files.map(|file| file.path()).collect()
    }

    fn has_secret(&self) -> bool {
        let mut texts = self.files().into_iter().flat_map(fs::read_to_string);
        texts.any(|text| text.contains(SECRET))
    }
}

async fn read(response: Response) -> (u16, Value) {
    let status = response.status().as_u16();
    let body = read_bounded(response.into_body(), 1 << 20).await;
    let body = serde_json::from_slice(&body.expect("a body"));
    (status, body.unwrap_or_default())
}

impl Node {
    async fn send(&self, method: Method, path: &str, body: Body) -> (u16, Value) {
        let request = Request::builder().method(method).uri(path);
        let request = request.header(CONTENT_TYPE, "multipart/form-data; boundary=x");
        let request = request.body(body).expect("a request");
        read((self.batches.answer(request, true, Arc::clone(&self.run))).await).await
    }

    async fn call(&self, method: Method, path: &str) -> (u16, Value) {
        self.send(method, path, full("")).await
    }

    async fn upload(&self) -> (u16, Value) {
        let body = json!({"model": "m", "input": SECRET});
        let line =
            json!({"custom_id": "1", "method": "POST", "url": "/v1/embeddings", "body": body});
        let part = "--x\r\nContent-Disposition: form-data; name=";
        let form = format!(
            "{part}\"purpose\"\r\n\r\nbatch\r\n{part}\"file\"; filename=\"a\"\r\n\r\n{line}\r\n--x--\r\n"
        );
        self.send(Method::POST, "/v1/files", full(form)).await
    }

    async fn create(&self, file: &str) -> (u16, Value) {
        let batch = json!({"input_file_id": file, "endpoint": "/v1/embeddings"});
        (self.send(Method::POST, "/v1/batches", full(batch.to_string()))).await
    }

    async fn begin_run(&self, agent: &str) -> (u16, Value) {
        let (agent, body) = (agent.parse().expect("a name"), json!({ "query": SECRET }));
        let (headers, body) = (HeaderMap::new(), body.to_string());
        read(
            self.batches
                .begin_run(&agent, &headers, body.as_bytes())
                .await,
        )
        .await
    }

    async fn finish_all(&self) {
        eventually("all has run", || self.batches.metrics().unfinished == 0).await;
    }

    async fn kill(self) {
        self.work.abort();
        drop(self.work.await);
    }
}

/// Sends a request, and once more if the disk has failed. Returns the object.
async fn twice(request: impl AsyncFn() -> (u16, Value)) -> Value {
    let (mut status, mut object) = request().await;
    if status != 200 {
        assert!(
            object.to_string().contains("the disk has failed"),
            "{status} {object}"
        );
        assert!(matches!(status, 503 | 507), "{status} {object}");
        (status, object) = request().await;
    }
    assert_eq!(status, 200, "{object}");
    object
}

fn id_of(object: &Value) -> &str {
    object["id"].as_str().expect("an id")
}

#[tokio::test(start_paused = true)]
async fn no_single_fault_of_the_disk_makes_a_response_untrue() {
    let mut machine = Machine::new().await;
    for number in 0.. {
        (machine.folder, machine.runs) = (new_folder(), Arc::default());
        let count = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&count);
        let node = machine.start(Disk::with_hook(move |_, _| {
            if counted.fetch_add(1, SeqCst) == number {
                return Err(io::Error::other("the disk has failed"));
            }
            Ok(())
        }));
        let node = node.await;
        let file = twice(async || node.upload().await).await;
        let batch = twice(async || node.create(id_of(&file)).await).await;
        let run = twice(async || node.begin_run("quick").await).await;
        node.finish_all().await;
        let (batch, run) = (
            format!("/v1/batches/{}", id_of(&batch)),
            format!("/v1/runs/{}", id_of(&run)),
        );
        let state = twice(async || node.call(Method::GET, &run).await).await;
        assert_eq!(state["answer"], SECRET, "{number}: {state}");
        let state = twice(async || node.call(Method::GET, &batch).await).await;
        assert_eq!(state["status"], "completed", "{number}");
        let output = state["output_file_id"].as_str().expect("an id");
        let deleted = [output, id_of(&file)].map(|id| format!("/v1/files/{id}"));
        for path in deleted.iter().chain([&run]) {
            let (status, error) = node.call(Method::DELETE, path).await;
            if status != 200 {
                assert_eq!(status, 507, "{number}: {error}");
                // If only the last sync has failed, the file is gone.
                let (status, error) = node.call(Method::DELETE, path).await;
                assert!(matches!(status, 200 | 404), "{number}: {error}");
            }
        }
        node.kill().await;

        let node = machine.start(Disk::default()).await;
        for path in deleted.iter().chain([&run]) {
            assert_eq!(
                node.call(Method::GET, path).await.0,
                404,
                "{number}: {path}"
            );
        }
        let (_, files) = node.call(Method::GET, "/v1/files").await;
        let (_, batches) = node.call(Method::GET, "/v1/batches").await;
        assert_eq!(
            (&files["data"], &batches["data"]),
            (&json!([]), &json!([state])),
            "{number}"
        );
        assert_eq!(node.call(Method::DELETE, &batch).await.0, 200);
        assert!(!machine.has_secret(), "{number}: {:?}", machine.files());
        assert_eq!(machine.runs.load(SeqCst), 1, "{number}");
        node.kill().await;
        if count.load(SeqCst) <= number {
            return assert!(number > 80, "only {number} operations");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_dropped_at_any_await_leaves_nothing_that_cannot_be_deleted() {
    let machine = Machine::new().await;
    // Otherwise an operation could be over before its caller has begun to wait.
    let slow_disk = Disk::with_hook(|_, _| {
        std::thread::sleep(Duration::from_millis(1));
        Ok(())
    });
    let node = machine.start(slow_disk).await;
    let (_, file) = node.upload().await;
    for kind in 0..4 {
        let mut awaits = 0;
        loop {
            let request = async {
                match kind {
                    0 => node.upload().await,
                    1 => node.create(id_of(&file)).await,
                    2 => node.begin_run("quick").await,
                    _ => {
                        let path = format!("/v1/files/{}", id_of(&file));
                        node.call(Method::DELETE, &path).await
                    }
                }
            };
            if drop_after(awaits, request).await {
                break;
            }
            awaits += 1;
        }
        assert!(awaits > 0, "request {kind} has never waited");
    }
    // The paused clock goes on only when no operation of the disk runs.
    sleep(Duration::from_secs(1)).await;
    node.finish_all().await;
    let heads = machine.files().into_iter();
    let heads = heads.filter(|file| file.ends_with("head.json"));
    assert_eq!(heads.count(), node.batches.metrics().stored);
    let client = astromesh_core::identity::client_name::ClientName::of_request(&HeaderMap::new());
    let deleted = node.batches.delete_all_of(&client).await;
    assert!(deleted.expect("the disk works") > 3);
    assert!(!machine.has_secret(), "{:?}", machine.files());
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_permits_to_cancel_and_to_delete() {
    let (machine, is_full) = (Machine::new().await, Arc::new(AtomicBool::new(false)));
    let (full, has_reserve) = (Arc::clone(&is_full), AtomicBool::new(false));
    // It has room only while the reserve is removed.
    let disk = Disk::with_hook(move |operation, path| {
        let needs_room = matches!(operation, Operation::Create | Operation::Write);
        if path.ends_with("reserve") {
            has_reserve.store(needs_room, SeqCst);
        } else if needs_room && full.load(SeqCst) && has_reserve.load(SeqCst) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    });
    let node = machine.start(disk).await;
    let (_, file) = node.upload().await;
    let (_, batch) = node.create(id_of(&file)).await;
    node.finish_all().await;
    let (_, run) = node.begin_run("slow").await;
    is_full.store(true, SeqCst);

    assert_eq!(node.upload().await.0, 507);
    let run = format!("/v1/runs/{}", id_of(&run));
    let (_, cancelled) = node.call(Method::POST, &format!("{run}/cancel")).await;
    assert_eq!(cancelled["status"], "cancelled");
    let batch = id_of(&batch);
    for path in [
        format!("/v1/files/{}", batch.replace("batch_", "file-output-")),
        format!("/v1/files/{}", id_of(&file)),
        format!("/v1/batches/{batch}"),
        run,
    ] {
        let (_, answer) = node.call(Method::DELETE, &path).await;
        assert_eq!(answer["deleted"], true, "{path}: {answer}");
    }
    assert!(!machine.has_secret());
}

#[tokio::test(start_paused = true)]
async fn a_start_changes_no_file_of_a_stored_object() {
    let machine = Machine::new().await;
    let node = machine.start(Disk::default()).await;
    let (_, run) = node.begin_run("quick").await;
    let (_, file) = node.upload().await;
    node.finish_all().await;
    let run = format!("/v1/runs/{}", id_of(&run));
    assert_eq!(node.call(Method::DELETE, &run).await.0, 200);
    node.kill().await;

    let read_only = Disk::with_hook(|operation, path| {
        let is_of_object = path.iter().any(|name| name.len() == 32);
        if is_of_object && operation != Operation::Read {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        Ok(())
    });
    let node = machine.start(read_only).await;
    sleep(Duration::from_secs(10)).await;
    let metrics = node.batches.metrics();
    assert_eq!((metrics.stored, metrics.disk_errors), (2, 0));
    let file = format!("/v1/files/{}", id_of(&file));
    assert_eq!(node.call(Method::DELETE, &file).await.0, 507);
    assert_eq!(node.call(Method::GET, &file).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn a_node_gets_its_batches_when_the_earlier_process_has_ended() {
    let machine = Machine::new().await;
    let old = machine.start(Disk::default()).await;
    let new = machine.start_locked(Disk::default());
    let (_, file) = old.upload().await;
    let path = format!("/v1/files/{}", id_of(&file));
    let (status, error) = new.call(Method::GET, &path).await;
    assert!(
        status == 503 && error.to_string().contains("another process"),
        "{error}"
    );
    old.kill().await;
    eventually("the folder is open", || new.batches.problem().is_none()).await;
    assert_eq!(new.call(Method::GET, &path).await, (200, file));
    assert_eq!(new.upload().await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn pages_follow_the_order_of_creation_also_after_a_deletion() {
    let machine = Machine::new().await;
    let (node, mut ids) = (machine.start(Disk::default()).await, Vec::new());
    for _ in 0..6 {
        ids.push(node.upload().await.1["id"].clone());
        // The time of day may or may not follow the paused clock.
        std::thread::sleep(Duration::from_millis(2));
        sleep(Duration::from_millis(2)).await;
    }
    let second = ids[1].as_str().expect("an id");
    node.call(Method::DELETE, &format!("/v1/files/{second}"))
        .await;
    let path = format!("/v1/files?order=asc&after={second}");
    let (_, page) = node.call(Method::GET, &path).await;
    let listed = page["data"].as_array().expect("a list").iter();
    assert!(listed.map(|file| &file["id"]).eq(&ids[2..]), "{page}");
    assert_eq!(
        node.call(Method::GET, "/v1/files?after=file-7").await.0,
        400
    );
}
