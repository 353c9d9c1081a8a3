//! The user of a chat. A chat has no session id, so this is its only name.

use crate::run::CHAT_USER;
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::identity::session_owner::hmac_digits;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};

/// The values of the field `user`, as JSON, that name nobody.
const NOBODY: [&str; 2] = ["null", r#""""#];

/// The account in Open WebUI. Unlike the name of its user, it is unique.
const WEBUI_ACCOUNT: HeaderName = HeaderName::from_static("x-openwebui-user-id");

/// Marks the run of a chat. `user` and `safety_identifier` are the fields of the request, as JSON.
///
/// All names of the person count together, because a program may send one of them for everybody.
/// They need no scope: they only divide the chats of one client.
pub(crate) fn write(headers: &mut HeaderMap, user: &str, safety_identifier: &str) {
    let mut person = user.to_owned();
    if !NOBODY.contains(&safety_identifier) {
        person.extend(["\n", safety_identifier]);
    }
    if let Some(account) = headers.get(WEBUI_ACCOUNT).filter(|id| !id.is_empty()) {
        person.extend(["\naccount ", &String::from_utf8_lossy(account.as_bytes())]);
    }
    let digits = hash(&ClientName::of_request(headers), &person);
    let value = HeaderValue::from_str(&digits).expect("digits are visible ASCII");
    headers.insert(CHAT_USER, value);
}

/// The hash of the person, if this is the run of a chat whose request or client names one.
pub(crate) fn named(headers: &HeaderMap) -> Option<&str> {
    let digits = headers.get(CHAT_USER)?.to_str().ok()?;
    let client = ClientName::of_request(headers);
    // A client with the scope `users` is named `TOKEN/USER`.
    let is_person = client.as_str().contains('/') && !client.is_batch();
    let has_user = NOBODY.iter().all(|user| hash(&client, user) != digits);
    (is_person || has_user).then_some(digits)
}

fn hash(client: &ClientName, user: &str) -> String {
    hmac_digits(client.as_str().as_bytes(), user.as_bytes())
}
