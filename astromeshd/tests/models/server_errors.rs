//! What each known error of a server is about.

use astromesh_core::model_api::server_error::{ErrorSubject, RequestFacts, ServerError};
use hyper::StatusCode;
use lab::servers::known_errors::KnownError;
use serde_json::Value;

#[test]
fn each_response_has_the_subject_of_its_row() {
    for known in KnownError::all() {
        let request = RequestFacts {
            model: "m",
            needs_ability: known.subject == "Ability",
            is_extension: known.subject == "Route",
            conversation: None,
        };
        let error = if known.subject == "Generation" {
            ServerError::of_event(&serde_json::from_str::<Value>(known.body).unwrap()["error"])
        } else {
            let status = StatusCode::from_u16(known.status).unwrap();
            ServerError::of_response(status, known.body.as_bytes())
        };
        let subject = error.subject_for(request);
        assert_eq!(format!("{subject:?}"), known.subject, "{known:?}");
    }
}

#[test]
fn a_refusal_of_a_request_with_tools_is_final_unless_it_names_an_ability() {
    let request = RequestFacts {
        model: "m",
        needs_ability: true,
        ..RequestFacts::default()
    };
    for (words, subject) in [
        ("prohibited content", ErrorSubject::Request),
        ("inappropriate content", ErrorSubject::Request),
        ("top_p must be in", ErrorSubject::Request),
        ("--enable-auto-tool-choice", ErrorSubject::Ability),
        ("unsupported content[].type", ErrorSubject::Ability),
    ] {
        let known = KnownError::with(words);
        let status = StatusCode::from_u16(known.status).unwrap();
        let error = ServerError::of_response(status, known.body.as_bytes());
        assert_eq!(error.subject_for(request), subject, "{known:?}");
    }
}

/// The other subjects depend on the status, which many events lack.
#[test]
fn an_event_agrees_with_its_response_on_blocks_sizes_and_broken_engines() {
    for known in KnownError::all().filter(|it| it.event().is_some()) {
        let body: Value = serde_json::from_str(known.body).unwrap();
        let subject = format!("{:?}", ServerError::of_event(&body["error"]).subject());
        for kind in ["Blocked", "Size", "Loading", "DeadGpu"] {
            if subject.starts_with(kind) || known.subject.starts_with(kind) {
                assert_eq!(subject, known.subject, "{known:?}");
            }
        }
    }
}
