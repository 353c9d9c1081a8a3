//! What the model gets of long texts, and what the steps of an answer quote.

use astromesh_core::http::response::Response;
use http_body_util::BodyExt;

/// The model gets at most so much of a response.
pub(crate) const MAX_RESULT_BYTES: usize = 64 * 1_024;

/// The length of a long text among the steps of an answer.
pub(crate) const STEP_CHARS: usize = 2_000;

/// The beginning of a response as text. It is longer than the model gets it, so that a secret at the end is whole.
pub(crate) async fn read_text(response: Response) -> Result<String, String> {
    crate::check_encoding(response.headers()).map_err(|error| format!("the server {error}"))?;
    let mut body = response.into_body();
    let mut read = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| format!("the answer broke off: {error}"))?;
        read.extend_from_slice(&frame.into_data().unwrap_or_default());
        if read.len() > 2 * MAX_RESULT_BYTES {
            break;
        }
    }
    Ok(String::from_utf8_lossy(&read).into_owned())
}

/// Cuts a text that is too long for the model, and says so.
pub(crate) fn shorten(mut text: String, max_bytes: usize) -> String {
    if text.len() > max_bytes {
        text.truncate(text.floor_char_boundary(max_bytes));
        text += &format!("\n[cut after {max_bytes} bytes]");
    }
    text
}

/// The beginning of a text, with a mark if there is more.
pub(crate) fn excerpt(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
