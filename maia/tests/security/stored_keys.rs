//! Keys and tokens as users have stored them.

use crate::support::Result;
use maia::key::{ClientToken, Key, Keys, Scope, TokenError};
use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

const KEY: &str = "amk1-a4dqobyha4dqobyha4dqobyha4dqobyha4dqobyha4dqobyha4duxmdp";
const TOKEN: &str =
    "amc.ci.run-models.7abe3c5d.kawadwtomiyfvrpepbk2e3zqanzb6aiuta45wee3c6l5atqctsfa";
const EXPIRING_TOKEN: &str =
    "amc.ci.run.7abe3c5d.1800000000.46iidcbzvh5ivrkb2jfsyx2db4intt2za2ajtt6gwxawcvekfnaq";

#[test]
fn stored_keys_and_tokens_stay_valid() -> Result {
    let key: Key = KEY.parse()?;
    assert_eq!(
        (key.expose().as_str(), key.id().to_string().as_str()),
        (KEY, "7abe3c5d")
    );
    assert_eq!(format!("{key:?} {:?}", key.id()), "Key(7abe3c5d) 7abe3c5d");
    assert_eq!(Key::from_shared_secret([7; 32]).expose(), KEY);
    let keys = Keys::from(key.clone());
    assert_eq!(keys.sign_token("ci", [Scope::Run, Scope::Models])?, TOKEN);
    let token: ClientToken = keys.verify_token(TOKEN).expect("the key has signed it");
    assert_eq!((token.name.as_str(), token.key), ("ci", key.id()));
    assert_eq!(token.scopes, BTreeSet::from([Scope::Run, Scope::Models]));
    assert_eq!(keys.verify_token(&TOKEN.replace("run", "read")), None);

    let both: Keys = format!("{KEY},{}", Key::generate().expose()).parse()?;
    assert!(both.ids().count() == 2 && both.expose().starts_with(KEY));
    assert!(both.id_list().starts_with("7abe3c5d,"));
    Ok(())
}

#[test]
fn a_stored_token_with_an_end_is_valid_until_then() -> Result {
    let keys: Keys = KEY.parse()?;
    let end = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    assert_eq!(
        keys.sign_expiring_token("ci", [Scope::Run], end)?,
        EXPIRING_TOKEN
    );
    assert_eq!(
        keys.verify_token_at(EXPIRING_TOKEN, UNIX_EPOCH)?.expires,
        Some(end)
    );
    assert_eq!(
        keys.verify_token_at(EXPIRING_TOKEN, end),
        Err(TokenError::Expired(end))
    );
    assert_eq!(
        keys.verify_token_at("amc.ci", end),
        Err(TokenError::NotSigned)
    );
    assert_eq!(keys.verify_token(EXPIRING_TOKEN), None);
    Ok(())
}

#[test]
fn a_scope_has_a_name() -> Result {
    for (scope, name) in [
        (Scope::Run, "run"),
        (Scope::Models, "models"),
        (Scope::Read, "read"),
    ] {
        assert_eq!((scope.as_str(), scope.to_string().as_str()), (name, name));
        assert_eq!(name.parse::<Scope>(), Ok(scope));
    }
    let unknown = "write"
        .parse::<Scope>()
        .expect_err("there is no such scope");
    assert_eq!(unknown.field(), "scope");
    Ok(())
}
