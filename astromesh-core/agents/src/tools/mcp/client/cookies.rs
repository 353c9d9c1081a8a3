//! The cookies of one MCP session, by which a load balancer finds the replica that has the session.
//!
//! All requests of a session go to one URL, so `Domain` and `Path` select nothing. A cookie lasts as
//! long as its session, unless the server replaces or deletes it.

use hyper::header::{COOKIE, HeaderMap, HeaderValue, SET_COOKIE};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;

/// For all cookies of a session. Servers reject a much longer header.
const MAX_BYTES: usize = 4_096;

/// Each cookie as `name=value`, by its name.
#[derive(Default)]
pub(super) struct CookieJar(Mutex<BTreeMap<String, String>>);

impl CookieJar {
    /// Keeps the cookies that a response sets.
    pub(super) fn store(&self, response: &HeaderMap) {
        let mut cookies = self.0.lock();
        for field in response.get_all(SET_COOKIE) {
            let mut parts = field.to_str().unwrap_or_default().split(';');
            let Some((name, value)) = parts.next().and_then(split_pair) else {
                continue;
            };
            cookies.remove(name);
            let cookie = format!("{name}={value}");
            let bytes: usize = cookies.values().map(String::len).sum();
            let is_deleted = value.is_empty() || parts.any(is_expired);
            if !is_deleted && bytes + cookie.len() <= MAX_BYTES {
                cookies.insert(name.to_owned(), cookie);
            }
        }
    }

    /// Adds the cookies to a request. A cookie from the agent file keeps its value.
    pub(super) fn write(&self, request: &mut HeaderMap) {
        let cookies = self.0.lock();
        let Ok(configured) = request.get(COOKIE).map(HeaderValue::to_str).transpose() else {
            return;
        };
        let mut all = Vec::from_iter(configured);
        for (name, cookie) in cookies.iter() {
            let mut pairs = configured
                .unwrap_or_default()
                .split(';')
                .filter_map(split_pair);
            if !pairs.any(|(known, _)| known == name) {
                all.push(cookie.as_str());
            }
        }
        if !cookies.is_empty()
            && let Ok(mut value) = HeaderValue::from_str(&all.join("; "))
        {
            value.set_sensitive(true);
            request.insert(COOKIE, value);
        }
    }
}

/// A cookie can be a secret.
impl fmt::Debug for CookieJar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CookieJar").finish_non_exhaustive()
    }
}

fn split_pair(text: &str) -> Option<(&str, &str)> {
    let (name, value) = text.split_once('=')?;
    Some((name.trim(), value.trim()))
}

fn is_expired(attribute: &str) -> bool {
    let Some((name, seconds)) = split_pair(attribute) else {
        return false;
    };
    name.eq_ignore_ascii_case("max-age") && seconds.parse::<i64>().is_ok_and(|age| age <= 0)
}
