//! Requests that are rejected.

use crate::head::PublicId;
use astromesh_core::text::excerpt;
use hyper::StatusCode;
use maia::jobs::{MAX_OBJECTS, MAX_UNFINISHED, Refusal};
use std::io;

/// The status and the reason.
pub(crate) type Rejection = (StatusCode, String);

pub(crate) fn reject(status: StatusCode, reason: impl Into<String>) -> Rejection {
    (status, reason.into())
}

/// Says that the disk is at fault.
pub(crate) fn of_disk(error: impl Into<io::Error>) -> Rejection {
    let reason = format!("this machine cannot store it: {}", error.into());
    reject(StatusCode::INSUFFICIENT_STORAGE, reason)
}

/// Says that a stored object cannot be read now. A file that is gone was deleted, or has expired.
pub(crate) fn of_read(id: PublicId, error: &io::Error) -> Rejection {
    if error.kind() == io::ErrorKind::NotFound {
        return missing(id);
    }
    let reason = format!("this machine cannot read {id}: {error}");
    reject(StatusCode::SERVICE_UNAVAILABLE, reason)
}

pub(crate) fn missing(id: PublicId) -> Rejection {
    missing_at(id.path(), &id.to_string())
}

/// Says that there is nothing with this id below `/v1/PATH`.
pub(crate) fn missing_at(path: &str, id: &str) -> Rejection {
    let id = excerpt(id);
    let reason = match path {
        "files" => format!("no such file: {id}"),
        "batches" => format!("no such batch: {id}"),
        "runs" => format!("no such run: {id}"),
        _ => {
            format!("no such response: {id}; nodes store only responses with \"background\": true")
        }
    };
    reject(StatusCode::NOT_FOUND, reason)
}

/// Says why the store does not take a change.
pub(crate) fn of_refusal(refusal: Refusal) -> Rejection {
    const OBJECTS: &str = "batches, files and background requests";
    match refusal {
        Refusal::TooManyObjects => reject(
            StatusCode::INSUFFICIENT_STORAGE,
            format!(
                "this node stores {MAX_OBJECTS} {OBJECTS}, which is the limit; deleted ones count for 31 days too: send many requests as one batch, or add nodes"
            ),
        ),
        Refusal::TooManyUnfinished => reject(
            StatusCode::INSUFFICIENT_STORAGE,
            format!(
                "this node has {MAX_UNFINISHED} unfinished batches and background requests, which is the limit: wait, or cancel some"
            ),
        ),
        Refusal::Leaving | Refusal::Stopped => reject(
            StatusCode::SERVICE_UNAVAILABLE,
            "this node leaves the mesh or stops: send the request to another node, or again later",
        ),
        Refusal::NoReplica => reject(
            StatusCode::SERVICE_UNAVAILABLE,
            "no other machine has stored a copy, because they do not answer in time: send the request again, or see their logs",
        ),
        // Only a file can have so short a life.
        Refusal::Expired => reject(
            StatusCode::BAD_REQUEST,
            "the file expired before it was stored safely: raise expires_after[seconds]",
        ),
    }
}
