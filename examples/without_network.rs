//! Tests the code of a service with fake members, and without a node or a socket: `without_network`
#![allow(clippy::print_stdout, reason = "an example prints its results")]
use maia::{Balancer, Identity, Invalid, Member, Membership, Url, View, tokio::SystemClock};
use std::sync::{Arc, Mutex};

/// The code to test. In production, `members` is `mesh.balancer()`, and `post` is an HTTP client.
async fn send_mail(members: &Balancer, post: impl AsyncFn(&Url) -> bool) -> Option<String> {
    let mut members = members.choose_service("mail");
    while let Some(member) = members.next().await {
        if post(member.url()).await {
            member.answered();
            return Some(member.name().to_string());
        }
        member.unreachable();
    }
    None
}

/// Members that the test can change. If they never change, `StaticMembership` is enough.
#[derive(Default)]
struct FakeMembers(Mutex<Arc<View>>);

impl Membership for FakeMembers {
    fn view(&self) -> Arc<View> {
        Arc::clone(&self.0.lock().expect("no holder panics"))
    }
}

fn mail_server(name: &str) -> Result<Member, Invalid> {
    let url = format!("http://{name}:8025").parse()?;
    let mut server = Identity::new(name.parse()?, name.parse()?, url);
    server.services.push("mail".parse()?);
    Ok(Member::new(server))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Invalid> {
    let fake = Arc::new(FakeMembers::default());
    let members = Balancer::new(Arc::clone(&fake), SystemClock::start());
    let only_bob_works = async |url: &Url| url.as_str() == "http://bob:8025";
    for (names, expected) in [(["ana", "bob"], Some("bob")), (["ana", "eve"], None)] {
        let view: Result<View, _> = names.into_iter().map(mail_server).collect();
        *fake.0.lock().expect("no holder panics") = Arc::new(view?);
        let sent_by = send_mail(&members, only_bob_works).await;
        assert_eq!(sent_by.as_deref(), expected);
        println!("with the members {names:?}, the result is {sent_by:?}");
    }
    Ok(())
}
