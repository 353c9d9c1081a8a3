//! Access rules: tokens, scopes and addresses.

use astromesh_core::config::settings::Api;
use astromesh_server::access::{Access, AccessRules, Denied, HttpCaller};
use data_encoding::BASE64;
use hyper::header::{HeaderMap, HeaderValue};
use maia::key::{Key, Keys, Scope};
use maia::tokio::Tls;

const RUN: Access = Access::Client(Scope::Run);

fn headers(fields: &[(&'static str, &str)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in fields {
        let value = HeaderValue::from_str(value).expect("visible ASCII");
        headers.append(*name, value);
    }
    headers
}

fn caller<'a>(address: &str, headers: &'a HeaderMap) -> HttpCaller<'a> {
    HttpCaller {
        address: address.parse().expect("an address"),
        is_verified: false,
        is_invited: false,
        is_local: false,
        is_forwarded: false,
        headers,
    }
}

fn rules(api: &Api, keys: Option<&Keys>) -> AccessRules {
    AccessRules::new(api, keys.map(Tls::new))
}

fn token(keys: &Keys, name: &str) -> String {
    let token = keys.sign_token(name, [Scope::Run]);
    token.expect("a valid name")
}

#[test]
fn a_token_allows_only_the_requests_of_its_scopes() {
    let (keys, others) = (Keys::from(Key::generate()), Keys::from(Key::generate()));
    let api = Api {
        revoked: ["lost".to_owned()].into(),
        ..Api::default()
    };
    let rules = rules(&api, Some(&keys));
    let ci = token(&keys, "ci");
    let bearer = |token: &str| ("authorization", format!("Bearer {token}"));
    let basic = format!("Basic {}", BASE64.encode(format!("any:{ci}").as_bytes()));
    for (name, sent, needed, expected) in [
        ("bearer", Some(bearer(&ci)), RUN, Ok(())),
        ("x-api-key", Some(("x-api-key", ci.clone())), RUN, Ok(())),
        ("basic", Some(("authorization", basic)), RUN, Ok(())),
        ("any scope", Some(bearer(&ci)), Access::AnyClient, Ok(())),
        ("health", None, Access::Anyone, Ok(())),
        ("none", None, RUN, Err(401)),
        ("none", None, Access::AnyClient, Err(401)),
        ("none", None, Access::MeshKey, Err(401)),
        (
            "other key",
            Some(bearer(&token(&others, "ci"))),
            RUN,
            Err(401),
        ),
        ("no token", Some(bearer("sk-unused")), RUN, Err(401)),
        (
            "revoked",
            Some(bearer(&token(&keys, "lost"))),
            RUN,
            Err(401),
        ),
        (
            "scope",
            Some(bearer(&ci)),
            Access::Client(Scope::Read),
            Err(403),
        ),
        ("mesh", Some(bearer(&ci)), Access::MeshKey, Err(403)),
    ] {
        let sent = sent.map(|(name, value)| headers(&[(name, &value)]));
        let sent = sent.unwrap_or_default();
        let checked = rules.check(needed, caller("127.0.0.1", &sent));
        let outcome = checked.map(|_| ()).map_err(|denied| {
            let text = denied.to_string();
            assert!(!text.contains(&ci[20..]), "{text}");
            denied.status().as_u16()
        });
        assert_eq!(outcome, expected, "{name}, {needed:?}");
    }
}

#[test]
fn clients_of_an_open_node_need_no_token_but_nodes_need_the_key() {
    let api = Api {
        open: true,
        ..Api::default()
    };
    let (keys, none) = (Keys::from(Key::generate()), HeaderMap::new());
    let (with_key, without_key) = (rules(&api, Some(&keys)), rules(&api, None));
    let check = |rules: &AccessRules, needed, is_verified| {
        let caller = HttpCaller {
            is_verified,
            ..caller("203.0.113.9", &none)
        };
        rules.check(needed, caller).is_ok()
    };
    assert!(check(&with_key, RUN, false));
    assert!(!check(&with_key, Access::MeshKey, false));
    assert!(check(&with_key, Access::MeshKey, true));
    assert!(check(&without_key, Access::MeshKey, false));
}

#[test]
fn without_a_key_public_callers_are_rejected() {
    let rules = rules(&Api::default(), None);
    let check = |address: &str, fields: &[(&'static str, &str)], is_forwarded| {
        let headers = headers(fields);
        let caller = HttpCaller {
            is_forwarded,
            ..caller(address, &headers)
        };
        rules.check(RUN, caller)
    };
    for address in [
        "127.0.0.1",
        "10.1.2.3",
        "172.31.0.1",
        "192.168.1.1",
        "169.254.1.1",
        "100.64.0.1",
        "100.127.255.1",
        "::1",
        "::6",
        "fd00::1",
        "fe80::1",
        "::ffff:10.0.0.1",
    ] {
        assert_eq!(check(address, &[], false), Ok(None), "{address}");
        let forwarded = [("x-forwarded-for", address)];
        assert_eq!(check("127.0.0.1", &forwarded, false), Ok(None), "{address}");
    }
    for address in [
        "203.0.113.9",
        "100.128.0.1",
        "172.32.0.1",
        "2001:db8::1",
        "::ffff:8.8.8.8",
    ] {
        let denied = check(address, &[], true).expect_err(address);
        assert_eq!(denied.status(), 403);
        for solution in ["ASTROMESH_KEY", "ASTROMESH_OPEN"] {
            assert!(denied.to_string().contains(solution), "{denied}");
        }
        let forwarded = [("x-forwarded-for", address)];
        let denied = check("127.0.0.1", &forwarded, false);
        assert!(matches!(denied, Err(Denied::PublicAddress(_))), "{address}");
    }
    for (name, value) in [
        ("x-forwarded-for", "10.0.0.1, 203.0.113.9"),
        ("x-forwarded-for", "203.0.113.9:4711, 10.0.0.1"),
        ("forwarded", "for=\"[2001:db8::1]:4711\";proto=https"),
        ("forwarded", "for=10.0.0.1, for=203.0.113.9"),
        ("x-real-ip", "2001:db8::1"),
    ] {
        assert!(
            check("10.0.0.7", &[(name, value)], false).is_err(),
            "{value}"
        );
        // The member that received the request from the client has already checked its address.
        assert!(check("10.0.0.7", &[(name, value)], true).is_ok(), "{value}");
    }
    let unknown = [("x-forwarded-for", "unknown, _hidden")];
    assert!(check("10.0.0.7", &unknown, false).is_ok());
}

#[test]
fn clients_with_a_token_of_a_replaced_key_are_listed() {
    let (old, new) = (Key::generate(), Key::generate());
    let both = format!("{},{}", old.expose(), new.expose());
    let both: Keys = both.parse().expect("two keys");
    let tls = Tls::new(&both);
    let rules = AccessRules::new(&Api::default(), Some(tls.clone()));
    for (keys, name) in [(&Keys::from(old.clone()), "ci"), (&both, "web")] {
        let headers = headers(&[("x-api-key", &token(keys, name))]);
        let checked = rules.check(RUN, caller("::1", &headers));
        assert!(checked.is_ok(), "{name}");
    }
    let listed = rules.outdated_tokens();
    let [listed] = listed.as_slice() else {
        panic!("{listed:?}")
    };
    assert_eq!(listed.client, "ci");
    assert_eq!(listed.key, old.id().to_string());
    tls.set_keys(&Keys::from(new));
    assert!(rules.outdated_tokens().is_empty());
}

#[test]
fn programs_on_this_machine_can_be_trusted() {
    let api = Api {
        trust_local: true,
        ..Api::default()
    };
    let keys = Keys::from(Key::generate());
    let (trusting, usual) = (
        rules(&api, Some(&keys)),
        rules(&Api::default(), Some(&keys)),
    );
    let page = [
        ("origin", "https://other.example"),
        ("host", "localhost:8000"),
    ];
    for (needed, fields, is_local, expected) in [
        (RUN, &[][..], true, true),
        (RUN, &[], false, false),
        (RUN, &page, true, false),
        (Access::MeshKey, &[], true, false),
        (Access::Invited, &[], true, false),
    ] {
        let headers = headers(fields);
        let caller = HttpCaller {
            is_local,
            ..caller("127.0.0.1", &headers)
        };
        let outcome = trusting.check(needed, caller);
        assert_eq!(
            outcome.is_ok(),
            expected,
            "{needed:?} {fields:?} {is_local}"
        );
        assert!(usual.check(needed, caller).is_err());
    }
}

#[test]
fn a_code_permits_one_call() {
    let keys = Keys::from(Key::generate());
    let (rules, none) = (rules(&Api::default(), Some(&keys)), HeaderMap::new());
    let caller = HttpCaller {
        is_invited: true,
        ..caller("10.0.0.9", &none)
    };
    assert!(rules.check(Access::Invited, caller).is_ok());
    for needed in [RUN, Access::AnyClient, Access::MeshKey] {
        assert!(rules.check(needed, caller).is_err(), "{needed:?}");
    }
}

#[test]
fn without_a_key_models_are_managed_from_the_same_machine_only() {
    let (none, usual) = (HeaderMap::new(), rules(&Api::default(), None));
    let page = headers(&[
        ("origin", "https://other.example"),
        ("host", "localhost:8000"),
    ]);
    let manage = Access::Client(Scope::Manage);
    for (fields, is_local, expected) in [
        (&none, true, true),
        (&none, false, false),
        (&page, true, false),
    ] {
        let caller = HttpCaller {
            is_local,
            ..caller("192.168.1.7", fields)
        };
        assert_eq!(usual.check(manage, caller).is_ok(), expected, "{fields:?}");
        assert!(usual.check(RUN, caller).is_ok());
    }
    let api = Api {
        open: true,
        ..Api::default()
    };
    // Something in front of an open node authenticates its clients.
    let caller = caller("192.168.1.7", &none);
    assert!(rules(&api, None).check(manage, caller).is_ok());
}
