//! Pulling a model onto machines of the mesh, with the lines of progress that the daemon sends.

use crate::api::to_json;
use crate::client::DaemonClient;
use crate::error::ClientError;
use astromesh_core::api::{PullProgress, PullRequest};
use astromesh_core::streams::json_lines::JsonLines;
use astromesh_core::text::excerpt;
use tokio::time::timeout;

/// Sends the request, and calls `on_progress` for each line. Returns the last line, which says `success` or has the error, or `None` if
/// the stream ends before it.
///
/// # Errors
/// If the daemon rejects the request without such a line, the connection breaks, or it is silent for longer than the timeout.
pub async fn follow(
    request: &PullRequest,
    daemon: &DaemonClient,
    mut on_progress: impl FnMut(&PullProgress),
) -> Result<Option<PullProgress>, ClientError> {
    let mut stream = daemon.open("/api/pull", to_json(request)).await?;
    if stream.status() != 200 {
        let answer = daemon.whole(stream).await?;
        return match serde_json::from_slice::<PullProgress>(&answer.body) {
            // 401 stays an error, so that the caller can say what is wrong with its key.
            Ok(line) if line.error.is_some() && answer.status != 401 => Ok(Some(line)),
            _ => Err(match daemon.success(answer) {
                Ok(_) => daemon.unexpected_response("it has no lines"),
                Err(error) => error,
            }),
        };
    }
    let mut lines = JsonLines::default();
    loop {
        let silence = daemon.timeout();
        let data = match timeout(silence, stream.next()).await {
            Ok(data) => data.map_err(|error| incomplete(&error.to_string()))?,
            Err(_) => {
                let seconds = silence.as_secs_f64();
                let why = format!(
                    "{} sent nothing for {seconds}s; --timeout waits longer",
                    daemon.url()
                );
                return Err(incomplete(&why));
            }
        };
        lines.add(data.as_deref().unwrap_or_default());
        while let Some(line) = lines
            .take::<PullProgress>(data.is_none())
            .map_err(|error| daemon.unexpected_response(&error))?
        {
            on_progress(&line);
            if line.error.is_some() || line.status == "success" {
                return Ok(Some(line));
            }
        }
        if data.is_none() {
            return Ok(None);
        }
    }
}

fn incomplete(why: &str) -> ClientError {
    ClientError::StreamInterrupted(excerpt(why))
}
