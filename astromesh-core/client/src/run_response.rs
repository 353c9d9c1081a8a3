//! Reads the whole response to a run that has asked for no stream. The server of an agent may send one anyway, and leave it open.

use crate::client::{DaemonClient, Response};
use crate::error::ClientError;
use astromesh_core::http::{CallError, Stream};
use astromesh_core::runs::watcher::RunWatcher;
use tokio::time::{Instant, timeout_at};

const MAX_BODY_BYTES: usize = 64 * 1_024 * 1_024;

/// Returns the response when its body or its run has ended.
pub(crate) async fn read(
    daemon: &DaemonClient,
    mut stream: Stream,
) -> Result<Response, ClientError> {
    let timeout = daemon.time_left();
    let limit = Instant::now() + timeout;
    let mut watcher = RunWatcher::new(stream.headers());
    let mut body = Vec::new();
    loop {
        let deadline = watcher.as_ref().and_then(RunWatcher::deadline);
        let next = timeout_at(deadline.unwrap_or(limit).min(limit), stream.next()).await;
        let part = match next {
            Ok(Ok(Some(part))) => part,
            Ok(Ok(None)) => break,
            _ if deadline.is_some() => break,
            Ok(Err(error)) => return Err(daemon.failure(error, timeout)),
            Err(_) => {
                let url = daemon.url().address().clone();
                return Err(daemon.failure(
                    CallError::TimedOut {
                        url,
                        after: timeout,
                    },
                    timeout,
                ));
            }
        };
        if body.len() + part.len() > MAX_BODY_BYTES {
            let why = format!("it is longer than {MAX_BODY_BYTES} bytes");
            return Err(ClientError::StreamInterrupted(why));
        }
        body.extend_from_slice(&part);
        if let Some(watcher) = &mut watcher {
            watcher.read(&part);
        }
    }
    Ok(Response {
        status: stream.status().as_u16(),
        headers: stream.headers().clone(),
        body,
    })
}
