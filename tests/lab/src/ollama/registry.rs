//! How the stand-in pulls models from registries, and pushes them there. (ollama/ollama, `server/images.go`, `server/download.go`,
//! `server/upload.go`)

use super::store::{Layer, Manifest, full_name, next_part};
use super::{LineSender, State, pause};
use astromesh_core::http::{Body, BoxError, empty, full};
use http_body_util::BodyExt;
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, LOCATION};
use hyper::{Method, Request, Response};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Long layers are sent in parts of this length.
const PART_BYTES: u64 = 100_000_000;

/// How often a part is sent before the push fails. The pause doubles each time.
const RETRIES: u32 = 6;

const MANIFEST_LIST: &str = "application/vnd.ollama.manifest.list.v2+json";

/// A name that leads to a registry: its URL, the path of the model there, and the tag.
fn place(name: &str) -> Option<(String, String, String)> {
    let (path, tag) = full_name(name).rsplit_once(':').map(owned)?;
    let (host, model) = path.split_once('/')?;
    model
        .contains('/')
        .then(|| (format!("http://{host}/v2/{model}"), model.to_owned(), tag))
}

fn owned((one, other): (&str, &str)) -> (String, String) {
    (one.to_owned(), other.to_owned())
}

async fn say(lines: &LineSender, line: Value) {
    drop(lines.send(line).await);
}

fn progress(verb: &str, layer: &Layer, completed: u64) -> Value {
    let status = format!("{verb} {}", &layer.digest[7..19]);
    json!({"status": status, "digest": layer.digest, "total": layer.size, "completed": completed})
}

/// Gets a model from the library, or from the registry that its name leads to. (`PullModel`)
pub(super) async fn pull(state: &State, name: &str, lines: &LineSender) -> Result<(), String> {
    say(lines, json!({"status": "pulling manifest"})).await;
    let failed = |reason: &str| format!("pull model manifest: {reason}");
    let registry = place(name);
    let written = match &registry {
        Some((url, _, tag)) => {
            let uri = format!("{url}/manifests/{tag}");
            let answer = send(state, Method::GET, &uri, empty(), None).await;
            let answer = answer.map_err(|reason| failed(&reason))?;
            let body = answer.into_body().collect().await;
            let body = body.map_err(|error| failed(&error.to_string()))?;
            select_manifest(state, url, body.to_bytes().to_vec()).await?
        }
        None => {
            let written = state.library.models.written(name);
            written.ok_or_else(|| failed("file does not exist"))?
        }
    };
    let manifest = serde_json::from_slice::<Manifest>(&written);
    let manifest = manifest.map_err(|error| failed(&error.to_string()))?;
    for layer in manifest.all_layers() {
        if state.models.has_layer(&layer.digest) {
            say(lines, progress("pulling", layer, layer.size)).await;
            continue;
        }
        if registry.is_some() {
            return Err("the stand-in gets no layers from other registries".to_owned());
        }
        let mut file = state.library.models.open(&layer.digest).unwrap();
        let mut new = state.models.new_layer();
        loop {
            say(lines, progress("pulling", layer, new.size())).await;
            let part = next_part(&mut file, u64::MAX).unwrap();
            if part.is_empty() {
                break;
            }
            new.write(&part).unwrap();
            pause(state.library.pace).await;
        }
        state.models.keep(new);
    }
    for status in ["verifying sha256 digest", "writing manifest"] {
        say(lines, json!({ "status": status })).await;
    }
    state.models.set(name, written);
    say(lines, json!({"status": "success"})).await;
    Ok(())
}

/// The manifest that a list names, or `written` if it is no list. (`pullSelectedManifest`, `remoteBlobLayer`)
async fn select_manifest(state: &State, url: &str, written: Vec<u8>) -> Result<Vec<u8>, String> {
    let list: Value = serde_json::from_slice(&written).unwrap_or_default();
    if list["mediaType"] != MANIFEST_LIST {
        return Ok(written);
    }
    let digest = list["manifests"][0]["digest"].as_str().unwrap();
    let uri = format!("{url}/blobs/{digest}");
    let answer = send(state, Method::HEAD, &uri, empty(), None).await?;
    let manifest = std::fs::read(state.models.path(digest).unwrap()).unwrap();
    let size = answer.headers().get(CONTENT_LENGTH);
    if size != Some(&manifest.len().into()) {
        return Err(format!("the manifest does not have the size {size:?}"));
    }
    Ok(manifest)
}

/// Sends the manifest of a model as a layer, and returns a list that names it. (`pushLayersForManifestList`)
async fn push_selected_manifest(state: &State, name: &str, url: &str) -> Result<Value, String> {
    let mut file = state.models.new_layer();
    file.write(&state.models.written(name).unwrap()).unwrap();
    let layer = Layer {
        media_type: "application/vnd.docker.distribution.manifest.v2+json".to_owned(),
        size: file.size(),
        digest: state.models.keep(file),
    };
    let (nobody, _) = mpsc::channel(1);
    push_layer(state, url, &layer, &nobody).await?;
    let entry =
        json!({"mediaType": layer.media_type, "digest": layer.digest, "runner": "llamacpp"});
    Ok(json!({"schemaVersion": 2, "mediaType": MANIFEST_LIST, "manifests": [entry]}))
}

/// Sends a layer, unless the registry has it.
async fn push_layer(
    state: &State,
    url: &str,
    layer: &Layer,
    lines: &LineSender,
) -> Result<(), String> {
    let uri = format!("{url}/blobs/{}", layer.digest);
    match send(state, Method::HEAD, &uri, empty(), None).await {
        Ok(_) => say(lines, progress("pushing", layer, layer.size)).await,
        Err(error) if error == "404" => upload(state, url, layer, lines).await?,
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Sends a model to the registry that its name leads to: the layers one after the other, and then the manifest. (`PushModel`)
pub(super) async fn push(state: &State, name: &str, lines: &LineSender) -> Result<(), String> {
    say(lines, json!({"status": "retrieving manifest"})).await;
    let manifest = state.models.manifest(name);
    let manifest = manifest.ok_or("file does not exist")?;
    let (url, _, tag) = place(name).ok_or("the stand-in has no account at the library")?;
    let body = if state.pushes_lists.load(Ordering::Relaxed) {
        full(push_selected_manifest(state, name, &url).await?.to_string())
    } else {
        full(serde_json::to_vec(&manifest).unwrap())
    };
    for layer in manifest.all_layers() {
        push_layer(state, &url, layer, lines).await?;
    }
    say(lines, json!({"status": "pushing manifest"})).await;
    let uri = format!("{url}/manifests/{tag}");
    send(state, Method::PUT, &uri, body, None).await?;
    say(lines, json!({"status": "success"})).await;
    Ok(())
}

/// Sends a layer, unless another push does so already. (`uploadBlob`)
async fn upload(state: &State, url: &str, layer: &Layer, lines: &LineSender) -> Result<(), String> {
    if !state.uploads.lock().unwrap().insert(layer.digest.clone()) {
        while state.uploads.lock().unwrap().contains(&layer.digest) {
            sleep(Duration::from_millis(10)).await;
        }
        return Ok(());
    }
    let _upload = Upload(state, &layer.digest);
    let uri = format!("{url}/blobs/uploads/");
    let mut next = location(&send(state, Method::POST, &uri, empty(), None).await?)?;
    let mut offset = 0;
    while offset < layer.size {
        say(lines, progress("pushing", layer, offset)).await;
        let length = PART_BYTES.min(layer.size - offset);
        let range = format!("{offset}-{}", offset + length - 1);
        let mut attempt = 0;
        next = loop {
            let part = read_part(state, layer, offset, length);
            let sent = send(state, Method::PATCH, &next, part, Some(&range)).await;
            match sent.and_then(|answer| location(&answer)) {
                Ok(next) => break next,
                Err(error) if attempt == RETRIES => return Err(error),
                Err(_) => sleep(Duration::from_secs(1 << attempt)).await,
            }
            attempt += 1;
        };
        offset += length;
    }
    let separator = if next.contains('?') { '&' } else { '?' };
    let uri = format!("{next}{separator}digest={}&etag=x-1", layer.digest);
    send(state, Method::PUT, &uri, empty(), None).await?;
    say(lines, progress("pushing", layer, layer.size)).await;
    Ok(())
}

/// A part of a file as the body of a request, whose length is announced.
struct FilePart {
    file: File,
    left: u64,
}

impl hyper::body::Body for FilePart {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self { file, left } = self.get_mut();
        let part = next_part(file, *left).unwrap();
        *left -= part.len() as u64;
        let frame = Frame::data(Bytes::from(part));
        Poll::Ready(
            frame
                .data_ref()
                .is_some_and(|part| !part.is_empty())
                .then_some(Ok(frame)),
        )
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

pub(super) fn read_part(state: &State, layer: &Layer, offset: u64, length: u64) -> Body {
    let mut file = state.models.open(&layer.digest).unwrap();
    file.seek(SeekFrom::Start(offset)).unwrap();
    let left = length;
    Body::new(FilePart { file, left })
}

/// Held while a layer is pushed.
struct Upload<'a>(&'a State, &'a str);

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        self.0.uploads.lock().unwrap().remove(self.1);
    }
}

fn location(answer: &Response<Body>) -> Result<String, String> {
    let location = answer.headers().get(LOCATION);
    let location = location.and_then(|location| location.to_str().ok());
    let location = location.filter(|location| location.starts_with("http"));
    location
        .map(str::to_owned)
        .ok_or("no absolute Location".to_owned())
}

/// Sends a request. An error has the status, if there is one. (`makeRequestWithRetry`)
pub(super) async fn send(
    state: &State,
    method: Method,
    uri: &str,
    body: Body,
    range: Option<&str>,
) -> Result<Response<Body>, String> {
    let mut request = Request::builder().method(method).uri(uri);
    if let Some(range) = range {
        request = request.header(CONTENT_RANGE, range);
    }
    let request = request.body(body).map_err(|error| error.to_string())?;
    let host = request.uri().host().unwrap_or_default();
    if !(host.starts_with("127.") || matches!(host, "localhost" | "[::1]")) {
        return Err(format!("the stand-in calls only this machine, not {host}"));
    }
    let answer = state.client.send(request).await;
    let answer = answer.map_err(|error| error.to_string())?;
    match answer.status().as_u16() {
        ..400 => Ok(answer),
        404 => Err("404".to_owned()),
        status => {
            let body = answer.into_body().collect().await;
            let body = body.map(|body| body.to_bytes()).unwrap_or_default();
            Err(format!("{status}: {}", String::from_utf8_lossy(&body)))
        }
    }
}
