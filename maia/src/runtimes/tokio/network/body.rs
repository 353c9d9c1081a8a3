//! Reads what members send each other.

use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Bytes};
use std::time::Duration;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The timeout for opening a connection with TLS, for its first byte, for the head of its first request, and for a body.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads a body of at most `limit` bytes.
pub(crate) async fn read_body<B>(body: B, limit: usize) -> Result<Bytes, BoxError>
where
    B: Body<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    if body.size_hint().lower() > limit as u64 {
        return Err(format!("is longer than {limit} bytes").into());
    }
    Ok(Limited::new(body, limit).collect().await?.to_bytes())
}
