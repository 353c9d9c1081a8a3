//! Programs that bring their own rules, their own member list, or their own event loop.

use crate::support::{Result, TIMEOUT, spawnable};
use maia::election::Sticky;
use maia::failure_detector::{FastFail, FixedTimeouts, Observation, Timeouts};
use maia::key::{Key, Keys};
use maia::proto::{IncomingRequest, Input, Node, NodeBuilder, OutgoingResponse, Output};
use maia::selector::LeastConnections;
use maia::tokio::{Lagged, Mesh, MeshBuilder, SystemClock, Views};
use maia::view::{Member, View};
use maia::{
    AdmitAll, Balancer, BuildError, Config, FailureDetector, Identity, Instant, Invalid,
    Membership, MergePolicy, NodeId, Response, Rng, StaticMembership, UnixTime,
};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

fn identity(name: &str) -> Result<Identity> {
    let url = "http://127.0.0.1:9".parse()?;
    let mut identity = Identity::new(name.parse()?, name.parse()?, url);
    identity.services.push("search".parse()?);
    Ok(identity)
}

#[derive(Debug)]
struct Impatient;

impl FailureDetector for Impatient {
    fn timeouts(&self, member: &Observation<'_>, configured: Timeouts) -> Timeouts {
        let is_lost = member.is_unreachable || member.has_refused_connection;
        let mut timeouts = configured;
        if is_lost && member.metadata().get("spot").is_some() && member.id().as_str() != "ana" {
            (timeouts.suspect, timeouts.dead) = (configured.suspect / 2, configured.dead / 2);
        }
        timeouts
    }
}

struct OnlyAna;

impl MergePolicy for OnlyAna {
    fn admits(&self, member: &Member) -> bool {
        member.name().as_str() == "ana"
    }
}

struct Registry(Arc<View>);

impl Membership for Registry {
    fn view(&self) -> Arc<View> {
        Arc::clone(&self.0)
    }

    fn verify<'a>(&'a self, _: &'a NodeId) -> Pin<Box<dyn Future<Output = bool> + Send + 'a>> {
        Box::pin(async { true })
    }
}

#[tokio::test]
async fn a_balancer_chooses_from_any_member_list() -> Result {
    let fixed = StaticMembership::new([identity("ana")?]);
    let registry = Arc::new(Registry(fixed.view()));
    for balancer in [
        Balancer::new(fixed, SystemClock::start()),
        Balancer::new(registry, SystemClock::start()).with_selector(LeastConnections),
    ] {
        let choice = spawnable(balancer.choose_service("search").next()).await;
        assert_eq!(choice.ok_or("no member")?.name().as_str(), "ana");
    }
    let view: View = [Member::new(identity("bob")?)].into_iter().collect();
    let bob = &view.members[0];
    assert!(AdmitAll.admits(bob) && !OnlyAna.admits(bob));
    assert_eq!(Observation::new(bob).id(), bob.id());
    assert_eq!(bob.advertised_url().to_string(), "http://127.0.0.1:9");
    Ok(())
}

#[tokio::test]
async fn a_mesh_is_built_with_rules() -> Result {
    let keys = Keys::from(Key::generate());
    let builder: MeshBuilder = Mesh::builder(Config::default(), identity("ana")?)
        .key(&keys)
        .election(Sticky)
        .failure_detector(FastFail)
        .merge_policy(|member: &Member| member.name().as_str() != "eve")
        .selector(LeastConnections);
    let mesh = spawnable(builder.join()).await?;
    spawnable(mesh.wait_until_joined(TIMEOUT)).await?;
    let mut views: Views = mesh.views();
    let view = spawnable(views.wait_for(|view| view.members.len() == 1)).await;
    assert!(view.is_some());
    let _: [Balancer; 2] = [mesh.balancer(), mesh.node().balancer()];

    // These wait for changes, so they are only compiled.
    let mut events = mesh.events();
    drop(spawnable(async {
        let _: Option<Arc<View>> = views.next().await;
        let _: Option<Result<maia::Event, Lagged>> = events.recv().await;
        mesh.events().log_with(drop).await;
        maia::tokio::shutdown_signal().await
    }));
    drop(mesh.events().into_try_stream());
    drop(mesh.lead(async |_term: u64| ()));
    mesh.leave().await;
    Ok(())
}

/// Returns what `node` responds to a request.
fn respond(node: &mut Node, id: maia::proto::RequestId, request: IncomingRequest) -> Response {
    let outputs = node.handle(Instant::START, Input::Request { id, request });
    let response = outputs.into_iter().find_map(|output| match output {
        Output::Respond { id: _, response } => Some::<OutgoingResponse>(response),
        _ => None,
    });
    let response = response.expect("each request gets a response");
    assert!(response.to_http().status().is_success());
    response.into()
}

#[test]
fn a_program_drives_the_state_machine() -> Result {
    let wall = UnixTime::from_unix_millis(1_800_000_000_000);
    let build = |builder: NodeBuilder| builder.build(Instant::START, wall, Rng::from_seed(1));
    let ana = Node::builder(Config::default(), identity("ana")?).failure_detector(FixedTimeouts);
    let mut ana = build(ana)?;
    let mut bob = identity("bob")?;
    bob.url = "http://127.0.0.1:10".parse()?;
    let bob = Node::builder(Config::with_seeds(["http://127.0.0.1:9"])?, bob)
        .election(Sticky)
        .failure_detector(Impatient)
        .merge_policy(OnlyAna);
    let mut bob = build(bob).map_err(|error| match error {
        BuildError::Clock(it) | BuildError::Config(it) | BuildError::Identity(it) => it,
        other => Invalid::from(other),
    })?;
    let now = bob.deadline();
    for output in bob.handle(now, Input::Tick { wall }) {
        match output {
            Output::Send { id, to: _, request } => {
                let response = Ok(respond(&mut ana, id, request.into()));
                drop(bob.handle(now, Input::Response { id, response }));
            }
            Output::Cancel { id: _ } | Output::Event(_) | Output::ViewChanged => {}
            Output::Left => panic!("it has not left"),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(bob.view().members.len(), 2);
    assert!(now - Duration::ZERO >= Instant::START);
    for input in [Input::Command(maia::Command::Drain), Input::Leave] {
        drop(bob.handle(now, input));
    }
    Ok(())
}
